"""The steps of a configured concurrency limit. `test_concurrency.py` shows where they lead."""

from math import inf

import pytest

from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.gradient import WINDOW_S, GradientLimit, OverloadDetector

USUAL_S = 0.25


class Service:
    """Its limit starts at 1,024, and latencies up to 0.75 s count as healthy."""

    def __init__(self, is_always=True, **settings):
        self.gradient = GradientLimit(Concurrency(slack=0.25, **settings), is_always=is_always)
        self.now = 1000.0
        self.window(USUAL_S, 1)

    def window(self, latency_s, waiting, count=10, lost=0, seconds=0.5):
        """Returns the limit after it."""
        for _ in range(lost):
            self.gradient.record_lost(latency_s, waiting)
        for _ in range(count - lost):
            self.gradient.record(latency_s, waiting)
        self.now += seconds
        self.gradient.tick(self.now)
        return self.gradient.in_force()


@pytest.mark.parametrize(
    ("latency_s", "waiting", "limit"), [(0.25, 512, 1056), (0.0, 600, 1056), (0.75, 511, 1024), (1.0, 1, 800), (9.0, 1000, 544)]
)
def test_the_limit_grows_by_its_root_and_shrinks_by_at_most_half(latency_s, waiting, limit):
    assert Service().window(latency_s, waiting) == limit


def test_a_window_needs_its_time_and_ten_responses():
    service = Service()
    assert service.window(1.0, 1, count=9) == 1024
    assert service.window(1.0, 1, count=1) == 800
    assert service.window(1.0, 1, seconds=0.25) == 800
    assert service.window(1.0, 1, count=0, seconds=0.25) < 800


def test_a_window_counts_its_fastest_response_and_its_busiest_moment():
    service = Service()
    service.gradient.record(9.0, 1)
    service.gradient.record(USUAL_S, 512)
    assert service.window(9.0, 1) == 1056


@pytest.mark.parametrize(("latency_s", "limit"), [(0.1, 1024), (0.75, 1024), (1.0, 800)])
def test_a_lost_request_counts_only_if_it_was_slow(latency_s, limit):
    assert Service().window(latency_s, 1000, lost=10) == limit


@pytest.mark.parametrize(("waiting", "probes"), [(921, []), (922, [19, 20, 139, 140])])
def test_a_saturated_limit_is_halved_for_a_second_each_minute(waiting, probes):
    service = Service(limit_max=1024)
    limits = [service.window(USUAL_S, waiting) for _ in range(150)]
    assert limits == [512 if number in probes else 1024 for number in range(150)]


@pytest.mark.parametrize(
    ("latency_s", "waiting", "is_restored"), [(4.0, 500, True), (2.8, 300, True), (2.7, 500, False), (4.0, 501, False)]
)
def test_a_reduction_is_undone_if_half_the_load_is_hardly_faster(latency_s, waiting, is_restored):
    service = Service()
    service.window(3.0, 900)
    service.window(4.0, 1000)
    limits = [service.window(latency_s, waiting) for _ in range(20)]
    assert limits[-2:] == [100, 1024 if is_restored else 100]
    assert service.gradient.shortest_s == pytest.approx(latency_s if is_restored else USUAL_S)


def test_the_baseline_falls_at_once_and_rises_once_a_minute():
    service = Service()
    baselines = []
    for latency_s, seconds in [(0.125, 1), (0.125, 30), (0.375, 29), (0.375, 1), (0.5, 59), (0.5, 2)]:
        service.window(latency_s, 1, seconds=seconds)
        baselines.append(service.gradient.shortest_s)
    assert baselines == [0.125, 0.125, 0.125, 0.375, 0.375, 0.5]


@pytest.mark.parametrize(("limit_min", "baseline_s"), [(991, USUAL_S), (992, 2.0), (1024, 2.0)])
def test_a_queue_becomes_the_baseline_only_near_the_lowest_limit(limit_min, baseline_s):
    service = Service(limit_min=limit_min)
    service.window(2.0, 1, seconds=60)
    assert service.gradient.shortest_s == baseline_s


@pytest.mark.parametrize(
    ("waiting", "lost", "is_overloaded"), [(101, 5, True), (101, 10, True), (101, 4, False), (100, 10, False), (50, 10, False)]
)
def test_overload_begins_after_four_windows_that_lose_half_their_calls(waiting, lost, is_overloaded):
    service = Service(is_always=False)
    applies = [service.window(1.0, waiting, lost=lost) < inf for _ in range(4)]
    assert applies == [False, False, False, is_overloaded]


def observe_growth(detector, latency_factor=1.06, backlog_factor=1.06, windows=range(4)):
    for number in windows:
        detector.observe(1000.0, True, 2 * latency_factor**number, round(1000 * backlog_factor**number), 0.0)
    return detector.is_active


@pytest.mark.parametrize(("latency", "backlog", "is_overloaded"), [(1.06, 1.06, True), (1.04, 1.06, False), (1.06, 1.04, False)])
def test_without_losses_both_latency_and_backlog_must_grow(latency, backlog, is_overloaded):
    assert observe_growth(OverloadDetector(), latency, backlog) == is_overloaded


def test_overload_ends_five_seconds_after_the_last_refusal():
    detector = OverloadDetector()
    observe_growth(detector)
    detector.prolong(1002.0)
    detector.tick(1006.5)
    assert detector.is_active
    detector.tick(1007.0)
    assert not detector.is_active


def test_a_cleared_overload_needs_new_evidence():
    detector = OverloadDetector()
    observe_growth(detector)
    detector.clear()
    assert not observe_growth(detector, windows=range(4, 7))
    assert observe_growth(detector, windows=[7])


@pytest.mark.parametrize("start", [0.0, 1000.0])
@pytest.mark.parametrize(("limit", "waiting"), [(1000, 900), (999, 999)])
def test_a_service_that_is_slow_and_saturated_from_the_start_is_probed_in_its_twentieth_window(start, limit, waiting):
    gradient = GradientLimit(Concurrency(limit_max=limit))
    limits = []
    for number in range(20):
        for _ in range(10):
            gradient.record(4.0, waiting)
        gradient.tick(start + number * WINDOW_S)
        limits.append(gradient.limit)
    assert (limits, gradient.shortest_s) == ([limit] * 19 + [limit / 2], 4.0)


def slow_down_without_a_queue(service, latency_s):
    service.window(latency_s, 1000)
    return service.window(latency_s, 400, seconds=40)


def test_each_slowdown_is_judged_by_itself():
    service = Service()
    reduced = service.window(9.0, 1000)
    recovered = service.window(USUAL_S, 500)
    assert reduced < recovered < 1024
    assert [slow_down_without_a_queue(service, latency_s) for latency_s in (2.0, 8.0)] == [recovered, recovered]


@pytest.mark.parametrize(("seconds", "baseline_s"), [(59, 2.0), (60, 3.0)])
def test_the_baseline_of_a_general_slowdown_holds_for_a_minute(seconds, baseline_s):
    service = Service()
    slow_down_without_a_queue(service, 2.0)
    service.window(3.0, 1, seconds=seconds)
    assert service.gradient.shortest_s == baseline_s


@pytest.mark.parametrize(("last", "is_overloaded"), [((1.05, 2000), False), ((2.0, 1050), False), ((1.051, 1051), True)])
def test_a_queue_must_grow_by_over_five_percent_in_each_of_four_windows(last, is_overloaded):
    detector = OverloadDetector()
    for latency_s, backlog in [(0.25, 1), (0.5, 500), (1.0, 1000), last]:
        assert not detector.is_active
        detector.observe(1000.0, True, latency_s, backlog, 0.0)
    assert detector.is_active == is_overloaded


@pytest.mark.parametrize(("now", "is_active"), [(1013.0, True), (1020.0, False)])
def test_overload_lasts_as_long_as_its_evidence(now, is_active):
    detector = OverloadDetector()
    for second in range(10):
        detector.observe(1000.0 + second, True, 2.0, 500, 1.0)
    detector.tick(now)
    assert detector.is_active == is_active
