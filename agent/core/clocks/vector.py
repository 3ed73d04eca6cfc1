"""Version vectors (Parker et al. 1983): replica → number of consecutive events seen.

A replica name must include its generation (`web-7#3`), since a restart counts from one again. Vectors are plain dictionaries that are
never mutated; a missing replica counts as zero.
"""

from collections.abc import Mapping

Vector = Mapping[str, int]


def descends(a: Vector, b: Vector) -> bool:
    """Whether `a` has seen all that `b` has (equal ones descend from each other)."""
    for replica, count in b.items():  # noqa: SIM110 (a generator costs twice as much)
        if a.get(replica, 0) < count:
            return False
    return True


def merge(*vectors: Vector) -> dict[str, int]:
    """Return the pointwise maximum."""
    merged: dict[str, int] = {}
    for vector in vectors:
        for replica, count in vector.items():
            if count > merged.get(replica, 0):
                merged[replica] = count
    return merged
