"""Sets of clocks, such as one client's deletions, as ascending arrays of bounds: start, end, start, end and so on."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final, TypeAlias

Ranges: TypeAlias = "array[int]"
_STRIDE: Final = 256


def empty() -> Ranges:
    return array("I")


def contains(ranges: Ranges, clock: int) -> bool:
    return bisect_right(ranges, clock) % 2 == 1


def add(ranges: Ranges, start: int, end: int) -> bool:
    """Returns whether any of it was new."""
    inside = bisect_right(ranges, start)
    if inside % 2 and ranges[inside] >= end:
        return False
    first, last = bisect_left(ranges, start), bisect_right(ranges, end)
    ranges[first:last] = array("I", [start] * (1 - first % 2) + [end] * (1 - last % 2))
    return True


def extend(ranges: Ranges, others: Ranges) -> Ranges:
    """Add the others, and return those that were not wholly contained. Clients repeat all their deletions at every sync."""
    if not ranges or not others or ranges[-1] < others[0]:
        ranges += others
        return others
    new = empty()
    for offset in range(0, len(others), _STRIDE):
        part = others[offset : offset + _STRIDE]
        index = bisect_left(ranges, part[0])
        if index % 2 or ranges[index : index + len(part)] != part:
            for start, end in pairs(part):
                if add(ranges, start, end):
                    new.extend((start, end))
    return new


def within(ranges: Ranges, start: int, end: int) -> Ranges:
    if start >= end:
        return empty()
    first, last = bisect_right(ranges, start), bisect_left(ranges, end)
    return array("I", [start] * (first % 2)) + ranges[first:last] + array("I", [end] * (last % 2))


def total(ranges: Ranges) -> int:
    return sum(ranges[1::2]) - sum(ranges[::2])


def pairs(ranges: Ranges) -> Iterator[tuple[int, int]]:
    return zip(ranges[::2], ranges[1::2], strict=True)
