"""What a region learns from its reads of L3."""

import pytest

from agent.cache.objects.core import affinity
from agent.cache.objects.core.demand import RUN_MAX, Demand


def replay(events, demand=None):
    """`r` is a read and `w` another region's write. Returns the misses, the fetches and the demand."""
    demand = demand or Demand()
    has_copy, misses, fetches = False, 0, 0
    for event in events:
        if event == "w":
            demand = demand.after_write()
            has_copy = demand.wants_last_write
            fetches += has_copy
        elif not has_copy:
            demand = demand.after_miss()
            has_copy = True
            misses += 1
    return misses, fetches, demand


def test_a_key_read_after_every_write_misses_once_per_run():
    misses, _, demand = replay("rw" * 1000)
    assert demand.run == RUN_MAX
    assert misses <= 1000 / RUN_MAX + 6


def test_a_key_that_is_no_longer_read_wastes_at_most_one_run():
    _, _, demand = replay("rw" * 1000)
    assert replay("w" * 1000, demand)[1] <= RUN_MAX


def test_a_key_written_far_more_often_than_read_is_never_fetched():
    assert replay(("r" + "w" * 10) * 100)[:2] == (100, 0)


@pytest.mark.parametrize("value", [None, b"", b"1 2", b"1 2 x", b"-1 0 0", b"1 2 " + b"9" * 5000, ValueError()])
def test_a_malformed_demand_counts_as_none(value):
    assert Demand.decode(value) is None


def test_a_demand_survives_encoding():
    assert Demand.decode(Demand(3, 4, 5).encode()) == (3, 4, 5)


@pytest.mark.parametrize(
    ("text", "named", "copied_in_ap"), [("", [], True), ("local", [], False), ("eu", ["eu"], False), ("eu, us", ["eu", "us"], True)]
)
def test_affinity_names_regions_to_warm(text, named, copied_in_ap):
    assert (affinity.named_regions(text), affinity.allows_copy(text, "ap")) == (named, copied_in_ap)
