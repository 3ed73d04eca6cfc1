"""The sequential test keeps its false alarm rate and detects regressions quickly."""

from math import log
from random import Random

import pytest

from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.rollouts.core.counts import Meter, Window, slow_bucket, totals
from agent.fleet.coordinator.rollouts.core.signals import Evidence

ALPHA = 0.01


def draw(random: Random, count: int, rate: float) -> int:
    """Draw the number of bad requests by sampling the gaps between them, since they are rare."""
    found, at = 0, 0
    while rate and (at := at + 1 + int(log(1.0 - random.random()) / log(1.0 - rate))) <= count:
        found += 1
    return found


def windows_until_worse(random: Random, share: float, old_rate: float, new_rate: float, looks: int = 120, requests: int = 200) -> int:
    """The window at which the evidence sufficed; 0 if never."""
    evidence = Evidence()
    for look in range(1, looks + 1):
        new = max(round(requests * share), 1)
        old = requests - new
        evidence.add_comparison(draw(random, new, new_rate), new, draw(random, old, old_rate), old)
        if evidence.log_value >= log(1 / ALPHA):
            return look
    return 0


@pytest.mark.parametrize(("share", "rate"), [(0.05, 0.02), (0.5, 0.02), (0.5, 0.3), (0.25, 0.002)])
def test_false_alarms_stay_rare_under_repeated_checks(share: float, rate: float) -> None:
    random = Random(7)
    wrong = sum(windows_until_worse(random, share, rate, rate, looks=60) > 0 for _ in range(300))
    assert wrong <= 300 * ALPHA + 3  # the bound is on the expectation


@pytest.mark.parametrize(("share", "old", "new", "most"), [(0.05, 0.01, 0.5, 10), (0.25, 0.01, 0.05, 40), (0.5, 0.0, 0.02, 25)])
def test_worse_version_is_detected(share: float, old: float, new: float, most: int) -> None:
    random = Random(11)
    looks = sorted(windows_until_worse(random, share, old, new) for _ in range(40))
    assert looks[0] > 0 and looks[20] <= most, looks


def test_one_burst_alone_never_suffices() -> None:
    for windows in (2, 8):
        evidence = Evidence(suffices=log(1 / ALPHA), windows_min=windows)
        for _ in range(windows - 1):
            evidence.add_comparison(500, 500, 0, 10_000)
        assert evidence.log_value < log(1 / ALPHA)
        evidence.add_comparison(500, 500, 0, 10_000)
        assert evidence.log_value >= log(1 / ALPHA)


def test_long_good_history_does_not_delay_detection() -> None:
    evidence = Evidence()
    for _ in range(200):
        evidence.add_comparison(10, 1000, 10, 1000)
    for _ in range(6):
        evidence.add_comparison(1000, 1000, 10, 1000)
    assert evidence.log_value >= log(1 / ALPHA)


def test_tolerated_difference_is_not_evidence() -> None:
    strict, lenient = Evidence(1.0), Evidence(2.0)
    for _ in range(50):
        for evidence in (strict, lenient):
            evidence.add_comparison(18, 1000, 10, 1000)
    assert strict.log_value > log(1 / ALPHA) > 0 > lenient.log_value


def test_sole_version_is_compared_with_the_old_baseline() -> None:
    same, worse = Evidence(), Evidence()
    for _ in range(20):
        same.against(2, 200, 0.01)
        worse.against(10, 200, 0.01)
    assert same.log_value < 0 and worse.log_value > log(1 / ALPHA)


def test_no_traffic_gives_no_evidence() -> None:
    evidence = Evidence()
    evidence.add_comparison(0, 0, 5, 100)
    evidence.add_comparison(0, 100, 0, 0)
    assert evidence.log_value == pytest.approx(0.0)


def test_meter_gives_deltas_within_one_process_lifetime() -> None:
    meter = Meter()
    assert meter.take("a", 1, Window(100, 5, 2)) == Window()
    assert meter.take("a", 1, Window(130, 6, 2)) == Window(30, 1, 0)
    assert meter.take("a", 2, Window(10, 0, 0)) == Window()
    assert meter.take("a", 2, Window(5, 0, 0)) == Window()
    meter.keep({})
    assert meter.take("a", 2, Window(50, 0, 0)) == Window()


def test_cache_hits_are_excluded() -> None:
    for own, forwarded in ((0, 10), (4, 6)):
        report = ServiceReport(requests=100, answered=90, own=own, errors=2, latency=(90, 5, 3, 2), in_flight=1)
        found = totals(report, {0: 97, 200: 3}, 2, 1.0)
        assert found == Window(forwarded, 2, 5, responded=forwarded, late=3, started=forwarded + 1)


def test_slow_threshold_follows_usual_upstream_latency() -> None:
    bounds = (0.01, 0.025, 0.05, 0.1)
    assert slow_bucket([0, 100, 0, 0, 0], bounds) == 3  # p95 is 24 ms, and 1.5 times that is 36
    assert slow_bucket([0, 1000, 50, 0, 0], bounds) == 3
    assert slow_bucket([900, 60, 40, 0, 0], bounds, answered=900) == 4  # cache hits do not mask it
    assert slow_bucket([0, 0, 0, 0, 9], bounds) == slow_bucket([0] * 5, bounds) == 5
