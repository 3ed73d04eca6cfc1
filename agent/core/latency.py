"""Latency histograms whose quantiles are within 4% of the true value.

The buckets grow geometrically, as in DDSketch (Masson et al., VLDB 2019), so histograms of different agents and times can be added and
subtracted. Agents report them by bucket number: changing the constants changes the protocol.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import Final

GROWTH: Final = 1.08
LOWEST_S: Final = 0.00001
BOUNDS_S: Final = tuple(LOWEST_S * GROWTH**bucket for bucket in range(256))
"""Upper bounds, up to 55 minutes. A last bucket takes all that is slower."""
BUCKETS: Final = len(BOUNDS_S) + 1

Latencies = Mapping[int, int]
"""Request counts by bucket."""


def pack(latencies: Latencies) -> tuple[int, ...]:
    """Return the number of the first bucket in use, followed by the counts from there to the last."""
    used = [bucket for bucket, count in latencies.items() if count]
    return (min(used), *(latencies.get(bucket, 0) for bucket in range(min(used), max(used) + 1))) if used else ()


def unpack(packed: Sequence[int]) -> dict[int, int]:
    """Undo `pack`, ignoring buckets that do not exist."""
    return {bucket: count for bucket, count in enumerate(packed[1:], packed[0]) if count and 0 <= bucket < BUCKETS} if packed else {}


def bucket_of(latency_s: float) -> int:
    return bisect_left(BOUNDS_S, latency_s)


def value_s(bucket: int) -> float:
    """Return the latency that stands for a bucket: the one with the same relative distance from both of its bounds."""
    return LOWEST_S * GROWTH**bucket * 2 / (1 + GROWTH)


def quantile_s(latencies: Latencies, share: float) -> float | None:
    """Return None without samples."""
    remaining = share * sum(latencies.values())
    for bucket, count in sorted(latencies.items()):
        remaining -= count
        if count and remaining <= 0:
            return value_s(bucket)
    return None


def count_above(latencies: Latencies, threshold_s: float) -> int:
    """Count the samples in buckets that lie wholly above the threshold."""
    last_fast = bucket_of(threshold_s)
    return sum(count for bucket, count in latencies.items() if bucket > last_fast)
