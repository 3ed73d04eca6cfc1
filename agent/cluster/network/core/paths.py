"""Estimates link quality, and chooses between paths with hysteresis."""

from collections import deque
from collections.abc import Mapping, Sequence
from math import inf
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct

DOWN_AFTER_S: Final = 1.5
RTT_SAMPLES: Final = 8
LOSS_DECAY: Final = 0.97
LOSS_PENALTY_S: Final = 1.0
"""Each percent of loss costs 10 ms: a lost segment delays every connection on the link."""
THROUGHPUT_TTL_S: Final = 60.0
ASSUMED_THROUGHPUT: Final = 125e6
RELAY_PENALTY_S: Final = 0.005
SWITCH_RATIO: Final = 0.8
SWITCH_AFTER_S: Final = 3.0
CLEAN_SEGMENTS: Final = 200_000
"""A link counts as lossy until this many segments in a row have arrived."""


class LinkQuality(Struct, frozen=True):
    rtt_s: Annotated[float, Meta(ge=0)]
    loss: Annotated[float, Meta(ge=0, le=1)]
    throughput: Annotated[float, Meta(ge=1)]
    """Bytes per second."""


class TcpSample(NamedTuple):
    """A connection's cumulative counters, and the bytes now waiting for the network."""

    retransmits: int
    bytes_acked: int
    unsent: int
    segments: int


class LinkEstimator:
    def __init__(self, bandwidth: int) -> None:
        self.ceiling = bandwidth or ASSUMED_THROUGHPUT
        self._rtts: deque[float] = deque(maxlen=RTT_SAMPLES)
        self._previous: TcpSample | None = None
        self._replied_at = self._sampled_at = self._saturated_at = -inf
        self._lost = self._sent = self._throughput = 0.0

    def observe_rtt(self, rtt_s: float, now: float) -> None:
        self._rtts.append(rtt_s)
        self._replied_at = now

    def observe_tcp(self, sample: TcpSample | None, now: float) -> None:
        previous, elapsed = self._previous, now - self._sampled_at
        self._previous, self._sampled_at = sample, now
        if sample is None or previous is None or sample.segments < previous.segments or elapsed <= 0:
            return
        self._lost = self._lost * LOSS_DECAY + max(0, sample.retransmits - previous.retransmits)
        self._sent = self._sent * LOSS_DECAY + sample.segments - previous.segments
        # Only a saturated link reveals its capacity. A few probes waiting behind a lost segment do not saturate it.
        if min(sample.unsent, previous.unsent) >= 4096 and sample.bytes_acked > previous.bytes_acked:
            rate = (sample.bytes_acked - previous.bytes_acked) / elapsed
            self._throughput = rate if now - self._saturated_at > THROUGHPUT_TTL_S else 0.75 * self._throughput + 0.25 * rate
            self._saturated_at = now

    def quality(self, now: float) -> LinkQuality | None:
        """None while the link is down."""
        if now - self._replied_at > DOWN_AFTER_S:
            return None
        measured = self._throughput if now - self._saturated_at <= THROUGHPUT_TTL_S else inf
        return LinkQuality(min(self._rtts), min(1.0, self._lost / max(1.0, self._sent)), max(1.0, min(measured, self.ceiling)))


def path_cost(links: Sequence[LinkQuality], transfer_size: int) -> float:
    """The estimated seconds for a transfer across consecutive links."""
    delay = sum(link.rtt_s + link.loss * LOSS_PENALTY_S for link in links)
    return delay + transfer_size / min(link.throughput for link in links) + RELAY_PENALTY_S * (len(links) - 1)


class PathSelector:
    """Leaves a dead path at once, and a working one only after it has been clearly worse for a while."""

    def __init__(self, destination: str) -> None:
        self.next_hop: str | None = None
        self._destination = destination
        self._adequate_at = 0.0

    def update(self, costs: Mapping[str, float], now: float) -> None:
        """`costs` holds the working paths by next hop."""
        best = min(costs, key=costs.__getitem__, default=None)
        if best is not None and self.next_hop is not None and self.next_hop in costs:
            # The direct path needs no margin, so that traffic leaves the relay after an outage.
            if costs[best] >= costs[self.next_hop] * (1.0 if best == self._destination else SWITCH_RATIO):
                self._adequate_at = now
            if now - self._adequate_at < SWITCH_AFTER_S:
                return
        self.next_hop, self._adequate_at = best, now


class LossWatch:
    """Decides whether a link loses packets, and so needs a congestion control that does not take each loss for congestion."""

    def __init__(self) -> None:
        self.is_lossy = False
        self._previous = TcpSample(0, 0, 0, 0)
        self._clean_segments = 0

    def observe(self, sample: TcpSample) -> None:
        previous, self._previous = self._previous, sample
        if sample.segments < previous.segments:  # a new connection
            return
        if sample.retransmits > previous.retransmits:
            self.is_lossy = True
            self._clean_segments = 0
        else:
            self._clean_segments += sample.segments - previous.segments
            self.is_lossy = self.is_lossy and self._clean_segments < CLEAN_SEGMENTS
