"""The prefetch planner's decisions and feedback."""

import tracemalloc
from random import Random

import pytest

from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.planner import SHADOW, Planner
from agent.cache.prefetch.samples import FEATURES, Calibration, Features, Reservoir
from agent.core.models.forest import Forest
from agent.tools.sim.browsing import Browsing, Site, World

A, B, C = b"a", b"b", b"c"


class PlannerRig:
    """A planner with a cache that stores everything."""

    def __init__(self, price: Price | None = None, budget: Budget | None = None, ranker: Forest | None = None) -> None:
        self.held: set[bytes] = set()
        self.planner = Planner(
            self.held.__contains__,
            price or Price(10.0, 0.0),
            budget or Budget(1_000.0, 1e9, 100),
            Random(1).randrange,
            keep_s=30.0,
            ranker=ranker,
        )
        self.now = 0.0
        self.in_flight: list[bytes] = []

    def visit(self, visitor: bytes, *keys: bytes, cost_ms: float = 100.0) -> list[bytes]:
        wanted: list[bytes] = []
        for key in keys:
            self.now += 1.0
            wanted = self.planner.visit(visitor, key, self.now, held=key in self.held, size=1_000, cost_ms=cost_ms)
            self.in_flight += wanted
        return wanted

    def come(self, size: int, kept: bool = True) -> None:
        """Complete the latest prefetches."""
        self.planner.fetched(self.in_flight.pop(), self.now, size, kept)

    def taught(self, times: int = 20) -> PlannerRig:
        for number in range(times):
            self.visit(b"v%d" % number, A, B)
            self.clear()
        return self

    def clear(self) -> None:
        while self.in_flight:
            self.come(1_000)
        self.now += 100.0
        self.held.clear()


def test_certain_successor_is_prefetched_and_counted_as_used() -> None:
    desk = PlannerRig().taught()
    assert desk.visit(b"new", A) == [B]
    desk.come(900)
    desk.held.add(B)
    stats = desk.planner.stats
    used = stats.used
    desk.visit(b"new", B)
    assert stats.used == used + 1
    assert stats.saved_ms >= 100.0


def test_cached_entry_is_not_prefetched() -> None:
    desk = PlannerRig().taught()
    desk.held.add(B)
    assert desk.visit(b"new", A) == []


def test_unprofitable_prefetch_is_skipped() -> None:
    assert PlannerRig(Price(fetch_ms=99.0, mib_ms=0.0)).taught().visit(b"new", A) == []
    assert PlannerRig(Price(fetch_ms=0.0, mib_ms=1e6)).taught().visit(b"new", A) == []


def test_budget_overrides_expected_savings() -> None:
    desk = PlannerRig(budget=Budget(0.0, 1e9, 100)).taught()
    assert desk.visit(b"new", A) == []
    assert desk.planner.stats.over_budget > 0


def test_unused_prefetch_counts_as_wasted() -> None:
    desk = PlannerRig().taught()
    assert desk.visit(b"new", A) == [B]
    desk.come(700)
    wasted = desk.planner.stats.wasted_bytes
    desk.now += 31.0
    desk.visit(b"other", C)
    assert desk.planner.stats.wasted_bytes == wasted + 700


def test_uncacheable_target_is_backed_off() -> None:
    desk = PlannerRig().taught()
    assert desk.visit(b"new", A) == [B]
    desk.come(0, kept=False)
    assert desk.visit(b"newer", A) == []
    assert desk.planner.budget.in_flight == 0
    desk.now += 1_000.0
    assert desk.visit(b"newest", A) == [B]


def test_wrong_predictions_lower_confidence() -> None:
    wrong, right = Calibration(), Calibration()
    for _ in range(200):
        wrong.learn(0.6, False)
        right.learn(0.6, True)
    assert wrong.of(0.6) < 0.1
    assert right.of(0.6) > 0.9
    assert Calibration().of(0.6) == pytest.approx(0.6)
    assert wrong.of(0.05) == pytest.approx(0.05)


def test_ranker_decides() -> None:
    never = Forest(len(FEATURES), (-1,), (), (), (), (), (0.0,))
    always = Forest(len(FEATURES), (-1,), (), (), (), (), (1.0,))
    assert PlannerRig(ranker=never).taught().visit(b"new", A) == []
    assert PlannerRig(ranker=always).taught().visit(b"new", A) == [B]


def test_rows_cover_prefetches_and_sampled_skips() -> None:
    acting, idle = PlannerRig().taught(200), PlannerRig(Price(1e9, 0.0)).taught(200)
    assert acting.planner.samples.offered > 150
    assert 0 < idle.planner.samples.offered < 200 * 3 / SHADOW
    row, came = acting.planner.samples.rows[-1]
    assert len(row) == len(FEATURES) == len(Features._fields)
    assert came


def test_reservoir_sampling_is_uniform() -> None:
    chosen = [0, 0]
    for seed in range(300):
        reservoir = Reservoir(10, Random(seed).randrange)
        for number in range(100):
            reservoir.add((float(number),), True)
        assert len(reservoir.rows) == 10
        for (number,), _ in reservoir.rows:
            chosen[number >= 50] += 1
    assert abs(chosen[0] - chosen[1]) < 300


def test_simulated_site_has_fewer_misses_and_consistent_counters() -> None:
    world = World(Site(pages=2_000, skew=3.0), 1)
    without = Browsing(world, 2, None, Budget(0.0, 0.0, 0), None).run(12_000)
    found = Browsing(world, 2, Price(20.0, 20.0), Budget(50.0, 5e6, 64), None).run(12_000)
    stats = found.stats
    assert without.stats.fetched == 0
    assert found.misses < 0.9 * without.misses
    assert found.waited_ms < 0.9 * without.waited_ms
    assert stats.used > 0.3 * stats.fetched
    assert stats.used + stats.late + stats.wasted <= stats.fetched + 64


@pytest.mark.parametrize("key_bytes", [30, 2000])
def test_the_tables_stay_within_their_memory_and_keep_what_is_in_use(key_bytes: int) -> None:
    rig, bytes_max = PlannerRig(), 1_000_000
    rig.planner.resize(bytes_max)
    tracemalloc.start()
    try:
        for number in range(1500):
            rig.visit(b"crawler %d" % (number // 4), *((b"%d/%d" % (number, page)).ljust(key_bytes) for page in range(2)))
            if number % 10 == 0:
                rig.visit(b"reader %d" % number, b"index", b"first")
            rig.held.clear()
        traced_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert bytes_max / 4 < traced_bytes < 1.1 * bytes_max
    assert rig.planner.chain.guess((b"index",))[0].key == b"first"
    rig.planner.resize(bytes_max // 4)
    assert 0 < rig.planner.used_bytes <= bytes_max // 4
