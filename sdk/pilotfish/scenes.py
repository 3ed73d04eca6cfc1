"""Scenes: a totally ordered event log with turn-taking, kept in the consensus store.

Under `scenes/NAME/`, `state` holds the turn order and the last sequence number, `events/SEQUENCE` the events, and `timer` a key whose
lease expires with the turn. Every change is one transaction conditional on `state`, so no client's clock matters.
"""

import asyncio
import itertools
import json
import random
import time
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, Literal

from pilotfish.errors import Compacted, Conflict, LeaseLost, NotOwner, SidecarError, Unavailable, WaitOver
from pilotfish.kv import Kv
from pilotfish.leases import Leases
from pilotfish.transport import BACKOFF_S, Api, segment
from pilotfish.types import Item

FORMAT: Final = 1
EVENTS_KEPT: Final = 1000
EventKind = Literal["post", "act", "timeout", "turns"]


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
    """`sequence` counts from 1 without gaps. `next_player` has the turn after this event."""

    sequence: int
    kind: EventKind
    author: str | None
    data: Any
    next_player: str | None


@dataclass(frozen=True, slots=True)
class _Snapshot:
    state: SceneState
    state_revision: int
    store_revision: int
    timer_lease: int


class Scene:
    """`sidecar.scene(name)`. Needs `consensus`; with `scope="global"` the order holds across regions."""

    def __init__(self, api: Api, name: str) -> None:
        self.name = name
        self._api = api
        self._kv = Kv(api)
        self._prefix = f"scenes/{segment(name)}/"
        self._state_key, self._timer_key = self._prefix + "state", self._prefix + "timer"

    async def set_turns(self, players: Sequence[str], *, turn_s: float = 60.0) -> SceneEvent:
        """Give the players turns of at most `turn_s`, starting now with the first. An empty list ends turn-taking."""
        if isinstance(players, str):
            raise TypeError(f"players: found {players!r}, expected a list of names")
        order = tuple(players)
        return await self._append(
            "turns", None, list(order), lambda state: replace(state, players=order, turn=state.turn + 1, turn_s=turn_s)
        )

    async def post(self, author: str, data: object) -> SceneEvent:
        """Append a JSON value, such as narration, regardless of the turn."""
        return await self._append("post", author, data, lambda state: state)

    async def act(self, player: str, data: object, *, turn: int | None = None) -> SceneEvent:
        """Append the player's move and end the turn. Raises NotOwner out of turn, or if the given `turn` is over."""

        def take_turn(state: SceneState) -> SceneState:
            if state.player != player or turn not in (None, state.turn):
                raise NotOwner(f"scene {self.name!r} is in turn {state.turn}, which belongs to {state.player!r}", "not_owner")
            return _next_turn(state)

        return await self._append("act", player, data, take_turn)

    async def state(self) -> SceneState:
        return (await self._read()).state

    async def wait_for_turn(self, player: str, *, wait_s: float | None = None) -> int:
        """Return the turn's number, for `act`, once it is the player's. Raises WaitOver after `wait_s`."""
        try:
            async with asyncio.timeout(wait_s):
                while (snapshot := await self._read()).state.player != player:
                    await self._wait_for_change(snapshot)
        except TimeoutError:
            raise WaitOver(f"{player!r} had no turn in scene {self.name!r} within {wait_s} s", "waiting") from None
        return snapshot.state.turn

    async def history(self, *, after: int | None = None) -> list[SceneEvent]:
        """Return the retained events, or those `after` a sequence number. Raises Compacted if some of those were dropped."""
        items = self._kv.scan(start=self._event_key((after or 0) + 1), end=self._state_key)
        events = [SceneEvent(**item.json()) async for item in items]
        if after is not None and events and events[-1].sequence != after + len(events):
            raise Compacted(f"a scene keeps its last {EVENTS_KEPT} events", events[0].sequence, events[-1].sequence)
        return events

    async def events(self, *, after: int | None = None) -> AsyncGenerator[SceneEvent, None]:
        """Yield the history and then each new event, once and in order, until the scene is deleted."""
        while (snapshot := await self._read()).state.sequence >= (after or 0):
            for event in await self.history(after=after):
                after = event.sequence
                yield event
            await self._wait_for_change(snapshot)

    async def delete(self) -> None:
        await self._kv.delete_range(self._prefix)

    async def _wait_for_change(self, snapshot: _Snapshot) -> None:
        with suppress(Compacted):  # the caller reads the state again
            async with self._kv.watch(self._prefix, after=snapshot.store_revision, values=False) as watch:
                await anext(watch)

    async def _read(self) -> _Snapshot:
        """The first client to see that a turn has expired records the timeout."""
        deadline = time.monotonic() + self._api.timeout_s
        while time.monotonic() < deadline:
            page = await self._kv.range(start=self._state_key, end=self._timer_key + "\0")
            items = {item.key.decode(): item for item in page.items}
            stored, timer = items.get(self._state_key), items.get(self._timer_key)
            state = _decode(stored) if stored else SceneState()
            snapshot = _Snapshot(state, stored.mod_revision if stored else 0, page.revision, timer.lease if timer else 0)
            if timer or not state.players:
                return snapshot
            await self._commit(snapshot, _next_turn(state), "timeout", state.player, None)
        raise Unavailable(f"turns in scene {self.name!r} expire faster than they can be read; delete it and use a longer turn_s", "busy")

    async def _append(self, kind: EventKind, author: str | None, data: object, change: Callable[[SceneState], SceneState]) -> SceneEvent:
        deadline = time.monotonic() + self._api.timeout_s
        for attempt in itertools.count(1):
            snapshot = await self._read()
            if event := await self._commit(snapshot, change(snapshot.state), kind, author, data):
                return event
            if time.monotonic() > deadline:
                break
            await asyncio.sleep(random.uniform(0, attempt * BACKOFF_S))
        raise Unavailable(f"scene {self.name!r} has too many concurrent writers", "busy")

    async def _commit(self, before: _Snapshot, state: SceneState, kind: EventKind, author: str | None, data: object) -> SceneEvent | None:
        """Returns None if the scene changed, or the turn expired, after `before` was read."""
        state = replace(state, sequence=state.sequence + 1)
        event = SceneEvent(state.sequence, kind, author, data, state.player)
        conditions: list[dict[str, Any]] = [
            {"key": self._state_key, "revision": before.state_revision},
            {"key": self._timer_key, "lease": before.timer_lease},
        ]
        writes: list[dict[str, Any]] = [
            {"put": {"key": self._state_key, "value": json.dumps({"format": FORMAT, **asdict(state)})}},
            {"put": {"key": self._event_key(event.sequence), "value": json.dumps(asdict(event), allow_nan=False)}},
        ]
        if event.sequence > EVENTS_KEPT:
            writes.append({"delete": {"key": self._event_key(event.sequence - EVENTS_KEPT)}})
        lease = 0
        if state.players and state.turn != before.state.turn:
            lease = (await Leases(self._api).grant(state.turn_s)).id
            writes.append({"put": {"key": self._timer_key, "value": "", "lease": lease}})
        try:
            succeeded = (await self._kv.txn(conditions, writes))["succeeded"]
        except LeaseLost:
            return None
        if lease and (unused := before.timer_lease if succeeded else lease):
            with suppress(SidecarError):  # it also expires by itself
                await self._api.plain("DELETE", f"/v1/leases/{unused}")
        return event if succeeded else None

    def _event_key(self, sequence: int) -> str:
        return f"{self._prefix}events/{sequence:016d}"


def _next_turn(state: SceneState) -> SceneState:
    return replace(state, players=state.players[1:] + state.players[:1], turn=state.turn + 1)


def _decode(item: Item) -> SceneState:
    fields = item.json()
    if fields.get("format") != FORMAT:
        raise Conflict(f"{item.key.decode()} has format {fields.get('format')}; this SDK reads format {FORMAT}", "conflict")
    return SceneState(fields["sequence"], tuple(fields["players"]), fields["turn"], fields["turn_s"])
