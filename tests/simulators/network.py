"""A simulated network with zone and region latency, loss, duplication, reordering, unbounded delays and partitions."""

from math import exp
from random import Random

from msgspec import Struct

from tests.simulators.delays import straggler_delay_s

SAMPLES = 4096
RETRANSMIT_S = 0.2
"""Delay that a lost segment adds to a stream: Linux's minimum retransmission timeout."""
HEADERS_BYTES = 28
"""IPv4 and UDP, counted with each datagram."""


class NetworkConfig(Struct, frozen=True):
    """One-way latencies are lognormal about these medians."""

    same_zone_s: float = 0.0003
    same_region_s: float = 0.001
    across_s: float = 0.04
    spread: float = 0.35
    """Sigma of the logarithm: 0.35 puts the 99th percentile at 2.3 times the median."""
    loss: float = 0.0
    duplication: float = 0.0
    reordering: float = 0.0
    """Fraction of packets delayed by up to `reordering_s`, so that later ones overtake them."""
    reordering_s: float = 0.05
    stragglers: float = 0.0
    """Fraction of packets and stream transfers delayed by at least `reordering_s`, with no upper bound."""


def spread_factors(spread: float, random: Random) -> list[float]:
    """Sample latency multipliers. Many short runs can share one sample."""
    return [exp(spread * random.gauss(0.0, 1.0)) for _ in range(SAMPLES)]


class Network:
    """Hosts are numbers. `zones[i]`: (region, zone) of host i."""

    def __init__(self, config: NetworkConfig, zones: list[tuple[int, int]], random: Random, factors: list[float] | None = None) -> None:
        self.config = config
        self.loss = config.loss
        self.stragglers = config.stragglers
        self._zones = zones
        self._random = random
        self._factors = spread_factors(config.spread, random) if factors is None else factors
        self._groups = [0] * len(zones)
        self._cut_groups: set[tuple[int, int]] = set()
        self._cut_pairs: set[tuple[int, int]] = set()
        self._plain = not (config.duplication or config.reordering)

    def latency_s(self, source: int, target: int) -> float:
        here, there = self._zones[source], self._zones[target]
        config = self.config
        median_s = config.same_zone_s if here == there else config.same_region_s if here[0] == there[0] else config.across_s
        return median_s * self._factors[int(self._random.random() * SAMPLES)]

    def delays(self, source: int, target: int) -> tuple[float, ...]:
        """Return the delay of each delivered copy of a datagram: none if it is lost, two if duplicated."""
        if (self._cut_groups or self._cut_pairs) and not self.reaches(source, target):
            return ()
        random = self._random.random
        if self.loss and random() < self.loss:
            return ()
        delay_s = self.latency_s(source, target)
        if self._plain and not self.stragglers:
            return (delay_s,)
        config = self.config
        if config.reordering and random() < config.reordering:
            delay_s += random() * config.reordering_s
        delay_s += self.straggler_delay_s()
        if config.duplication and random() < config.duplication:
            return (delay_s, delay_s + random() * config.reordering_s)
        return (delay_s,)

    def stream_delay_s(self, source: int, target: int, trips: int) -> float | None:
        """Return the time for `trips` one-way trips on a stream, including retransmissions, or None across a partition."""
        if not (self.reaches(source, target) and self.reaches(target, source)):
            return None
        delay_s = 0.0
        for _ in range(trips):
            delay_s += self.latency_s(source, target)
            while self.loss and self._random.random() < self.loss:
                delay_s += RETRANSMIT_S
        return delay_s + self.straggler_delay_s()

    def straggler_delay_s(self) -> float:
        return straggler_delay_s(self._random, self.stragglers, self.config.reordering_s)

    # -- partitions

    def reaches(self, source: int, target: int) -> bool:
        groups = self._groups
        return (groups[source], groups[target]) not in self._cut_groups and (source, target) not in self._cut_pairs

    def partition(self, sides: list[list[int]], *, one_way: bool = False) -> None:
        """Separate the sides. With `one_way`, a later side's packets still reach earlier sides."""
        for number, side in enumerate(sides):
            for host in side:
                self._groups[host] = number
        for i in range(len(sides)):
            for j in range(i + 1, len(sides)):
                self._cut_groups.add((i, j))
                if not one_way:
                    self._cut_groups.add((j, i))

    def cut(self, source: int, target: int) -> None:
        """Block one direction between two hosts."""
        self._cut_pairs.add((source, target))

    def heal(self) -> None:
        self._cut_groups.clear()
        self._cut_pairs.clear()
        self._groups = [0] * len(self._groups)
