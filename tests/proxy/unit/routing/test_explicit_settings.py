"""Settings that a user has written do what they did in release 0.4.0."""

import msgspec
import pytest

from agent.core.breaker import CircuitBreaker
from agent.core.breaker_config import Breaker
from agent.core.layered import mark_explicit, merge
from agent.proxy.routing.admission import ADMITTED, CONFIGURED_LIMIT
from agent.proxy.routing.concurrency import ConcurrencyLimit
from agent.proxy.routing.config import Service


def service(**document):
    converted = msgspec.convert(document, Service)
    mark_explicit(converted, document)
    return converted


def run_windows(limit, windows, start=0):
    """Each window of 0.5 s is a pair of latency and backlog."""
    for number, (latency_s, waiting) in enumerate(windows, start):
        for _ in range(10):
            limit.answered(number / 2, latency_s, waiting, b"/")
        limit.tick(number / 2)


@pytest.mark.parametrize(
    ("concurrency", "sheds"),
    [({}, False), ({"enforce": "overload"}, True), ({"enforce": "overload", "limit_min": 10}, True), ({"tolerance": 3}, True)],
)
def test_a_configured_limit_sheds_a_growing_queue_until_it_has_gone(concurrency, sheds):
    limit = ConcurrencyLimit(service(concurrency=concurrency).concurrency)
    run_windows(limit, [(0.1, 5)] * 4)
    assert not limit.enforced
    run_windows(limit, [(1.2**step, int(200 * 1.2**step)) for step in range(6)], start=4)
    assert limit.admit(5.0, 2_000, 5, b"/") == (CONFIGURED_LIMIT if sheds else ADMITTED)
    run_windows(limit, [(0.1, 5)] * 12, start=10)
    assert not limit.enforced


@pytest.mark.parametrize(("document", "refuses"), [({}, False), ({"breaker": {}}, True)])
def test_an_empty_breaker_block_refuses_while_connections_hang(document, refuses):
    config = service(**document).breaker
    for inherited in (config, merge(Breaker(), config)):
        breaker = CircuitBreaker(inherited)
        for _ in range(config.requests_min):
            breaker.record_failure(1.0, unreachable=True, latency_s=2.0)
        assert breaker.admits(1.0) != refuses
