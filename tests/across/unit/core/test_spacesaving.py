"""The hot-key table: Space-Saving guarantees, decay and long idle periods."""

from collections import Counter
from math import exp, log

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.cache.objects.core.hot_set import COOLS_BELOW, HotSet, merged, spread
from agent.core.spacesaving import SpaceSaving

STILL = 1e9
"""A half life so long that nothing fades."""


def counts(table: SpaceSaving) -> dict[bytes, tuple[float, float]]:
    """Key → (count, error), where nothing fades."""
    unit = STILL / log(2.0)
    return {one.key: (one.rate * unit, one.error * unit) for one in table.top(1_000, 0.0)}


@given(st.lists(st.integers(0, 30), max_size=300), st.integers(1, 12))
def test_counts_overestimate_by_at_most_their_error(stream: list[int], capacity: int) -> None:
    table = SpaceSaving(capacity, STILL, 0.0)
    for each in stream:
        table.add(b"%d" % each, 0.0)
    real = Counter(b"%d" % each for each in stream)
    held = counts(table)
    assert len(held) == min(capacity, len(real)) == len(table)
    assert sum(count for count, _ in held.values()) == pytest.approx(len(stream))
    for key, (count, error) in held.items():
        assert real[key] <= count + 1e-6
        assert count - error <= real[key] + 1e-6
    for key, times in real.items():
        if times > len(stream) / capacity:
            assert key in held


def test_a_steady_rate_is_read_back_and_fades_by_half_each_half_life() -> None:
    table = SpaceSaving(4, 10.0, 0.0)
    for step in range(20_000):
        table.add(b"steady", step / 200.0)
    assert table.rate(b"steady", 100.0) == pytest.approx(200.0, rel=0.01)
    assert table.rate(b"steady", 110.0) == pytest.approx(100.0, rel=0.01)
    assert table.top(1, 110.0, least_rate=101.0) == []


def test_recent_heat_outranks_old_heat() -> None:
    table = SpaceSaving(2, 1.0, 0.0)
    for _ in range(1_000):
        table.add(b"old", 0.0)
    for _ in range(10):
        table.add(b"new", 20.0)
    assert [one.key for one in table.top(2, 20.0)] == [b"new", b"old"]


@pytest.mark.parametrize("silence_s", [30.0, 1_000.0, 1e6, 1e12])
def test_long_idle_periods_are_handled(silence_s: float) -> None:
    table = SpaceSaving(3, 1.0, 0.0)
    for key in (b"a", b"b", b"c"):
        table.add(key, 0.0, 5.0)
    table.add(b"d", silence_s)
    assert table.top(1, silence_s)[0].key == b"d"
    assert table.rate(b"d", silence_s) == pytest.approx(log(2.0) * (1.0 + 5.0 * exp(-min(silence_s * log(2.0), 700.0))))


def test_fleet_rate_sums_agent_rates() -> None:
    found = merged([{b"a": 40.0, b"b": 10.0}, {b"a": 70.0}, {}])
    assert [(one.key, one.rate, one.agents) for one in found] == [(b"a", 110.0, 2), (b"b", 10.0, 1)]


def test_borderline_key_does_not_flap() -> None:
    hot = HotSet(100.0, 2)
    assert hot.update(merged([{b"a": 99.0}])) == ([], [])
    assert hot.update(merged([{b"a": 101.0}])) == ([b"a"], [])
    assert hot.update(merged([{b"a": 100.0 * COOLS_BELOW + 1.0}])) == ([], [])
    assert b"a" in hot
    assert hot.update(merged([{b"a": 300.0, b"b": 200.0, b"c": 250.0}])) == ([b"c"], [])
    assert hot.update([]) == ([], [b"a", b"c"])


def test_copies_are_chosen_by_reader() -> None:
    names = {spread(b"k", 4, agent / 100.0) for agent in range(100)}
    assert len(names) == 4
    assert b"k" in names
    assert spread(b"k", 1, 0.999) == b"k"
    assert spread(b"k", 4, 1.0) in names
