"""The circuit breaker through repeated outages."""

from agent.core.breaker import CircuitBreaker
from agent.core.breaker_config import Breaker


def admitted(breaker, now, *, ok):
    count = 0
    for _ in range(100):
        if breaker.allow(now):
            breaker.record(now, ok, 0.01)
            count += 1
    return count


def test_breaker_recovers_after_every_outage():
    breaker = CircuitBreaker(Breaker(window=10.0, requests_min=4, open_for=5.0, probes=2))
    for start in (100.0, 200.0, 300.0):
        assert admitted(breaker, start, ok=False) == 4
        assert admitted(breaker, start + 50, ok=True) == 100
