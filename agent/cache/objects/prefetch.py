"""Prefetches objects that are often read together, such as `cart:u9` after `profile:u9`, from the tiers or peers into L1.

It never calls the application's loader. To keep L1 hits cheap, it learns from them for only one subject in `SAMPLE`.
"""

from collections.abc import Callable
from time import perf_counter
from typing import Final
from zlib import crc32

from agent.cache.objects.core.config import AheadConfig
from agent.cache.objects.core.store import FRESH, name_of
from agent.cache.objects.interfaces import L1, MISS, STALE, Refused
from agent.cache.objects.service import ObjectService
from agent.cache.prefetch.cooccurrence import Subjects
from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.planner import Planner
from agent.cache.prefetch.status import PrefetchStatus
from agent.runtime.task_set import TaskSet

SAMPLE: Final = 16
NOT_FOUND_COST_MS: Final = 0.001
"""The miss cost of an object found in no tier. It lowers the value of key kinds that are often absent."""
MIB_PRICE_MS: Final = 10.0
"""The time that a prefetch must save for each MiB, besides `fetch_price`."""
FETCHES_PER_S: Final = 500.0
BYTES_PER_S: Final = 16.0 * 1024 * 1024
IN_FLIGHT_MAX: Final = 32
KEEP_S: Final = 30.0
"""A prefetched object that is not read within this time counts as wasted. A subject's history resets after being idle for as long."""


class ObjectPrefetcher:
    """Prefetches related objects. `random_below(n)` returns an integer from 0 to n - 1."""

    def __init__(self, service: ObjectService, config: AheadConfig, random_below: Callable[[int], int]) -> None:
        self.service = service
        self.config = config
        self.planner = Planner(
            self._is_cached,
            Price(config.fetch_price * 1000.0, MIB_PRICE_MS),
            Budget(FETCHES_PER_S, BYTES_PER_S, IN_FLIGHT_MAX),
            random_below,
            keep_s=KEEP_S,
            gap_s=KEEP_S,
            named=True,
            likely_least=config.likely,
        )
        self._subjects = Subjects(config.subject) if config.subject else Subjects()
        self._tasks = TaskSet()

    def observe(self, namespace: str, key: bytes, layer: str, size: int) -> None:
        """Record a read and the layer that served it."""
        subject = self._subjects.of(key)
        if not subject:
            return
        learn = crc32(subject) % SAMPLE == 0
        name = name_of(namespace, key)
        held = layer == L1
        if held and not learn and not self.planner.expects(name):
            return
        cost_ms = 0.0
        if layer == MISS:
            cost_ms = NOT_FOUND_COST_MS
        elif not held and layer != STALE:
            cost_ms = self.service.stats.latest_s.get(layer, 0.0) * 1000.0
        for each in self.planner.visit(subject, name, perf_counter(), held=held, size=size, cost_ms=cost_ms, learn=learn):
            self._tasks.start(self._fetch(each))

    async def _fetch(self, name: bytes) -> None:
        space, _, key = name.partition(b"\0")
        size = 0
        try:
            namespace = self.service.open(space.decode())
            if namespace.policy.coherence != "linearizable":  # linearizable reads are always remote
                result = await self.service.flight(namespace, key, None)
                size = len(result.record.payload) if result.record is not None and result.layer != STALE else 0
        except Refused, UnicodeDecodeError:
            size = 0
        finally:
            self.planner.fetched(name, perf_counter(), size, self._is_cached(name))

    def _is_cached(self, name: bytes) -> bool:
        space, _, key = name.partition(b"\0")
        namespace = self.service.store.namespaces.get(space.decode("utf-8", "replace"))
        item = namespace.items.get(key) if namespace is not None else None
        return item is not None and self.service.store.state(item, self.service.wall_s()) == FRESH

    async def stop(self) -> None:
        await self._tasks.stop()

    def status_json(self) -> PrefetchStatus:
        """Return prefetch statistics."""
        planner, stats = self.planner, self.planner.stats
        done = stats.used + stats.late + stats.wasted + stats.failed
        return {
            **stats.counts(),
            "precision": round((stats.used + stats.late) / done, 4) if done else None,
            "in_flight": planner.budget.in_flight,
            "contexts": len(planner.chain),
            "visitors": len(planner.trails),
            "ranker": "",
            "trainings": {"taken": 0, "kept": 0},
            "judged": 0,
            "loss_chain": 0.0,
            "loss_ranker": 0.0,
        }
