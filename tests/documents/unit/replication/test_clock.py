"""Causal clocks."""

import pytest

from agent.documents.replication.core.clock import EMPTY, CausalClock, is_next
from tests.documents.unit.replication.builders import change, clock


@pytest.mark.parametrize(
    ("parents", "heads"),
    [({}, {"a": 2, "b": 1}), ({"a": 1}, {"a": 2, "b": 1}), ({"a": 2}, {"b": 1}), ({"a": 3}, {"b": 1})],
)
def test_change_replaces_only_the_heads_that_it_depends_on(parents, heads):
    assert clock(a=2).advance(change("b", 1, parents)) == CausalClock({"a": 2, "b": 1}, heads)


def test_concurrent_first_changes_are_both_heads():
    assert EMPTY.advance(change("a", 1)).advance(change("b", 1)) == clock(a=1, b=1)


@pytest.mark.parametrize(
    ("one", "other", "joined"),
    [
        (clock(a=1), clock(b=1), clock(a=1, b=1)),
        (clock(a=2), clock(a=2), clock(a=2)),
        (clock(a=1), clock(a=2), clock(a=2)),
        (clock(a=1), CausalClock({"a": 1, "b": 1}, {"b": 1}), CausalClock({"a": 1, "b": 1}, {"b": 1})),
        (clock(a=1), CausalClock({"a": 2, "b": 1}, {"b": 1}), CausalClock({"a": 2, "b": 1}, {"b": 1})),
    ],
)
def test_join_keeps_the_heads_that_neither_side_has_built_on(one, other, joined):
    assert one.join(other) == joined
    assert other.join(one) == joined


def test_next_change_follows_its_origin_without_a_gap():
    assert [sequence for sequence in range(6) if is_next({"a": 2}, change("a", sequence))] == [3]
    assert [sequence for sequence in range(6) if is_next({}, change("a", sequence))] == [1]


def test_next_change_needs_its_parents():
    assert is_next({"b": 2}, change("a", 1, {"b": 2}))
    assert not is_next({"b": 1}, change("a", 1, {"b": 2}))
