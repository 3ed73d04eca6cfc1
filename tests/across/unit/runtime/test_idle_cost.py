"""What keeps an agent cheap to start and to leave idle."""

import ssl

import pytest

from agent.runtime.deferred_roots import deferred_roots
from agent.runtime.ticks import until_tick


def tick_times(start, interval_s, error_s):
    """When a timer is due that always fires `error_s` late."""
    now, times = start, set()
    for _ in range(round(10 / interval_s)):
        due = now + until_tick(now, interval_s)
        times.add(round(due, 3))
        now = due + error_s
    return times


@pytest.mark.parametrize("error_s", [-0.001, 0, 0.03])
def test_timers_that_start_apart_tick_together_and_once_per_interval(error_s):
    fast, slow = tick_times(100.013, 0.1, error_s), tick_times(101.777, 0.5, error_s)
    assert (len(fast), len(slow)) == (100, 20)
    assert {time for time in slow if time <= max(fast)} <= fast


def test_the_systems_cas_load_before_the_first_connection():
    expected = ssl.create_default_context().cert_store_stats()
    with deferred_roots():
        context = ssl.create_default_context()
    assert context.cert_store_stats()["x509"] == 0
    for _ in range(2):
        context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="example.com")
    assert context.cert_store_stats() == ssl.create_default_context().cert_store_stats() == expected
