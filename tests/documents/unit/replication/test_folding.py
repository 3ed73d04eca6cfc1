"""A folded cursor stands for exactly one vector."""

import pytest

from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.folding import FOLDED, advance, fold, unfold

FORMER = {f"{number:012x}07": 3 for number in range(100)}
OLDEST = min(FORMER)
OWN, OTHER = "a" * 12, "b" * 12
HEADS = {f"{OWN}07": 5}
CLOCK = CausalClock(FORMER | HEADS, HEADS)
CURSOR = fold(CLOCK.seen, CLOCK, {OWN})


def test_a_replica_that_is_ahead_fills_in_the_former_ids():
    assert CURSOR.keys() == {FOLDED, *HEADS}
    later = CausalClock(CLOCK.seen | {f"{OWN}07": 9, f"{OTHER}07": 1}, {f"{OTHER}07": 1})
    assert unfold(CURSOR, later, {OTHER}) == CLOCK.seen


@pytest.mark.parametrize("difference", [{OLDEST: 2}, {OLDEST: 4}, {f"{OTHER}07": 1}])
def test_a_lost_or_late_change_of_a_former_id_resets_the_watch(difference):
    assert unfold(CURSOR, CausalClock(CLOCK.seen | difference, HEADS), {OWN}) is None


def test_a_cursor_that_differs_from_the_clock_stays_whole():
    behind = CLOCK.seen | {OLDEST: 2}
    assert fold(behind, CLOCK, {OWN}) == unfold(behind, CLOCK, {OWN}) == behind


def test_watchers_of_either_version_keep_it_valid():
    later = CLOCK.seen | {f"{OWN}07": 6}
    assert advance(CURSOR, later).keys() == CURSOR.keys()
    assert unfold(advance(CURSOR, later), CLOCK, {OWN}) == unfold(CURSOR | later, CLOCK, {OWN}) == later
