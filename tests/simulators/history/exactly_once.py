"""Checks that every acknowledged operation took effect and that none did so twice."""

from collections import Counter
from collections.abc import Hashable, Iterable


def misapplied(applied: Iterable[Hashable], acknowledged: Iterable[Hashable], unknown: Iterable[Hashable]) -> str:
    """Return how `applied`, which has one ID per execution, violates exactly-once, or an empty string."""
    times = Counter(applied)
    surely = set(acknowledged)
    for mark, count in times.items():
        if count > 1:
            return f"{mark!r} took effect {count} times"
    lost = sorted(surely - times.keys(), key=repr)
    if lost:
        return f"{len(lost)} acknowledged and lost: {', '.join(map(repr, lost[:10]))}"
    alien = sorted(times.keys() - surely - set(unknown), key=repr)
    return f"took effect and was never asked: {', '.join(map(repr, alien[:10]))}" if alien else ""
