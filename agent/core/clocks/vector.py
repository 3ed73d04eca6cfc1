"""Version vectors (Parker et al. 1983): replica → number of consecutive events seen.

A replica name must include its generation (`web-7#3`), since a restart counts from one again. Vectors are plain dictionaries that are
never mutated; a missing replica counts as zero.
"""

from collections.abc import Iterable, Mapping
from typing import Final

Vector = Mapping[str, int]

BEFORE: Final = "before"
AFTER: Final = "after"
EQUAL: Final = "equal"
CONCURRENT: Final = "concurrent"


def descends(a: Vector, b: Vector) -> bool:
    """Whether `a` has seen all that `b` has (equal ones descend from each other)."""
    return all(a.get(replica, 0) >= count for replica, count in b.items())


def compare(a: Vector, b: Vector) -> str:
    """Return whether `a` is before, after, equal to or concurrent with `b`."""
    forward, backward = descends(a, b), descends(b, a)
    if forward:
        return EQUAL if backward else AFTER
    return BEFORE if backward else CONCURRENT


def increment(vector: Vector, replica: str) -> dict[str, int]:
    """The vector after one more event at a replica."""
    return {**vector, replica: vector.get(replica, 0) + 1}


def merge(*vectors: Vector) -> dict[str, int]:
    """Return the pointwise maximum."""
    merged: dict[str, int] = {}
    for vector in vectors:
        for replica, count in vector.items():
            if count > merged.get(replica, 0):
                merged[replica] = count
    return merged


def meet(vectors: Iterable[Vector]) -> dict[str, int]:
    """Return the pointwise minimum. Taken over all replicas that can still send, these are the stable events."""
    first, *others = list(vectors) or [{}]
    return {
        replica: least
        for replica, count in sorted(first.items())
        if (least := min([count, *(other.get(replica, 0) for other in others)])) > 0
    }
