"""The owner of a key: serves cached values, grants the fill lease to one requester on a miss and notifies the others."""

import asyncio
import time
from collections.abc import Callable
from typing import Final, Protocol

from agent.core.peer_cache.leases import FOUND, LEASED, NOT_MINE, OVER, WAIT, FillLeases, Verdict
from agent.core.peer_cache.messages import FILL, HOTTEST, LOOK, NOTHING, OFFER, STORED, VOID, PeerRequest, PeerResponse, encode_page

LOOK_S: Final = 0.05
"""Leases and waits are looked at so often while there are any."""
WAITING_MAX: Final = 16_384
PAGE_BYTES_MAX: Final = 512 * 1024
PAGE_KEYS_MAX: Final = 512

Reply = Callable[[PeerResponse], None]


class CacheSpace(Protocol):
    """A kind of cached things, each under a key, and their octets as they go between agents. Nothing here may raise or wait."""

    def home_key(self, key: bytes) -> bytes:
        """What decides where the key is at home: all that must be at one agent has the same."""

    def look(self, key: bytes) -> bytes | None:
        """The fresh thing that this agent has."""

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool:
        """A peer has loaded it. shift_s: what to add to its times to have them by our clock. False: it is not to be had here."""

    def hottest(self, start: bytes, bytes_max: int, keys_max: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Things that are asked for most, the hottest first, and where to go on (empty: that was all)."""


class KeyOwner:
    """`spaces`: by name. `mine(space, key)`: whether we are home to it; `owner_of` who is, and among which members."""

    def __init__(
        self,
        spaces: dict[str, CacheSpace],
        mine: Callable[[str, bytes], bool],
        owner_of: Callable[[str, bytes], tuple[str, int]],
        lease_s: float,
        tokens: Callable[[], int],
    ) -> None:
        self._spaces = spaces
        self._mine = mine
        self._owner_of = owner_of
        self._loop = asyncio.get_running_loop()
        self.leases = FillLeases(lease_s, WAITING_MAX, tokens)
        self._waiting: dict[int, tuple[bytes, Reply, float]] = {}
        """Question (a number of our own) → its key with its space, where its answer goes, and since when."""
        self._last = 0
        self._timer: asyncio.TimerHandle | None = None
        self.answered: dict[int, int] = {}
        """Answers by outcome."""
        self.granted = 0
        """Leases that were given."""
        self.bytes_out = 0

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for number in list(self._waiting):
            self._answer(Verdict(number, OVER))

    def serve(self, peer: str, ask: PeerRequest, reply: Reply) -> None:
        """Answer a question, now or (FILL) later."""
        space = self._spaces.get(ask.space)
        if space is None:
            self._send(reply, NOT_MINE)
        elif ask.kind == FILL:
            self._fill(space, peer, ask, reply)
        elif ask.kind == LOOK:
            body = space.look(ask.key)
            self._send(reply, NOTHING if body is None else FOUND, body or b"")
        elif ask.kind == OFFER:
            shift_s = min(time.time() - ask.now, 0.0)  # a clock ahead of ours is set back; one behind makes things older, which is safe
            taken = self.offered(ask.space, ask.key, ask.token, ask.body, shift_s)
            self._send(reply, STORED if taken else VOID)
        elif ask.kind == HOTTEST:
            page, following = space.hottest(ask.key, PAGE_BYTES_MAX, PAGE_KEYS_MAX)
            self._send(reply, FOUND, encode_page(page), key=following)
        else:
            self.released(ask.space, ask.key, ask.token, unshared=ask.unshared)
            self._send(reply, STORED)

    def _fill(self, space: CacheSpace, peer: str, ask: PeerRequest, reply: Reply) -> None:
        body = space.look(ask.key)
        if body is not None:
            self._send(reply, FOUND, body)
        elif not ask.stand_in and not self._mine(ask.space, ask.key):
            owner, view = self._owner_of(ask.space, ask.key)
            self._send(reply, NOT_MINE, owner=owner, view=view)
        else:
            self.want(ask.space, ask.key, peer, ask.wait_ms / 1000.0, reply)

    def want(self, space: str, key: bytes, agent: str, wait_s: float, reply: Reply) -> int:
        """An agent, this one perhaps, wants what is not here. `reply` gets LEASED, PASS, BUSY or OVER; or WAIT and later one of these, or
        FOUND with the thing. The number by which it may `leave`."""
        self._last += 1
        number = self._last
        verdict = self.leases.ask(self._loop.time(), full_key(space, key), number, agent, wait_s)
        self._waiting[number] = (full_key(space, key), reply, time.monotonic())
        self._watch()
        if verdict.outcome == WAIT:
            self._count(WAIT)
            reply(PeerResponse(0, WAIT))
        else:
            self._answer(verdict)
        return number

    def leave(self, number: int) -> None:
        """Who wanted something has gone."""
        waiting = self._waiting.pop(number, None)
        if waiting is not None:
            self.leases.left(waiting[0], number)

    def offered(self, space: str, key: bytes, token: int, body: bytes, shift_s: float) -> bool:
        """A peer has loaded it. token: of its lease; 0 where it had none. False: it is not taken."""
        known = self._spaces.get(space)
        full = full_key(space, key)
        if known is None or (token and not self.leases.valid(self._loop.time(), full, token)):
            return False
        if not known.take(key, body, shift_s):
            self._all(self.leases.released(self._loop.time(), full, token, unshared=False))
            return False
        self.came(space, key, body)
        return True

    def came(self, space: str, key: bytes, body: bytes) -> None:
        """It is here now. body: what those get that wait for it, where it is not to be found here all the same."""
        verdicts = self.leases.offered(full_key(space, key))
        if verdicts:
            found = self._spaces[space].look(key) or body
            for verdict in verdicts:
                self._answer(verdict, found)

    def released(self, space: str, key: bytes, token: int, *, unshared: bool) -> None:
        """Who was to load it has nothing to hand over."""
        self._all(self.leases.released(self._loop.time(), full_key(space, key), token, unshared=unshared))

    def gone(self, peer: str) -> None:
        """Nothing leads to that peer any more."""
        self._all(self.leases.gone(self._loop.time(), peer))

    def moved(self) -> None:
        """Others may be home to some keys now."""
        self._all(self.leases.keep(lambda full: self._mine(*split_key(full))))

    # -- inside

    def _all(self, verdicts: list[Verdict]) -> None:
        for verdict in verdicts:
            self._answer(verdict)

    def _answer(self, verdict: Verdict, body: bytes = b"") -> None:
        waiting = self._waiting.pop(verdict.waiter, None)
        if waiting is None:
            return
        full, reply, since = waiting
        held_ms = int((time.monotonic() - since) * 1000)
        if verdict.outcome == LEASED:
            self.granted += 1
            self._send(reply, LEASED, token=verdict.token, lease_ms=int(self.leases.lease_s * 1000), before=verdict.before)
        elif verdict.outcome == NOT_MINE:
            owner, view = self._owner_of(*split_key(full))
            self._send(reply, NOT_MINE, owner=owner, view=view)
        else:
            self._send(reply, verdict.outcome, body, held_ms=held_ms)

    def _send(
        self,
        reply: Reply,
        outcome: int,
        body: bytes = b"",
        *,
        token: int = 0,
        lease_ms: int = 0,
        held_ms: int = 0,
        owner: str = "",
        view: int = 0,
        key: bytes = b"",
        before: int = 0,
    ) -> None:
        self._count(outcome)
        self.bytes_out += len(body)
        reply(PeerResponse(0, outcome, body, token, lease_ms, time.time(), held_ms, view, owner, key, before))

    def _count(self, outcome: int) -> None:
        self.answered[outcome] = self.answered.get(outcome, 0) + 1

    def _watch(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(LOOK_S, self._look)

    def _look(self) -> None:
        self._timer = None
        self._all(self.leases.expire(self._loop.time()))
        if len(self.leases):
            self._watch()


def full_key(space: str, key: bytes) -> bytes:
    """A key with its space."""
    return space.encode() + b"\0" + key


def split_key(full: bytes) -> tuple[str, bytes]:
    space, _, key = full.partition(b"\0")
    return space.decode(), key
