"""Per-slot request rates: counted by agents, reported compactly and merged by the coordinator."""

from collections.abc import Iterable, Mapping
from heapq import nlargest
from math import exp, log
from typing import Any, Final

from agent.core.placement.slots import SLOTS
from agent.core.placement.table import SlotTable
from agent.fleet.control.core.sections import ShardReport

HALF_LIFE_S: Final = 10.0
"""Half-life of rates, as in Databricks' Dicer. A burst of seconds moves nothing; a minute of load does."""
HOT_MAX: Final = 64
"""Number of slots reported individually. The others are summed per slice."""
SLICES_MAX: Final = 512
"""Maximum slices reported. The busiest are kept."""
RATE_MIN: Final = 0.01
"""Slots below this many requests per second are dropped."""
RATE_MAX: Final = 1e12
COUNTED_S: Final = 2 * HALF_LIFE_S / log(2)
"""The plain counting window with the same variance as this half-life: 29 s."""
SIGMAS: Final = 4.0
"""Noise in a member's load stays within the tolerance up to this many standard deviations, exceeded once in 30,000 samples."""


def base_rate(tolerance: float) -> float:
    """Return the request rate to add to each member's measured rate, so that noise does not look like imbalance.

    A Poisson count with mean E varies by √E. Adding C to every member makes that √E / (E + C) of the mean, which is at most 1 / (2 √C) for
    any E, so C follows from the tolerance. At 5% it is 55 requests per second: if members have 5, one with 8 counts as balanced and one
    with 50 does not. At much higher rates the addition is negligible. This is a common estimator for rates from small counts (Clayton and
    Kaldor, Biometrics 43, 1987).
    """
    return (SIGMAS / (2 * max(tolerance, 0.01))) ** 2 / COUNTED_S


class Rates:
    """One owner's requests per second by slot."""

    def __init__(self, now: float) -> None:
        self._at = now
        self.by_slot: dict[int, float] = {}

    def take(self, counts: Mapping[int, int], now: float) -> None:
        """Add the request counts by slot since the last call."""
        elapsed_s = max(now - self._at, 0.001)
        self._at = now
        decay = exp(-0.693 * elapsed_s / HALF_LIFE_S)
        found = {slot: rate * decay for slot, rate in self.by_slot.items() if rate * decay >= RATE_MIN}
        for slot, count in counts.items():
            found[slot] = found.get(slot, 0.0) + count / elapsed_s * (1 - decay)
        self.by_slot = found

    def report(self, table: SlotTable | None) -> dict[str, Any]:
        """Return the report fields: ``hot`` as [slot, rate], and ``slices`` as [start, end, rate of the remaining slots]."""
        hot = dict(nlargest(HOT_MAX, self.by_slot.items(), key=lambda pair: (pair[1], -pair[0])))
        rest: dict[tuple[int, int], float] = {}
        for slot, rate in self.by_slot.items():
            if slot not in hot and table is not None:
                shard = table.of_slot[slot]
                rest[shard.start, shard.end] = rest.get((shard.start, shard.end), 0.0) + rate
        busiest = nlargest(SLICES_MAX, rest.items(), key=lambda pair: (pair[1], pair[0]))
        return {
            "hot": [[slot, _rounded(rate)] for slot, rate in sorted(hot.items())],
            "slices": [[start, end, _rounded(rate)] for (start, end), rate in sorted(busiest)],
        }


def _rounded(rate: float) -> float:
    """Round to two significant digits, so a steady rate produces no report deltas."""
    return float(f"{rate:.2g}")


def gathered(reports: Iterable[ShardReport]) -> dict[int, float]:
    """Sum the owners' reported rates by slot, ignoring impossible rates and ranges."""
    found: dict[int, float] = {}
    for report in reports:
        hot = {slot: rate for slot, rate in report.hot if 0.0 <= rate < RATE_MAX}
        for slot, rate in hot.items():
            found[slot] = found.get(slot, 0.0) + rate
        for start, end, rate in report.slices:
            if end > SLOTS or not 0.0 <= rate < RATE_MAX:
                continue
            others = [slot for slot in range(start, end) if slot not in hot]
            for slot in others:
                found[slot] = found.get(slot, 0.0) + rate / len(others)
    return found
