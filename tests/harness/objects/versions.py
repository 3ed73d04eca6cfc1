"""The partial order and merge of version vectors, as a specification that ranks are tested against."""

from typing import Final

from agent.cache.objects.core.version import Version

BEFORE: Final = "before"
SAME: Final = "same"
AFTER: Final = "after"
CONCURRENT: Final = "concurrent"


def descends(a: Version, b: Version) -> bool:
    """Return whether the history of `a` includes everything in `b`."""
    return all(a.stamp(region) >= stamp for region, stamp in b.stamps)


def compare(a: Version, b: Version) -> str:
    """Return the causal order of `a` relative to `b`: BEFORE, SAME, AFTER or CONCURRENT.

    Equal vectors with different origins (two agents in a region chose the same stamp) are concurrent. Otherwise, writes within a region are
    ordered by their stamps.
    """
    forward, backward = descends(a, b), descends(b, a)
    if forward and backward:
        return SAME if a.origin == b.origin else CONCURRENT
    if forward:
        return AFTER
    return BEFORE if backward else CONCURRENT


def wins(a: Version, b: Version) -> bool:
    """Return whether `a` ranks above `b` and so replaces it. Never true if `b` has seen `a`."""
    return a.rank > b.rank


def join(a: Version, b: Version) -> Version:
    """Merge two versions into the winner's origin and their combined history.

    This is commutative, associative and idempotent for versions produced by writes.
    """
    winner, loser = (a, b) if a.rank >= b.rank else (b, a)
    stamps = dict(loser.stamps)
    for region, stamp in winner.stamps:
        stamps[region] = max(stamp, stamps.get(region, 0))
    return Version(stamps.items(), winner.origin)
