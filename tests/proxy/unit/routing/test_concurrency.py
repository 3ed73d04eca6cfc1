"""The adaptive concurrency limit before a simulated service: a number of workers and a queue."""

from agent.proxy.routing.admission import ADMITTED
from agent.proxy.routing.concurrency import ConcurrencyLimit
from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.gradient import REMEASURE_S, WINDOW_S, GradientLimit

TIGHT = Concurrency(limit_min=4, limit_max=2000, slack=0.0, tolerance=1.5)


class Workers:
    """A fixed number of workers that each take `base_s`; other requests queue. Offered load is the desired concurrency."""

    def __init__(self, config: Concurrency, workers: int, base_s: float) -> None:
        self.limit = GradientLimit(config)
        self.workers = workers
        self.base_s = base_s
        self.now = 0.0
        self.latency_s = 0.0

    def run(self, seconds: float, offered: int) -> float:
        """Advance time and return the final limit."""
        end = self.now + seconds
        while self.now < end:
            under_way = min(offered, int(self.limit.limit))
            self.latency_s = self.base_s * max(1.0, under_way / self.workers)
            for number in range(20):
                self.limit.record(self.latency_s * (0.98 + 0.002 * number), under_way)
            self.now += WINDOW_S
            self.limit.tick(self.now)
        return self.limit.limit


def test_limit_converges_to_the_knee_from_above() -> None:
    service = Workers(TIGHT, workers=50, base_s=0.02)
    service.run(2.0, offered=10)
    limit = service.run(60.0, offered=5000)
    assert 50 <= limit <= 2 * 50  # busy workers, and no more waiting than the tolerance and the probing root allow
    assert service.latency_s < 2 * 0.02


def test_an_agent_that_starts_into_overload_finds_the_knee_too() -> None:
    service = Workers(TIGHT, workers=50, base_s=0.02)
    assert service.run(20 * REMEASURE_S, offered=5000) <= 2 * 50


def test_limit_grows_only_when_used() -> None:
    service = Workers(TIGHT, workers=1000, base_s=0.02)
    before = service.run(10.0, offered=10)
    assert service.run(60.0, offered=10) == before
    assert service.run(60.0, offered=5000) > 1.2 * 1000


def test_sustained_overload_does_not_become_the_baseline() -> None:
    """Ten times REMEASURE_S of a full queue: a limit that measured its shortest latency in it would drift up each minute."""
    service = Workers(TIGHT, workers=50, base_s=0.02)
    service.run(2.0, offered=10)
    assert service.run(10 * REMEASURE_S, offered=5000) <= 2 * 50


def test_limit_recovers_with_the_service() -> None:
    service = Workers(TIGHT, workers=50, base_s=0.02)
    service.run(2.0, offered=10)
    good = service.run(30.0, offered=5000)
    service.workers = 5
    assert service.run(30.0, offered=5000) <= 2 * 5 + 4
    service.workers = 50
    again = service.run(60.0, offered=5000)
    assert 0.8 * good <= again <= 1.2 * good


def test_baseline_adapts_to_a_slower_service() -> None:
    service = Workers(TIGHT, workers=50, base_s=0.02)
    service.run(2.0, offered=10)
    service.run(30.0, offered=5000)
    service.base_s = 0.2
    assert service.run(10.0, offered=5000) < TIGHT.limit_min + 1
    service.run(2 * REMEASURE_S, offered=5000)
    assert service.limit.shortest_s > 0.1
    assert 50 <= service.run(60.0, offered=5000) <= 2 * 50


def test_by_default_waiting_is_bounded_and_idle_services_are_not_shed() -> None:
    config = Concurrency()
    service = Workers(config, workers=64, base_s=0.01)
    service.run(2.0, offered=10)
    service.run(60.0, offered=5000)
    assert service.latency_s <= (config.tolerance * 0.01 + config.slack) * 1.1
    quick = Workers(config, workers=1, base_s=0.0001)
    assert quick.run(60.0, offered=256) >= 256  # 256 connections before one busy core wait 26 ms: that is no overload


def test_low_priorities_are_shed_first() -> None:
    limit = ConcurrencyLimit(Concurrency(limit_min=100, limit_max=100))
    admitted = [sum(limit.verdict(waiting, priority, b"/") == ADMITTED for waiting in range(200)) for priority in (0, 5, 6, 7, 8, 9)]
    assert admitted == [100, 100, 90, 80, 70, 60]


def test_mixed_latency_is_not_queueing() -> None:
    """Six hundred requests wait for a model while others read profiles in 2 ms. None is rejected."""
    limit = GradientLimit(Concurrency())
    for window in range(240):
        for number in range(40):
            quick = window < 20 or number % 10 == 0
            limit.record(0.002 if quick else 1.0 + number, 10 if window < 20 else 600)
        limit.tick(window * 0.5 + 0.5)
    assert limit.limit > 600


def test_load_independent_latency_is_not_queueing() -> None:
    """All requests become slow at any concurrency. Shedding must last seconds at most, not a whole REMEASURE_S."""
    limit = GradientLimit(Concurrency())
    refused = 0
    for window in range(240):
        under_way = 10 if window < 20 else min(600, int(limit.limit))
        refused += window >= 20 and under_way < 600
        for number in range(40):
            limit.record(0.02 if window < 20 else 2.0 + 0.01 * number, under_way)
        limit.tick(window * 0.5 + 0.5)
    assert limit.limit > 600
    assert refused * 0.5 <= 10.0
