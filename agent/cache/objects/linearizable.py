"""Linearizable reads.

A write stores its value in the tiers, raises the key's version floor in the consensus group, and is then acknowledged. A read fetches the
floor linearizably and returns a value of that version from any layer. A higher version belongs to an unacknowledged write, so the read
first raises the floor to stop later reads from returning an older value (the write-back of Attiya, Bar-Noy and Dolev, Sharing memory
robustly in message-passing systems, 1995). A lower version is a miss, as is every read while the group is unavailable.
"""

from collections.abc import Awaitable, Callable

from agent.cache.objects.core.store import FRESH, Namespace, ObjectStore
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import L1, MISS, ReadResult, Refused, VersionOracle


class LinearizableReads:
    """`flight(namespace, key, version)` reads the tiers until one has that version or a newer one."""

    def __init__(
        self,
        store: ObjectStore,
        flight: Callable[[Namespace, bytes, Version | None], Awaitable[ReadResult]],
        wall_s: Callable[[], float],
    ) -> None:
        self._store = store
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
