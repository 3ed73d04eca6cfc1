"""Estimates the relative speed of model servers, and the time that a prompt takes to prefill."""

from collections.abc import Collection
from heapq import heapify, heappop, heappush
from math import exp, log, sqrt
from statistics import fmean
from typing import Final, NamedTuple

from agent.proxy.routing.predictive.estimator import Mean

SAMPLES_MAX: Final = 200
SCALING_SAMPLES: Final = 8
"""The first samples only scale the prefill model."""
STANDARD_ERRORS: Final = 3.5
DIFFERENCE_MIN: Final = 0.1
"""Servers are in different tiers if their logarithms differ by this, plus `STANDARD_ERRORS`."""
DIFFERENCE_MAX: Final = 1.5


class PrefillModel:
    """Time to the first token on an average server, fitted by gradient descent on the logarithm of its error."""

    def __init__(self) -> None:
        self.base_s = 0.03
        self.byte_s = 2.5e-5
        self.miss = 0.1
        """The share of a conversation's earlier turns that its owner does not have after all."""
        self.samples = 0

    def work_s(self, new: float, assumed: float) -> float:
        """`new` bytes are not in the server's cache, and `assumed` bytes should be."""
        return self.byte_s * (new + self.miss * assumed)

    def learn(self, new: float, assumed: float, observed_s: float) -> None:
        self.samples += 1
        expected_s = self.base_s + self.work_s(new, assumed)
        step = max(-1.0, min(1.0, log(observed_s / expected_s))) * max(0.05, 3.0 / (self.samples + 3))
        base_step = byte_step = step
        if self.samples > SCALING_SAMPLES:
            self.miss = max(0.0, min(1.0, self.miss + 0.5 * step * min(self.byte_s * assumed / expected_s, 1.0)))
            base_step = step * self.base_s / expected_s
            byte_step = step - base_step
        self.base_s = max(1e-4, min(60.0, self.base_s * exp(base_step)))
        self.byte_s = max(1e-7, min(0.1, self.byte_s * exp(byte_step)))


class Signal:
    """One kind of timing, as a mean logarithm per server. `variance` is pooled over the servers."""

    def __init__(self, variance: float) -> None:
        self.means: dict[str, Mean] = {}
        self.variance = Mean(variance, 0.01, 8)

    def add(self, address: str, seconds: float) -> None:
        value = log(max(seconds, 1e-6))
        mean = self.means.setdefault(address, Mean(value, 2 / SAMPLES_MAX))
        if mean.count:
            self.variance.add(min((value - mean.value) ** 2, 4.0) * mean.count / (mean.count + 1))
        mean.add(value)


class _Tier(NamedTuple):
    value: float
    precision: float
    end: int
    """The index after its last server."""

    def distance(self, other: _Tier) -> float:
        """In standard errors."""
        return (abs(self.value - other.value) - DIFFERENCE_MIN) / sqrt(1 / self.precision + 1 / other.precision)


def slowness(signals: Collection[Signal]) -> dict[str, float]:
    """Each server's time per unit of work, relative to the others.

    Servers whose difference could be noise share one value. Agents then agree on which servers are equal, and so on most owners.
    """
    sums: dict[str, float] = {}
    precisions: dict[str, float] = {}
    for signal in signals:
        if len(signal.means) > 1:
            centre = fmean([mean.value for mean in signal.means.values()], [min(mean.count, 8) for mean in signal.means.values()])
            for address, mean in signal.means.items():
                precision = min(mean.count, SAMPLES_MAX) / max(signal.variance.value, 0.01)
                sums[address] = sums.get(address, 0.0) + precision * (mean.value - centre)
                precisions[address] = precisions.get(address, 0.0) + precision
    order = sorted(sums, key=lambda address: sums[address] / precisions[address])
    tiers = _merge([_Tier(sums[address] / precisions[address], precisions[address], index + 1) for index, address in enumerate(order)])
    values = {address: tier.value for start, tier in tiers.items() for address in order[start : tier.end]}
    centre = fmean(values.values() or [0.0])
    return {address: exp(max(-DIFFERENCE_MAX, min(DIFFERENCE_MAX, value - centre))) for address, value in values.items()}


def _merge(singles: list[_Tier]) -> dict[int, _Tier]:
    """Join the closest neighbours until all differ significantly. The keys are the tiers' first indexes."""
    tiers = dict(enumerate(singles))
    starts = {tier.end: start for start, tier in tiers.items()}
    pairs = [(tier.distance(tiers[tier.end]), start, tier, tiers[tier.end]) for start, tier in tiers.items() if tier.end in tiers]
    heapify(pairs)
    while pairs and pairs[0][0] <= STANDARD_ERRORS:
        _, start, left, right = heappop(pairs)
        if tiers.get(start) is left and tiers.get(left.end) is right:
            precision = left.precision + right.precision
            tiers[start] = _Tier((left.value * left.precision + right.value * right.precision) / precision, precision, right.end)
            starts[right.end] = start
            del tiers[left.end]
            for first in (starts.get(start), start):
                if first is not None and (following := tiers.get(tiers[first].end)) is not None:
                    heappush(pairs, (tiers[first].distance(following), first, tiers[first], following))
    return tiers
