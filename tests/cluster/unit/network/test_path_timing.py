"""When traffic leaves a link and returns to it, on a simulated clock. tests/cluster/integration/network checks the same over real links."""

from dataclasses import dataclass

import pytest

from agent.cluster.network.core.paths import LinkEstimator, LinkQuality, PathSelector, TcpSample, path_cost

PROBE_S = 0.25
SEGMENTS_PER_PROBE = 100
TRANSFER_BYTES = 16_384
DETOUR = [LinkQuality(rtt_s=0.03, loss=0.0, throughput=1e8)] * 2


@dataclass(frozen=True)
class Link:
    rtt_s: float = 0.03
    loss: float = 0.0
    is_cut: bool = False
    saturated_at: int = 0
    """Bytes per second, if the traffic exceeds the link's capacity."""


class Gateway:
    """Probes its direct link, and chooses between that and a healthy detour."""

    def __init__(self) -> None:
        self.now = 0.0
        self._counters = TcpSample(0, 0, 0, 0)
        self._estimator = LinkEstimator(bandwidth=0)
        self._selector = PathSelector("direct")
        self.seconds_until("direct", Link())

    def seconds_until(self, hop: str, link: Link) -> float:
        began = self.now
        while self._selector.next_hop != hop:
            assert self.now - began < 600, f"the gateway never chose the {hop} path"
            self._probe(link)
        return self.now - began

    def _probe(self, link: Link) -> None:
        self.now += PROBE_S
        if not link.is_cut:
            self._counters = TcpSample(
                retransmits=self._counters.retransmits + round(link.loss * SEGMENTS_PER_PROBE),
                bytes_acked=self._counters.bytes_acked + round(link.saturated_at * PROBE_S),
                unsent=65_536 if link.saturated_at else 0,
                segments=self._counters.segments + SEGMENTS_PER_PROBE,
            )
            self._estimator.observe_rtt(link.rtt_s, self.now)
            self._estimator.observe_tcp(self._counters, self.now)
        costs = {"detour": path_cost(DETOUR, TRANSFER_BYTES)}
        if quality := self._estimator.quality(self.now):
            costs["direct"] = path_cost([quality], TRANSFER_BYTES)
        self._selector.update(costs, self.now)


@pytest.mark.parametrize(
    ("fault", "leaves_after_s", "returns_after_s"),
    [
        pytest.param(Link(is_cut=True), 1.5, 3.0, id="cut"),
        pytest.param(Link(rtt_s=0.2), 5.0, 3.0, id="slow: the fast probes must leave the window first"),
        pytest.param(Link(loss=0.15), 3.0, 8.0, id="lossy: the estimate decays"),
        pytest.param(Link(saturated_at=50_000), 3.0, 63.0, id="narrow: the capacity is remembered for a minute"),
    ],
)
def test_traffic_leaves_a_bad_link_and_returns(fault: Link, leaves_after_s: float, returns_after_s: float) -> None:
    gateway = Gateway()
    assert gateway.seconds_until("detour", fault) == pytest.approx(leaves_after_s, abs=2 * PROBE_S)
    assert gateway.seconds_until("direct", Link()) == pytest.approx(returns_after_s, abs=2 * PROBE_S)


@pytest.mark.parametrize(("silent_s", "is_up"), [(1.5, True), (1.501, False)])
def test_link_is_down_after_one_and_a_half_silent_seconds(silent_s: float, is_up: bool) -> None:
    estimator = LinkEstimator(bandwidth=0)
    estimator.observe_rtt(0.03, now=0.0)
    assert (estimator.quality(silent_s) is not None) == is_up


@pytest.mark.parametrize(("worse_for_s", "hop"), [(2.999, "direct"), (3.0, "detour")])
def test_working_path_is_left_after_three_worse_seconds(worse_for_s: float, hop: str) -> None:
    selector = PathSelector("direct")
    selector.update({"direct": 1.0, "detour": 2.0}, now=0.0)
    selector.update({"direct": 4.0, "detour": 2.0}, now=worse_for_s)
    assert selector.next_hop == hop


@pytest.mark.parametrize(("age_s", "throughput"), [(60.0, 50_000), (60.001, 1_000_000)])
def test_measured_capacity_is_remembered_for_a_minute(age_s: float, throughput: int) -> None:
    estimator = LinkEstimator(bandwidth=1_000_000)
    estimator.observe_tcp(TcpSample(retransmits=0, bytes_acked=0, unsent=65_536, segments=0), now=-1.0)
    estimator.observe_tcp(TcpSample(retransmits=0, bytes_acked=50_000, unsent=65_536, segments=100), now=0.0)
    estimator.observe_rtt(0.03, now=age_s)
    assert estimator.quality(age_s).throughput == throughput
