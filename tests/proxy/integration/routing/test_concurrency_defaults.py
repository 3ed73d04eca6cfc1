"""The adaptive limit with its defaults: requests queueing in a busy agent are no reason to refuse any."""

import pytest

from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.gradient import WINDOW_S, GradientLimit


def windows(limit: GradientLimit, latency_s: float, in_flight: int, number: int, now: float) -> float:
    """Feed this many windows of equal latency and return the end time."""
    for _ in range(number):
        for _ in range(50):
            limit.record(latency_s, in_flight)
        now += WINDOW_S
        limit.tick(now)
    return now


@pytest.mark.slow
def test_a_fast_service_behind_a_busy_core_is_not_shed() -> None:
    limit = GradientLimit(Concurrency())
    now = windows(limit, 0.0002, 10, 2, 0.0)
    windows(limit, 0.02, 256, 40, now)
    assert limit.limit > 256


@pytest.mark.slow
def test_a_service_that_queues_is_shed() -> None:
    limit = GradientLimit(Concurrency())
    now = windows(limit, 0.005, 100, 2, 0.0)
    windows(limit, 0.5, 800, 40, now)
    assert limit.limit < 256
