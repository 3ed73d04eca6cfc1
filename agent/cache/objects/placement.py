"""Places copies of shared objects in this region's L2: those that name the region, and those that it keeps reading from L3.

The region's demand for a key is a small value in its L2, so all its agents learn together. Concurrent updates may overwrite each other,
which only delays a copy. All of it runs behind the requests, and a failure costs only a later read from L3.
"""

from collections.abc import Coroutine, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from agent.cache.objects.core.affinity import named_regions
from agent.cache.objects.core.demand import Demand
from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import Namespace
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.reading import PROMOTE_AFTER
from agent.cache.objects.region_stream import Redis
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import Key, TierError
from agent.runtime.task_set import TaskSet

TASKS_MAX: Final = 1024


class Placement:
    """`prefix` starts the names of the demands in `l2`."""

    def __init__(self, service: ObjectService, region: str, l2: Redis, prefix: bytes) -> None:
        self._service = service
        self._region = region
        self._l2 = l2
        self._prefix = prefix + b":read:"
        self._tasks = TaskSet()

    def on_l3_read(self, namespace: Namespace, name: Key, record: Record, is_copied: bool) -> None:
        self._spawn(self._note_miss(namespace, name, record, is_copied))

    def on_remote_writes(self, messages: Sequence[Invalidation]) -> None:
        """Call once their version floors are in L2."""
        for message in messages:
            if message.version is not None:
                self._spawn(self._fetch_if_wanted(message))

    def close(self) -> None:
        self._tasks.cancel()

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        if len(self._tasks) >= TASKS_MAX:
            work.close()
            return
        self._tasks.start(work)

    def _key_of(self, name: Key) -> bytes:
        return self._prefix + blake2b(name.namespace.encode() + b"\0" + name.key, digest_size=12).hexdigest().encode()

    async def _note_miss(self, namespace: Namespace, name: Key, record: Record, is_copied: bool) -> None:
        """The demand lasts as long as a version of the object does."""
        key = self._key_of(name)
        lifetime_ms = max(record.stale_until_ms - record.created_ms, 1)
        reader = self._service.reader
        with suppress(TierError):
            known = Demand.decode(await self._l2.call(key, ("GET", key), write=False))
            demand = (known or Demand()).after_miss()
            await self._l2.call(key, ("SET", key, demand.encode(), "PX", lifetime_ms), write=True)
            if not is_copied and demand.reads >= PROMOTE_AFTER:
                reader.promote(namespace, name, record)

    async def _fetch_if_wanted(self, message: Invalidation) -> None:
        name = Key(message.namespace, message.key)
        with suppress(TierError, Refused):
            if self._region in named_regions(message.affinity) or await self._note_write(name):
                await self._service.reader.warm(self._service.open(name.namespace), name)

    async def _note_write(self, name: Key) -> bool:
        """Returns whether the region wants the new value."""
        key = self._key_of(name)
        known = Demand.decode(await self._l2.call(key, ("GET", key), write=False))
        if known is None:
            return False
        demand = known.after_write()
        if demand != known:
            await self._l2.call(key, ("SET", key, demand.encode(), "XX", "KEEPTTL"), write=True)
        return demand.wants_last_write
