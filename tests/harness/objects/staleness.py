"""Measures the staleness of reads in a history.

`put(value)` and `delete()` output the write's rank in the system's order for that key. `get` outputs (rank, value), or None for a
miss. Staleness is the time in seconds from the earliest acknowledgement of a higher-ranked write to the start of the read. A miss is
never stale, since a cache may evict.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import Any

from tests.simulators.history.operation import Operation

WRITES = ("put", "delete")


class Violation:
    """`operation` violated a guarantee, `by` is the operation that proves it, and `text` explains how."""

    def __init__(self, operation: Operation, by: Operation | None, text: str) -> None:
        self.operation = operation
        self.by = by
        self.text = text

    def __repr__(self) -> str:
        return self.text


def stale_reads(operations: Iterable[Operation], bound_s: Callable[[Operation], float]) -> list[Violation]:
    """Return the reads that exceed their staleness bound."""
    return [
        Violation(
            read,
            by,
            f"process {read.process} read {read.key!r} {read.args} at {read.start:.4f} as of {_rank(read)}: {behind:.4f} s behind {by}",
        )
        for read, by, behind in _behind(operations)
        if behind > bound_s(read)
    ]


def lags(operations: Iterable[Operation]) -> list[float]:
    """Return the staleness of each stale read, in seconds."""
    return [behind for _, _, behind in _behind(operations)]


def _behind(operations: Iterable[Operation]) -> list[tuple[Operation, Operation, float]]:
    found = []
    for writes, reads in _by_key(operations):
        acknowledged = sorted((write for write in writes if write.known), key=lambda write: write.end)
        ends = [write.end for write in acknowledged]
        highest = list(accumulate((write.output for write in acknowledged), max))
        for read in reads:
            # Prefix maxima are sorted, so the first above the read's rank is the earliest write that outranks it.
            first = bisect_right(highest, _rank(read))
            if first < bisect_right(ends, read.start):
                found.append((read, acknowledged[first], read.start - ends[first]))
    return found


def broken_sessions(operations: Iterable[Operation]) -> list[Violation]:
    """Return violations of read-your-writes and monotonic reads."""
    found = []
    seen: dict[tuple[Any, Any], Operation] = {}
    for one in sorted((one for one in operations if one.known), key=lambda one: one.start):
        before = seen.get((one.process, one.key))
        rank = _rank(one)
        if rank is None:
            continue
        if before is not None and rank < _rank(before):
            if one.name == "get":
                found.append(Violation(one, before, f"process {one.process} read {one.key!r} as of {rank} after {before}"))
            continue
        seen[one.process, one.key] = one
    return found


def invented_reads(operations: Iterable[Operation]) -> list[Violation]:
    """Return reads of values that were never written, or whose write had not started."""
    found = []
    for writes, reads in _by_key(operations):
        began: dict[Any, float] = {}
        for write in writes:
            if write.name == "put":
                began[write.args[0]] = min(write.start, began.get(write.args[0], write.start))
        for read in reads:
            if read.end < began.get(read.output[1], float("inf")):
                found.append(
                    Violation(read, None, f"process {read.process} read {read.output[1]!r} of {read.key!r}, which nobody had written")
                )
    return found


def unordered_writes(operations: Iterable[Operation]) -> list[Violation]:
    """Writes that began after another was acknowledged, and yet rank below it."""
    found = []
    for writes, _ in _by_key(operations):
        acknowledged = sorted((write for write in writes if write.known), key=lambda write: write.end)
        ends = [write.end for write in acknowledged]
        best = list(accumulate(acknowledged, _higher))
        for write in acknowledged:
            before = bisect_right(ends, write.start) - 1
            if before >= 0 and best[before] is not write and best[before].output >= write.output:
                found.append(Violation(write, best[before], f"{write} of {write.key!r} ranks {write.output}, below {best[before].output}"))
    return found


def _by_key(operations: Iterable[Operation]) -> list[tuple[list[Operation], list[Operation]]]:
    """By key: all writes, and the reads that returned a value."""
    keys: dict[Any, tuple[list[Operation], list[Operation]]] = {}
    for one in operations:
        writes, reads = keys.setdefault(one.key, ([], []))
        if one.name in WRITES:
            writes.append(one)
        elif one.known and one.output is not None:
            reads.append(one)
    return list(keys.values())


def _higher(a: Operation, b: Operation) -> Operation:
    return a if a.output >= b.output else b


def _rank(one: Operation) -> Any:
    return one.output[0] if one.name == "get" and one.output is not None else one.output
