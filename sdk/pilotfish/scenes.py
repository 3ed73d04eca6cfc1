"""Scenes: totally ordered event logs with turn-taking."""

import asyncio
import json
import secrets
import time
from collections import deque
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Literal

from pilotfish.documents import persist
from pilotfish.errors import NotConfigured, SidecarError, WaitOver
from pilotfish.transport import BACKOFF_S_MAX, Api, Call, duration, json_body, may_pass, new_watch_id, segment

FORMAT: Final = 1
"""The format of scenes that are kept in the consensus store."""
EVENTS_KEPT: Final = 1000
"""How far back `history` and `events` start by default."""
PAGE_MAX: Final = 1000
POLL_S: Final = 30.0
EventKind = Literal["post", "act", "timeout", "turns", "erased"]


@dataclass(frozen=True, slots=True)
class SceneState:
    sequence: int = 0
    """The last event's number."""
    players: tuple[str, ...] = ()
    """In turn order, starting with the current player. Empty without turn-taking."""
    turn: int = 0
    """Grows with every turn."""
    turn_s: float = 0.0

    @property
    def player(self) -> str | None:
        return self.players[0] if self.players else None


@dataclass(frozen=True, slots=True)
class SceneEvent:
    """`sequence` counts from 1 without gaps. `next_player` has the turn after this event. An erased event keeps only its number."""

    sequence: int
    kind: EventKind
    author: str | None
    data: Any
    next_player: str | None


class Scene:
    """`sidecar.scene(name)`. Needs `consensus`; with `scope="global"` the order holds across regions."""

    def __init__(self, api: Api, name: str, started_at: float | None = None) -> None:
        self.name = name
        self._started_at = started_at
        self._api = api
        self._path = f"/v1/scenes/{segment(name)}"

    def since(self, started_at: float) -> "Scene":
        """A handle for work that began at this Unix time. Its writes raise Conflict if a deletion or an erasure has overtaken it."""
        return Scene(self._api, self.name, started_at)

    async def set_turns(self, players: Sequence[str], *, turn_s: float = 60.0) -> SceneEvent:
        """Give the players turns of at most `turn_s`, starting now with the first. An empty list ends turn-taking."""
        if isinstance(players, str):
            raise TypeError(f"players: found {players!r}, expected a list of names")
        return _event(await self._write("POST", "/turns", {"players": list(players), "turn_s": turn_s}))

    async def post(self, author: str, data: object) -> SceneEvent:
        """Append a JSON value, such as narration, regardless of the turn."""
        return _event(await self._write("POST", "/events", {"author": author, "data": data}))

    async def act(self, player: str, data: object, *, turn: int | None = None) -> SceneEvent:
        """Append the player's move and end the turn. Raises NotOwner out of turn, or if the given `turn` is over."""
        return _event(await self._write("POST", "/actions", {"player": player, "data": data, "turn": turn}))

    async def state(self) -> SceneState:
        return _state(await self._read("", {}))

    async def wait_for_turn(self, player: str, *, wait_s: float | None = None) -> int:
        """Return the turn's number, for `act`, once it is the player's. Raises WaitOver after `wait_s`."""
        end = time.monotonic() + (float("inf") if wait_s is None else wait_s)
        state = await self.state()
        watch = new_watch_id()
        while state.player != player:
            if (left := end - time.monotonic()) <= 0:
                raise WaitOver(f"{player!r} had no turn in scene {self.name!r} within {wait_s} s", "waiting")
            if response := await self._poll("/turn", {"player": player}, min(left, POLL_S), watch):
                state = _state(response)
        return state.turn

    async def history(self, *, after: int | None = None, limit: int | None = None) -> list[SceneEvent]:
        """Return the last 1,000 events, or those `after` a sequence number, up to `limit` in either case.

        Raises Compacted if the scene has dropped some of those.
        """
        events: list[SceneEvent] = []
        wanted = EVENTS_KEPT if limit is None and after is None else limit
        query = {"last": str(wanted)} if after is None else {"after": str(after)}
        while wanted is None or len(events) < wanted:
            page = await self._read("/events", {**query, "limit": str(min(wanted - len(events), PAGE_MAX) if wanted else PAGE_MAX)})
            events += map(_event, page["events"])
            if not page["more"]:
                break
            query = {"after": str(events[-1].sequence)}
        return events

    async def events(self, *, after: int | None = None) -> AsyncGenerator[SceneEvent]:
        """Yield the history and then each new event, once and in order, until the scene is deleted.

        If a failover loses events that were yielded, their numbers come again: first as `erased`, and then with the events that reuse them.
        """
        watch = new_watch_id()
        query = {"last": str(EVENTS_KEPT)} if after is None else {"after": str(after)}
        page = await self._ask(Call("GET", self._path + "/events", query, {}, None, watch=watch))
        seen = page["sequence"] if after is None else after
        epoch = page.get("epoch")
        recent: deque[int] = deque(maxlen=EVENTS_KEPT)  # digests of the events up to `seen`
        while True:
            is_new_epoch = epoch and page.get("epoch") not in (None, "", epoch)
            epoch = page.get("epoch") or epoch
            if is_new_epoch and (lost := await self._count_lost(recent, seen, watch)):
                seen -= lost
                for sequence in range(seen + 1, seen + lost + 1):
                    recent.pop()
                    yield SceneEvent(sequence, "erased", None, None, None)
                if not page["sequence"]:
                    return
            elif page and page["sequence"] < seen:
                return
            else:
                for fields in page.get("events", ()):
                    seen = fields["sequence"]
                    recent.append(_digest(fields))
                    yield _event(fields)
            page = await self._poll("/events", {"after": str(seen)}, POLL_S, watch)

    async def _count_lost(self, recent: Sequence[int], seen: int, watch: int) -> int:
        """How many of the last events up to `seen` are no longer the stored ones."""
        unconfirmed = deque(recent)
        while unconfirmed:
            query = {"after": str(seen - len(unconfirmed)), "limit": str(len(unconfirmed))}
            page = await persist(partial(self._ask, Call("GET", self._path + "/events", query, {}, None, watch=watch)))
            for fields in page["events"]:
                if fields["kind"] != "erased" and _digest(fields) != unconfirmed[0]:
                    return len(unconfirmed)
                unconfirmed.popleft()
            if not page["more"]:
                break
        return len(unconfirmed)

    async def delete(self) -> None:
        await self._write("DELETE", "", None)

    async def upgrade(self) -> bool:
        """Move the scene from the consensus store to documents. Returns whether it was there."""
        return bool((await self._write("POST", "/upgrade", {}))["moved"])

    async def _poll(self, path: str, query: Mapping[str, str], wait_s: float, watch: int) -> dict[str, Any]:
        """Empty after a failure that may pass: a wait outlasts elections and agent restarts."""
        try:
            call = Call("GET", self._path + path, {**query, "wait": duration(wait_s)}, {}, None, watch=watch)
            return await self._ask(call, wait_s)
        except SidecarError as error:
            if not may_pass(error):
                raise
            await asyncio.sleep(min(wait_s, BACKOFF_S_MAX))
            return {}

    async def _read(self, path: str, query: Mapping[str, str]) -> dict[str, Any]:
        return await self._ask(Call("GET", self._path + path, query, {}, None))

    async def _write(self, method: str, path: str, body: object) -> dict[str, Any]:
        headers = {"Idempotency-Key": secrets.token_urlsafe(12), "Content-Type": "application/json"}
        data = None if body is None else json_body(body)
        return await self._ask(Call(method, self._path + path, {}, headers, data, started=self._started_at))

    async def _ask(self, call: Call, wait_s: float = 0.0) -> dict[str, Any]:
        try:
            response: dict[str, Any] = (await self._api.ask(call, None, waits_s=wait_s)).json()
        except NotConfigured as error:
            raise NotConfigured("scenes need an agent with `consensus:` in its configuration", error.code, 404) from None
        return response


def _state(fields: Mapping[str, Any]) -> SceneState:
    return SceneState(fields["sequence"], tuple(fields["players"]), fields["turn"], fields["turn_s"])


def _digest(fields: Mapping[str, Any]) -> int:
    return hash(json.dumps(fields))


def _event(fields: Mapping[str, Any]) -> SceneEvent:
    return SceneEvent(fields["sequence"], fields["kind"], fields["author"], fields["data"], fields["next_player"])
