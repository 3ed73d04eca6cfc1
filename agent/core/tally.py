"""What agents count during a rollout, so that its analysis can compare like with like."""

from typing import Final

from msgspec import Struct

GROUPS: Final = 256
"""Keys are counted in this many ranges of the hash by which a rollout splits them."""
KEYLESS: Final = GROUPS
MISSED: Final = GROUPS + 1
"""Cache misses, with or without a key."""


class Thresholds(Struct, frozen=True):
    """A response is slow after `slow_s`, and its first byte is late after `late_s`. 0 means never. `sticky` is the rollout's key."""

    slow_s: float
    late_s: float
    sticky: str = ""


class Counts(Struct, array_like=True, omit_defaults=True):
    """Requests that reached the upstream. `Window` in the coordinator explains the fields."""

    requests: int = 0
    responded: int = 0
    slow: int = 0
    late: int = 0
    errors: int = 0
    rejected: int = 0
    abandoned: int = 0
    dropped: int = 0


class Tally(Struct):
    """One service's entry in the report section `tallies`, cumulative since the thresholds arrived."""

    thresholds: Thresholds
    groups: dict[int, Counts] = {}

    def of(self, group: int) -> Counts:
        counts = self.groups.get(group)
        if counts is None:
            counts = self.groups[group] = Counts()
        return counts

    def add_first_byte(self, group: int, waited_s: float) -> None:
        counts = self.of(group)
        counts.responded += 1
        counts.late += 0.0 < self.thresholds.late_s < waited_s

    def add_end(self, group: int, took_s: float) -> Counts:
        counts = self.of(group)
        counts.requests += 1
        counts.slow += 0.0 < self.thresholds.slow_s < took_s
        return counts


def owners_of(shard_set: str) -> str:
    """Return the name under which the owners of a shard set find their thresholds."""
    return f"shards/{shard_set}"
