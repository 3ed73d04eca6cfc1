"""Per-slot request rates: counted by agents, reported compactly and merged by the coordinator."""

from collections.abc import Iterable, Mapping
from heapq import nlargest
from math import exp, log
from typing import Any, Final

from agent.core.placement.slots import SLOTS
from agent.core.placement.table import SlotTable

HALF_LIFE_S: Final = 10.0
"""Of a rate (Databricks' Dicer takes the same): a burst of seconds moves nothing, a minute of load does."""
HOT_MAX: Final = 64
"""Slots that are told by themselves; the others of a slice share what is left."""
SLICES_MAX: Final = 512
"""Slices that are told; those with the most requests where there are more."""
RATE_MIN: Final = 0.01
"""A slot with fewer requests a second is forgotten."""
RATE_MAX: Final = 1e12
COUNTED_S: Final = 2 * HALF_LIFE_S / log(2)
"""A rate with this half-life is as sure as one that was counted for so long: 29 s."""
SIGMAS: Final = 4.0
"""What chance alone does to a member's load stays below the tolerance up to so many standard deviations: once in 30,000 looks at it."""


def base_rate(tolerance: float) -> float:
    """Requests a second that each member is taken to have beside those that were counted, so that chance looks like no imbalance.

    Who is asked E times on average is asked E ± √E times (Poisson). With C requests added to everyone that is √E / (E + C) of the mean, and
    at most 1 / (2 √C), whatever E is; C follows from the tolerance. At 5 % it is 55 requests a second: where each member has 5, one with 8
    is as good as even, and one with 50 is not. Far above it, only what was counted matters. (Many rates are estimated from small counts
    like this: Clayton and Kaldor, Biometrics 43, 1987.)"""
    return (SIGMAS / (2 * max(tolerance, 0.01))) ** 2 / COUNTED_S


class Rates:
    """Requests a second by slot, at one owner."""

    def __init__(self, now: float) -> None:
        self._at = now
        self.by_slot: dict[int, float] = {}

    def take(self, counts: Mapping[int, int], now: float) -> None:
        """counts: requests by slot since the last call."""
        passed_s = max(now - self._at, 0.001)
        self._at = now
        kept = exp(-0.693 * passed_s / HALF_LIFE_S)
        found = {slot: rate * kept for slot, rate in self.by_slot.items() if rate * kept >= RATE_MIN}
        for slot, count in counts.items():
            found[slot] = found.get(slot, 0.0) + count / passed_s * (1 - kept)
        self.by_slot = found

    def told(self, table: SlotTable | None) -> dict[str, Any]:
        """``hot``: slot, rate; ``slices``: start, end and the rate of their other slots."""
        hot = dict(nlargest(HOT_MAX, self.by_slot.items(), key=lambda pair: (pair[1], -pair[0])))
        rest: dict[tuple[int, int], float] = {}
        for slot, rate in self.by_slot.items():
            if slot not in hot and table is not None:
                shard = table.of_slot[slot]
                rest[shard.start, shard.end] = rest.get((shard.start, shard.end), 0.0) + rate
        most = nlargest(SLICES_MAX, rest.items(), key=lambda pair: (pair[1], pair[0]))
        return {
            "hot": [[slot, _rounded(rate)] for slot, rate in sorted(hot.items())],
            "slices": [[start, end, _rounded(rate)] for (start, end), rate in sorted(most)],
        }


def _rounded(rate: float) -> float:
    """To two digits, so that a steady rate is told once."""
    return float(f"{rate:.2g}")


def gathered(reports: Iterable[Mapping[str, Any]]) -> dict[int, float]:
    """Rates by slot over all owners, from what each has told. Whatever is no such thing is left out."""
    found: dict[int, float] = {}
    for report in reports:
        hot: dict[int, float] = dict(_rows(report.get("hot"), 2))
        for slot, rate in hot.items():
            found[slot] = found.get(slot, 0.0) + rate
        for start, end, rate in _rows(report.get("slices"), 3):
            others = [slot for slot in range(start, end) if slot not in hot]
            for slot in others:
                found[slot] = found.get(slot, 0.0) + rate / len(others)
    return found


def _rows(value: Any, length: int) -> Iterable[Any]:
    """Rows of slots and a rate at the end."""
    for row in value if isinstance(value, list) else ():
        if not isinstance(row, list) or len(row) != length or not isinstance(row[-1], int | float) or not 0.0 <= row[-1] < RATE_MAX:
            continue
        if all(type(slot) is int for slot in row[:-1]) and 0 <= row[0] < SLOTS and row[-2] <= SLOTS:
            yield tuple(row)
