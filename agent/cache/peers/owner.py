"""The owner of a key: serves cached values, grants the fill lease to one requester on a miss and notifies the others."""

import asyncio
import time
from collections.abc import Callable
from typing import Final, Protocol

from agent.cache.peers.core.interfaces import Outcome
from agent.cache.peers.core.leases import FOUND, LEASED, NOT_OWNER, OVER, WAIT, FillLeases, Verdict
from agent.cache.peers.core.messages import (
    FILL,
    HOTTEST,
    INVALIDATED,
    LOOKUP,
    NOTHING,
    OFFER,
    RECORD_KINDS,
    STORED,
    PeerRequest,
    PeerResponse,
    encode_page,
)

POLL_S: Final = 0.05
"""Interval for expiring leases and waits, while there are any."""
WAITING_MAX: Final = 16_384
PAGE_BYTES_MAX: Final = 512 * 1024
PAGE_KEYS_MAX: Final = 512

Reply = Callable[[PeerResponse], None]


class CacheSpace(Protocol):
    """A namespace of cached values, serialized for transfer between agents. Methods must not raise or block."""

    def owner_key(self, key: bytes) -> bytes:
        """Return the key that determines the owner. Entries that must share an owner return the same one."""

    def lookup(self, key: bytes) -> bytes | None:
        """Return the fresh local value, if any."""

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool:
        """Store a value from a peer, adding `shift_s` to convert its timestamps to our clock. Return False if it cannot be stored."""

    def hottest(self, start: bytes, bytes_max: int, keys_max: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Return a page of entries, most requested first, and the next cursor, which is empty at the end."""


class KeyOwner:
    """Serves `spaces` by name. `mine(space, key)` tells whether this agent owns a key. `owner_of` returns its owner and ring view."""

    def __init__(
        self,
        spaces: dict[str, CacheSpace],
        mine: Callable[[str, bytes], bool],
        owner_of: Callable[[str, bytes], tuple[str, int]],
        lease_s: float,
        tokens: Callable[[], int],
    ) -> None:
        self._spaces = spaces
        self._owns = mine
        self._owner_of = owner_of
        self._loop = asyncio.get_running_loop()
        self.leases = FillLeases(lease_s, WAITING_MAX, tokens)
        self._waiting: dict[int, tuple[bytes, Reply, float]] = {}
        """Local request number -> (namespaced key, reply callback, start time)."""
        self._last = 0
        self._timer: asyncio.TimerHandle | None = None
        self.answered: dict[int, int] = {}
        """Response counts by outcome."""
        self.granted = 0
        """Fill leases granted."""
        self.bytes_out = 0

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for number in list(self._waiting):
            self._answer(Verdict(number, OVER))

    def serve(self, peer: str, request: PeerRequest, reply: Reply) -> None:
        """Handle a peer's request. A FILL may be answered later."""
        space = self._spaces.get(request.space)
        if space is None or request.kind in RECORD_KINDS:
            self._send(reply, NOT_OWNER)
        elif request.kind == FILL:
            self._fill(space, peer, request, reply)
        elif request.kind == LOOKUP:
            body = space.lookup(request.key)
            self._send(reply, NOTHING if body is None else FOUND, body or b"")
        elif request.kind == OFFER:
            shift_s = min(time.time() - request.now, 0.0)  # correct only a fast peer clock; a slow one overstates age, which is safe
            stored = self.accept_offer(request.space, request.key, request.token, request.body, shift_s)
            self._send(reply, STORED if stored else INVALIDATED)
        elif request.kind == HOTTEST:
            page, cursor = space.hottest(request.key, PAGE_BYTES_MAX, PAGE_KEYS_MAX)
            self._send(reply, FOUND, encode_page(page), key=cursor)
        else:
            self.released(request.space, request.key, request.token, unshared=request.unshared)
            self._send(reply, STORED)

    def respond(self, reply: Reply, outcome: Outcome) -> None:
        self._send(reply, outcome.kind, outcome.body)

    def _fill(self, space: CacheSpace, peer: str, request: PeerRequest, reply: Reply) -> None:
        body = space.lookup(request.key)
        if body is not None:
            self._send(reply, FOUND, body)
        elif not request.stand_in and not self._owns(request.space, request.key):
            owner, view = self._owner_of(request.space, request.key)
            self._send(reply, NOT_OWNER, owner=owner, view=view)
        else:
            self.want(request.space, request.key, peer, request.wait_ms / 1000.0, reply)

    def want(self, space: str, key: bytes, agent: str, wait_s: float, reply: Reply) -> int:
        """Handle a miss for a local or remote agent, and return a number for `leave`.

        `reply` gets LEASED, PASS, BUSY or OVER. It may first get WAIT, followed by one of those or by FOUND with the value.
        """
        self._last += 1
        number = self._last
        verdict = self.leases.request(self._loop.time(), full_key(space, key), number, agent, wait_s)
        self._waiting[number] = (full_key(space, key), reply, time.monotonic())
        self._watch()
        if verdict.outcome == WAIT:
            self._count(WAIT)
            reply(PeerResponse(0, WAIT))
        else:
            self._answer(verdict)
        return number

    def leave(self, number: int) -> None:
        """Cancel a waiting request."""
        waiting = self._waiting.pop(number, None)
        if waiting is not None:
            self.leases.left(waiting[0], number)

    def accept_offer(self, space: str, key: bytes, token: int, body: bytes, shift_s: float) -> bool:
        """Store a value that a peer loaded and return whether it was accepted. `token` is its fill lease, or 0."""
        cache = self._spaces.get(space)
        full = full_key(space, key)
        if cache is None or (token and not self.leases.valid(self._loop.time(), full, token)):
            return False
        if not cache.take(key, body, shift_s):
            self._all(self.leases.released(self._loop.time(), full, token, unshared=False))
            return False
        self.on_value(space, key, body)
        return True

    def on_value(self, space: str, key: bytes, body: bytes) -> None:
        """Send a newly available value to its waiters, using `body` if the local cache does not have it."""
        verdicts = self.leases.offered(full_key(space, key))
        if verdicts:
            found = self._spaces[space].lookup(key) or body
            for verdict in verdicts:
                self._answer(verdict, found)

    def released(self, space: str, key: bytes, token: int, *, unshared: bool) -> None:
        """Release a fill lease whose holder has no value to share."""
        self._all(self.leases.released(self._loop.time(), full_key(space, key), token, unshared=unshared))

    def on_peer_lost(self, peer: str) -> None:
        """Release the leases and waits of an unreachable peer."""
        self._all(self.leases.on_peer_lost(self._loop.time(), peer))

    def moved(self) -> None:
        """Drop the leases of keys that now have another owner."""
        self._all(self.leases.keep(lambda full: self._owns(*split_key(full))))

    # -- internals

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
        elif verdict.outcome == NOT_OWNER:
            owner, view = self._owner_of(*split_key(full))
            self._send(reply, NOT_OWNER, owner=owner, view=view)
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
            self._timer = self._loop.call_later(POLL_S, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self._all(self.leases.expire(self._loop.time()))
        if len(self.leases):
            self._watch()


def full_key(space: str, key: bytes) -> bytes:
    """Prefix a key with its namespace."""
    return space.encode() + b"\0" + key


def split_key(full: bytes) -> tuple[str, bytes]:
    space, _, key = full.partition(b"\0")
    return space.decode(), key
