"""Linearizable reads, and compare-and-set for linearizable namespaces that have no tier.

A write puts its value into the tiers and then raises the key's floor, in the consensus group, to its version; only then is it
acknowledged. A read learns the floor (a linearizable read of the group) and returns a value of just that version, wherever it finds one.
One that it finds above the floor is of a write that is not acknowledged (yet): it raises the floor itself before it returns it, so that no
later read returns less (the write-back of Attiya, Bar-Noy and Dolev, Sharing memory robustly in message-passing systems, 1995). Below the
floor is a miss. So is everything while the group cannot be asked.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from agent.core.clocks.hybrid import physical_ms
from agent.core.objects.store import FRESH, Namespace, ObjectStore
from agent.core.objects.version import Version
from agent.objects.interfaces import L1, MISS, ReadResult, Refused, VersionOracle, WriteResult
from agent.objects.put_request import PutRequest
from agent.objects.writing import Writer, check

TRIES_MAX: Final = 12
"""To compare and set; each further one needs another writer's success meanwhile."""
ON_ITS_WAY_MS: Final = 1000
"""Within which a value that was acknowledged gets from who wrote it to where others find it, or never does."""
PAUSE_S: Final = 0.05


class LinearizableAccess:
    """`flight(part, key, version)` reads the tiers until one has that version or a newer one."""

    def __init__(
        self,
        store: ObjectStore,
        writer: Writer,
        flight: Callable[[Namespace, bytes, Version | None], Awaitable[ReadResult]],
        wall_s: Callable[[], float],
    ) -> None:
        self._store = store
        self._writer = writer
        self._flight = flight
        self._wall_s = wall_s

    async def read(self, part: Namespace, key: bytes, oracle: VersionOracle) -> ReadResult:
        """The value of the newest acknowledged write, or a miss."""
        try:
            answer = await self._read(part, key, oracle)
        except Refused as refused:
            answer = ReadResult(MISS, None, None, f"consensus {refused.code}")
        return answer

    async def _read(self, part: Namespace, key: bytes, oracle: VersionOracle) -> ReadResult:
        floor = await oracle.floor(part.name, key)
        item = part.items.get(key)
        if item is not None and floor is not None and item.record.version.rank == floor.rank and not item.record.tombstone:
            if self._store.state(item, self._wall_s()) == FRESH:
                self._store.on_hit(item)
                return ReadResult(L1, item.record, item)
        answer = await self._flight(part, key, floor)
        record = answer.record
        if record is None:
            return answer
        if floor is not None and record.version.rank < floor.rank:
            return ReadResult(MISS, None, None, answer.degraded)
        if floor is None or record.version.rank > floor.rank:
            await oracle.raise_to(part.name, key, record.version)
        return answer

    async def compare_and_set(self, part: Namespace, key: bytes, put_request: PutRequest, oracle: VersionOracle) -> WriteResult:
        """Put where readers get what is expected, and the key's floor is still the one from before. Raises Refused."""
        writer = self._writer
        for _ in range(TRIES_MAX):
            floor = await oracle.floor(part.name, key)
            there = (await self._read(part, key, oracle)).record
            if there is None and floor is not None and self._wall_s() * 1000 - physical_ms(floor.newest) < ON_ITS_WAY_MS:
                await asyncio.sleep(PAUSE_S)
                continue
            check(put_request.expect, there)
            seen = writer.seen(part, key)
            above = floor if seen is None or (floor is not None and floor.rank > seen.rank) else seen
            record = writer.record(part, put_request, writer.version(part, put_request.tags, above))
            if await oracle.replace(part.name, key, floor, record.version):
                outcome = writer.settled(part, key, record, [], [])
                await writer.tell(part, key, record.version, record.affinity)
                return outcome
        raise Refused("compare_failed", "the object is being written concurrently: read it again")
