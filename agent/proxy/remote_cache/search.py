"""One cache fill's lookup at peers and then in the tiers."""

import random
import time
from typing import TYPE_CHECKING, Final

from agent.cache.http.vary import variant_of
from agent.cache.peers.core.interfaces import NO_RESPONSE, Outcome
from agent.cache.peers.core.leases import BUSY, FOUND, LEASED, OVER, PASS
from agent.cache.peers.core.response import Copy
from agent.cache.redis.interfaces import TOKEN_MAX
from agent.proxy.cache.fill import Fill
from agent.proxy.remote_cache.spaces import space_of
from agent.proxy.remote_cache.tiers import TierLease

if TYPE_CHECKING:
    from agent.proxy.remote_cache.service import RemoteCache

HOPS_MAX: Final = 2
"""One lookup for the URL, and one for the variant that its Vary marker selects."""
WAIT_S_MAX: Final = 30.0


class Ticket:
    """The resources that an upstream fill must settle: leases from the key's owner and the tier, and a fill limiter slot."""

    __slots__ = ("capped", "key", "leased", "remote_cache", "service", "tier_lease")

    def __init__(self, remote_cache: RemoteCache, service: str, key: bytes) -> None:
        self.remote_cache = remote_cache
        self.service = service
        self.key = key
        self.leased: Outcome | None = None
        self.tier_lease: TierLease | None = None
        self.capped = False

    @property
    def holds_lease(self) -> bool:
        return self.leased is not None or self.tier_lease is not None or self.capped

    def lost(self, unshared: bool) -> None:
        """Release the leases without sharing a response."""
        self.remote_cache.lost(self, unshared)


class Search:
    """A single-use remote lookup.

    After `run`, a hit is in `copy` and `layer`; a miss leaves the `ticket` for the upstream fetch. `down` means that a layer failed.
    """

    def __init__(self, remote_cache: RemoteCache, fill: Fill) -> None:
        self._remote_cache = remote_cache
        self._fill = fill
        self._service: str = fill.policy.cluster.name
        self._space = space_of(self._service)
        self._key: bytes = fill.flight
        self._wait_s = min(fill.policy.cache.wait_timeout or WAIT_S_MAX, WAIT_S_MAX)
        self._until = time.monotonic() + self._wait_s
        self.ticket = Ticket(remote_cache, self._service, self._key)
        self.copy: Copy | None = None
        self.layer = ""
        self.peer = ""
        self.down = False
        self.unshared = False

    async def run(self) -> None:
        for _ in range(HOPS_MAX):
            names = await self._peers()
            if not names and self.copy is None and not self.unshared:
                names = await self._tiers()
            if not names:
                return
            key = self._fill.key + b"\0" + variant_of(names, self._fill.head)
            if key == self._key:
                return
            self._key = self.ticket.key = key
            self.layer = ""

    def _left_s(self) -> float:
        return max(self._until - time.monotonic(), 0.0)

    async def _peers(self) -> tuple[bytes, ...]:
        """Query the key's owner. Returns the Vary header names if it responds with those."""
        peers = self._remote_cache.peers
        if peers is None:
            return ()
        outcome = await peers.fill(self._space, self._key, self._left_s())
        self.peer = outcome.peer
        if outcome.kind == FOUND:
            return self._take(outcome)
        if outcome.kind == LEASED:
            self.ticket.leased = outcome
            return await self._holder()
        if outcome.kind == PASS:
            self.unshared = True
        elif outcome.kind in (NO_RESPONSE, BUSY, OVER):
            self.down = True
        return ()

    async def _holder(self) -> tuple[bytes, ...]:
        """Before going upstream, try a peer that advertises the key as hot."""
        peers = self._remote_cache.peers
        holder = self._remote_cache.holder(self._space, self._fill.key)
        if peers is None or not holder:
            return ()
        outcome = await peers.lookup(holder, self._space, self._key)
        if outcome.kind != FOUND:
            return ()
        self.peer = holder
        names = self._take(outcome)
        if names or self.copy is not None:
            self._hand_over(outcome.body)
        return names

    def _take(self, outcome: Outcome) -> tuple[bytes, ...]:
        copies = self._remote_cache.copies
        found = copies.read(outcome.body, outcome.shift_s)
        if isinstance(found, tuple):
            return found
        if found is not None and copies.adopt(found, self._fill.key, self._service, self._fill.stale):
            self.copy = found
            self.layer = "peer"
        return ()

    async def _tiers(self) -> tuple[bytes, ...]:
        remote = self._remote_cache.remote
        if remote is None:
            return ()
        leased = self.ticket.leased
        if leased is not None and leased.before:
            await remote.break_lease(self._service, self._key, leased.before)  # the tier cannot know that the holder died
        token = leased.token if leased is not None else random.randint(1, TOKEN_MAX)
        result = await remote.seek(self._service, self._key, self._fill.key, self._fill.stale, self._left_s(), token)
        self.down = self.down or result.down
        self.ticket.tier_lease = result.lease
        if result.copy is not None or result.names:
            self.copy = result.copy
            self.layer = result.layer
            self._hand_over(result.data)
        return result.names

    def _hand_over(self, data: bytes) -> None:
        """Send the response to the key's owner for the agents waiting there."""
        leased, peers = self.ticket.leased, self._remote_cache.peers
        if leased is not None and peers is not None:
            self.ticket.leased = None
            peers.offer(leased, self._space, self._key, data)
