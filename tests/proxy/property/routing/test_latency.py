"""The percentile that a hedge waits for, against the exact one."""

from hypothesis import given
from hypothesis import strategies as st

from agent.proxy.routing.cluster import Cluster, LatencyWindow
from agent.proxy.routing.config import Hedge, Service
from agent.proxy.routing.endpoint import OK

SECONDS = st.floats(0.0001, 30.0)


@given(st.lists(SECONDS, min_size=20, max_size=300), st.floats(0.01, 1.0))
def test_percentile_overestimates_by_at_most_10_percent(values: list[float], share: float) -> None:
    window = LatencyWindow()
    for number, value in enumerate(values):
        if number == len(values) // 2:
            window.rotate()
        window.record(value)
    wanted = share * len(values)
    exact = next(value for index, value in enumerate(sorted(values)) if index + 1 >= wanted)
    assert exact * 0.9999 <= window.percentile(share) <= exact * 2 ** (1 / 8) * 1.0001


def test_percentile_needs_enough_recent_samples() -> None:
    window = LatencyWindow()
    for _ in range(19):
        window.record(1.0)
    assert window.percentile(0.5) == 0.0
    window.record(1.0)
    assert window.percentile(0.5) > 0.9
    window.rotate()
    assert window.percentile(0.5) > 0.9
    window.rotate()
    assert window.percentile(0.5) == 0.0


def test_hedge_delay_is_the_percentile_with_a_minimum() -> None:
    cluster = Cluster("web", Service(hedge=Hedge(enabled=True, percentile=0.9)), "", 1)
    assert cluster.hedge_delay(0.0) == 0.0
    for _ in range(40):
        cluster.admit(1.0, 5)
        cluster.done(1.0, 0.001, OK)
    assert cluster.hedge_delay(1.0) == 0.005
    for _ in range(40):
        cluster.admit(1.0, 5)
        cluster.done(1.0, 0.1, OK)
    assert 0.1 <= cluster.hedge_delay(1.0) < 0.11
