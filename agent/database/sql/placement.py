"""Assigns buckets to shards on the consistent-hash ring, and plans moves."""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

from agent.core.placement.model import Member
from agent.core.placement.ring import Ring
from agent.core.placement.slots import SLOTS
from agent.database.sql.shard_map import Move, ShardMap

HOT_FACTOR: Final = 4
"""A bucket is hot at this multiple of the mean load."""
_PARTITIONS_PER_MOVE: Final = 16
"""Bounds the catalog changes inside one pause."""


def assign(owners: Sequence[str], shards: Collection[str]) -> tuple[str, ...]:
    """New owners, after shards were added or removed. Buckets move only from removed shards or to empty ones."""
    shards = set(shards)
    ring = Ring(Member(name) for name in sorted(shards))
    result = list(owners)
    counts = Counter(owners)
    share = len(owners) / len(shards)
    slots = [bucket * SLOTS // len(owners) for bucket in range(len(owners))]

    def give(bucket: int, shard: str) -> None:
        counts[result[bucket]] -= 1
        counts[shard] += 1
        result[bucket] = shard

    empty = sorted(shards - set(owners))
    for bucket, owner in enumerate(owners):
        if owner not in shards:
            give(bucket, ring.first(slots[bucket], lambda shard: counts[shard] < share))
    nearest = [ring.first(slot, lambda shard: True) for slot in slots]
    for shard in empty:
        while counts[shard] < int(share):
            # Take from the fullest shard, and prefer a bucket that the ring would give to this one.
            _, _, bucket = max((counts[owner], nearest[bucket] == shard, bucket) for bucket, owner in enumerate(result))
            give(bucket, shard)
    return tuple(result)


def balance(owners: Sequence[str], shards: Collection[str], loads: Sequence[float], tolerance: float, budget: int) -> tuple[str, ...]:
    """Move up to `budget` buckets off the busiest shards. A bucket that dominates its shard stays, and its neighbours leave."""
    result = list(owners)
    mean = sum(loads) / len(shards)
    for _ in range(budget):
        totals = {shard: _load_of(shard, result, loads) for shard in sorted(shards)}
        busiest = max(totals, key=totals.__getitem__)
        idlest = min(totals, key=totals.__getitem__)
        if totals[busiest] <= mean * (1 + tolerance):
            break
        gap = totals[busiest] - totals[idlest]
        movable = [bucket for bucket, owner in enumerate(result) if owner == busiest]
        gain, bucket = max((min(loads[bucket], gap - loads[bucket]), bucket) for bucket in movable)
        if gain < sum(loads) / len(loads) / 4:
            break  # not worth copying a bucket
        result[bucket] = idlest
    return tuple(result)


def _load_of(shard: str, owners: Sequence[str], loads: Sequence[float]) -> float:
    return sum(load for load, owner in zip(loads, owners, strict=True) if owner == shard)


def hot_buckets(loads: Sequence[float]) -> list[int]:
    threshold = max(HOT_FACTOR * sum(loads) / len(loads), 1.0)
    hot = [bucket for bucket, load in enumerate(loads) if load >= threshold]
    return sorted(hot, key=lambda bucket: -loads[bucket])


def moves_to(shard_map: ShardMap, owners: Sequence[str]) -> tuple[Move, ...]:
    """The batches that lead to these owners."""
    routes: dict[tuple[str, str], list[int]] = {}
    for bucket, (source, target) in enumerate(zip(shard_map.owners, owners, strict=True)):
        if source != target:
            routes.setdefault((source, target), []).append(bucket)
    tables = len(shard_map.schema.sharded_among(shard_map.schema.tables))
    size = max(1, _PARTITIONS_PER_MOVE // max(tables, 2))
    moves = []
    for (source, target), buckets in routes.items():
        for start in range(0, len(buckets), size):
            moves.append(Move(tuple(buckets[start : start + size]), source, target))
    return tuple(moves)
