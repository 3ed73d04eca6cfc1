"""The load history for forecasts lasts eight days."""

import pytest

from agent.fleet.coordinator.scaling.core.forecast import DAY, KEPT, Series


def test_trimming_keeps_the_last_eight_days():
    long, recent = Series(), Series()
    end = 2 * KEPT + 1
    for minute in range(end):
        long.add(minute, minute)
        if minute >= end - 8 * DAY:
            recent.add(minute, minute)
    assert long.latest(end) == recent.latest(end)
    for back in range(0, 8 * DAY, DAY):
        assert long.mean(back, DAY) == pytest.approx(recent.mean(back, DAY))


@pytest.mark.parametrize(("gap", "kept"), [(8 * DAY, 8 * DAY + 1), (8 * DAY + 1, 1)])
def test_a_longer_gap_restarts_the_history(gap, kept):
    series = Series()
    series.add(0, 100)
    series.add(gap, 5)
    assert len(series) == kept
