"""Linearizable reads, and compare-and-set for linearizable namespaces that have no tier.

A write stores its value in the tiers, raises the key's version floor in the consensus group, and is then acknowledged. A read fetches the
floor linearizably and returns a value of that version from any layer. A higher version belongs to an unacknowledged write, so the read
first raises the floor to stop later reads from returning an older value (the write-back of Attiya, Bar-Noy and Dolev, Sharing memory
robustly in message-passing systems, 1995). A lower version is a miss, as is every read while the group is unavailable.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import FRESH, Namespace, ObjectStore
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import L1, MISS, PEER, ReadResult, Refused, VersionOracle, Write, WriteResult
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.writing import Writer, check
from agent.cache.redis.interfaces import Key
from agent.core.clocks.hybrid import physical_ms

ATTEMPTS_MAX: Final = 12
"""Maximum compare-and-set attempts. Each retry implies that another writer succeeded."""
PROPAGATION_MS: Final = 1000
"""Time for an acknowledged value to become visible to other agents. After that, it is considered lost."""
PAUSE_S: Final = 0.05


class LinearizableAccess:
    """`flight(namespace, key, version)` reads the tiers until one has that version or a newer one."""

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

    async def read(self, namespace: Namespace, key: bytes, oracle: VersionOracle) -> ReadResult:
        """The value of the newest acknowledged write, or a miss."""
        try:
            result = await self._read(namespace, key, oracle)
        except Refused as refused:
            result = ReadResult(MISS, None, None, f"consensus {refused.code}")
        return result

    async def _read(self, namespace: Namespace, key: bytes, oracle: VersionOracle) -> ReadResult:
        floor = await oracle.floor(namespace.name, key)
        item = namespace.items.get(key)
        if item is not None and floor is not None and item.record.version.rank == floor.rank and not item.record.tombstone:
            if self._store.state(item, self._wall_s()) == FRESH:
                self._store.on_hit(item)
                return ReadResult(L1, item.record, item)
        result = await self._flight(namespace, key, floor)
        record = result.record
        if record is None:
            return result
        if floor is not None and record.version.rank < floor.rank:
            return ReadResult(MISS, None, None, result.degraded)
        if floor is None or record.version.rank > floor.rank:
            await oracle.raise_to(namespace.name, key, record.version)
        return result

    async def compare_and_set(self, namespace: Namespace, key: bytes, put_request: PutRequest, oracle: VersionOracle) -> WriteResult:
        """Write if the visible value matches the expectation and the key's floor is unchanged. Raises Refused."""
        writer = self._writer
        for _ in range(ATTEMPTS_MAX):
            floor = await oracle.floor(namespace.name, key)
            current = (await self._read(namespace, key, oracle)).record
            if current is None and floor is not None and self._wall_s() * 1000 - physical_ms(floor.newest) < PROPAGATION_MS:
                await asyncio.sleep(PAUSE_S)
                continue
            if current is None and floor is not None:
                current = await self._find_at_peers(namespace, key, floor)
            check(put_request.expect, current)
            seen = writer.seen(namespace, key)
            above = floor if seen is None or (floor is not None and floor.rank > seen.rank) else seen
            record = writer.record(namespace, put_request, writer.version(namespace, key, put_request.tags, above))
            if await oracle.replace(namespace.name, key, floor, record.version):
                outcome = writer.store_in_l1(namespace, key, record, [], [])
                await writer.notify_written(Write(namespace.name, key, record.version, record.affinity))
                return outcome
        raise Refused("compare_failed", "the object is being written concurrently: read it again")

    async def _find_at_peers(self, namespace: Namespace, key: bytes, floor: Version) -> Record | None:
        """A read asks only the key's owner, which lacks the value if it has just joined or restarted. Raises Refused."""
        writer = self._writer
        found = await writer.peers.get_at_witnesses(Key(namespace.name, key)) if writer.peers is not None else []
        for record in map(writer.decoded, found or ()):
            is_current = record is not None and record.version.rank == floor.rank and self._wall_s() * 1000 < record.fresh_until_ms
            if record is not None and is_current and not self._store.purged(namespace, record):
                writer.keep_newer(namespace, key, record, PEER)
                return record
        if found is None:
            raise Refused("tier_unavailable", "an agent that may hold the object does not respond: try again")
        return None
