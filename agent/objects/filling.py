"""Coordinates cache fills: one request in the fleet gets the lease, and the others wait or take over when it fails.

A local lease selects one request per agent, which then asks the nearest tier for the fleet-wide lease. If that tier is unreachable,
each agent lets one request load.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable
from typing import Final

from agent.core.objects.leases import Leases
from agent.core.objects.store import Namespace, ObjectStore, name_of
from agent.objects.interfaces import L3, MISS, STALE, ReadResult
from agent.objects.peers import PeerTier
from agent.objects.reading import Lease, Reader
from agent.objects.stats import ObjectStats
from agent.runtime.redis.interfaces import TOKEN_MAX, Key, TierError

POLL_S: Final = 0.01
POLL_S_MAX: Final = 0.1
"""How often the tier is asked whether another agent's load has come: at first, and at most after a while. A write that is told of by
invalidation is looked for at once."""


class Filler:
    def __init__(
        self,
        store: ObjectStore,
        reader: Reader,
        leases: Leases,
        stats: ObjectStats,
        peek: Callable[[Namespace, bytes], ReadResult | None],
        waiters_max: int,
    ) -> None:
        self.store = store
        self.reader = reader
        self.leases = leases
        self.stats = stats
        self.loop = asyncio.get_running_loop()
        self._peek = peek
        self.peers: PeerTier | None = None
        self._waiters_max = waiters_max
        self._waiters: dict[bytes, set[asyncio.Future[None]]] = {}
        self.waiting = 0

    def wake(self, part: Namespace, key: bytes) -> None:
        """There may be a value of the key now, or its lease is free."""
        waiters = self._waiters.get(name_of(part.name, key))
        if waiters:
            for waiter in list(waiters):
                if not waiter.done():
                    waiter.set_result(None)

    async def get_or_lease(self, part: Namespace, key: bytes, lease_s: float, wait_s: float, *, refresh: bool = False) -> ReadResult:
        """What there is; or the right to load it (`ReadResult.token`); or, when the wait is over, how long another still may (`left_ms`).

        What is stale is answered at once; with a token, where nobody is loading it anew. refresh: also what is fresh is to be loaded."""
        token = random.randint(1, TOKEN_MAX)
        try:
            return await self._get_or_lease(part, key, token, lease_s, wait_s, refresh)
        except BaseException:
            self._free(part, key, token)
            raise

    async def _get_or_lease(self, part: Namespace, key: bytes, token: int, lease_s: float, wait_s: float, refresh: bool) -> ReadResult:
        name = name_of(part.name, key)
        began = self.loop.time()
        waited = False
        while True:
            answer = None if refresh else self._peek(part, key)
            if answer is not None:
                if waited:
                    self._free(part, key, token)  # it came from elsewhere: there is nothing to load
                return answer
            left_s = self.leases.take(name, token, self.loop.time(), lease_s)
            mine = left_s == 0.0
            if mine:
                answer, left_s = await self._ask(part, key, token, lease_s, refresh)
                if left_s == 0.0:
                    return answer
            else:
                answer = self._stale(part, key)
            passed_s = self.loop.time() - began
            if (answer is not None and answer.record is not None) or passed_s >= wait_s or self.waiting >= self._waiters_max:
                if mine:
                    self._free(part, key, token)
                self.stats.waits_over += waited
                answer = answer or ReadResult(MISS)
                answer.left_ms = max(round(left_s * 1000), 1)
                return answer
            if not waited:
                waited = True
                self.stats.waits += 1
            if mine:
                left_s = min(left_s, random.uniform(0.5, 1.0) * min(POLL_S_MAX, max(POLL_S, passed_s / 2)))
            await self._wait(name, min(left_s, wait_s - passed_s))

    async def _ask(self, part: Namespace, key: bytes, token: int, lease_s: float, refresh: bool) -> tuple[ReadResult, float]:
        """Ask the tiers for it, or for the right to load it. The second: for how many seconds another has that; 0.0: it is settled."""
        behind = self._stale(part, key)
        seen = behind.record.version if behind is not None and behind.record is not None else None
        lease = Lease(token, round(lease_s * 1000), seen)
        answer = await self.reader.look(part, key, lease)
        if lease.asked and not lease.held and not lease.home and not lease.left_ms and (answer.layer in (MISS, STALE) or refresh):
            # It has a record, of which we did not know: one that is stale, or purged, or is to be loaded anew all the same.
            lease.seen, lease.asked = lease.behind, False
            answer = await self.reader.look(part, key, lease)
        if lease.left_ms:
            return answer, lease.left_ms / 1000
        granted = lease.held or lease.home or not lease.asked  # where nobody can be asked, each agent lets one of its requests load
        if not granted or (answer.layer not in (MISS, STALE) and not refresh):
            if lease.home and self.peers is not None:
                self.peers.gave_up(part.name, key)
            if lease.held and answer.layer != L3:  # what L3 had is put in the lease's place
                with contextlib.suppress(TierError):  # the tier has lost what a peer still has, and gave leave to load it
                    await self.reader.tiers(part)[0].release(Key(part.name, key), token)
            self._free(part, key, token)
            return answer, 0.0
        if answer.record is None:
            answer = self._stale(part, key) or answer  # not `behind`: the lookup may have discovered a deletion
        own = self.leases.get(name_of(part.name, key), token, self.loop.time())
        if own is not None:
            own.behind, own.shared = lease.behind, lease.held
        answer.token = token
        return answer, 0.0

    def _stale(self, part: Namespace, key: bytes) -> ReadResult | None:
        item = part.items.get(key)
        if item is None or item.record.tombstone or not self.reader.usable(item):
            return None
        return ReadResult(STALE, item.record, item)

    def _free(self, part: Namespace, key: bytes, token: int) -> None:
        if self.leases.give_up(name_of(part.name, key), token):
            self.wake(part, key)

    async def release(self, part: Namespace, key: bytes, token: int) -> bool:
        """Who has the lease cannot load: the next who asks gets it, at once."""
        name = name_of(part.name, key)
        held = self.leases.give_up(name, token)
        for tier in self.reader.tiers(part)[:1]:
            with contextlib.suppress(TierError):  # it ends by itself
                held = await tier.release(Key(part.name, key), token) or held
        if self.peers is not None:
            held = self.peers.gave_up(part.name, key) or held
        self.wake(part, key)
        return held

    async def _wait(self, name: bytes, seconds: float) -> None:
        waiter: asyncio.Future[None] = self.loop.create_future()
        self._waiters.setdefault(name, set()).add(waiter)
        self.waiting += 1
        timer = self.loop.call_later(max(seconds, 0.001), _over, waiter)
        try:
            await waiter
        finally:
            timer.cancel()
            self.waiting -= 1
            waiters = self._waiters[name]
            waiters.discard(waiter)
            if not waiters:
                del self._waiters[name]


def _over(waiter: "asyncio.Future[None]") -> None:
    if not waiter.done():
        waiter.set_result(None)
