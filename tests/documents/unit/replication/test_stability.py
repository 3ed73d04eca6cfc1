"""A time becomes stable after two rounds of reports."""

import pytest

from agent.documents.replication.core.stability import Stability
from tests.documents.unit.replication.builders import known

BEAT = (1, 0.0)


def stable_after_two_rounds(others):
    stability = Stability()
    stability.advance(others, 0.0, 100.0)
    stability.advance(others, 100.0, 101.0)
    return stability.stable_before


def test_lone_replica_needs_no_reports():
    assert stable_after_two_rounds([]) == 100.0


@pytest.mark.parametrize("echoed", [["b"], ["b", "me"]])
def test_replica_that_is_furthest_behind_sets_the_time(echoed):
    first = known("a", synced_at=90.0, behind_s=20.0, echoes=dict.fromkeys(echoed, BEAT))
    second = known("b", synced_at=80.0, behind_s=2.0, echoes={"a": BEAT, "me": BEAT})
    assert stable_after_two_rounds([first, second]) == 70.0


def test_nothing_is_stable_while_a_replica_reports_no_lag():
    assert stable_after_two_rounds([known("a", synced_at=90.0)]) == 0.0


@pytest.mark.parametrize("echoes", [{}, {"me": BEAT}])
def test_nothing_is_stable_while_a_replica_does_not_know_another(echoes):
    first = known("a", synced_at=90.0, behind_s=1.0, echoes=echoes)
    second = known("b", synced_at=90.0, behind_s=1.0, echoes={"a": BEAT})
    assert stable_after_two_rounds([first, second]) == 0.0


def test_first_round_counts_once_everything_written_before_it_has_arrived():
    stability = Stability()
    stability.advance([known("a", synced_at=90.0, behind_s=1.0)], 90.0, 100.0)
    later = [known("a", synced_at=99.0, behind_s=1.0)]
    stability.advance(later, 99.0, 101.0)
    assert stability.stable_before == 0.0
    stability.advance(later, 100.5, 102.0)
    assert stability.stable_before == 89.0
    stability.advance([], 102.0, 103.0)
    assert stability.stable_before == 98.0


def test_stable_time_never_goes_back():
    stability = Stability()
    stability.advance([], 100.0, 100.0)
    for now in (101.0, 102.0):
        stability.advance([known("new")], now, now)
        assert stability.stable_before == 100.0
