"""Folds a room's stored updates into a snapshot without deleted content."""

from typing import Final

from pycrdt import merge_updates

from agent.core.yjs.replica import Replica
from agent.core.yjs.update import Update

BYTES_MIN: Final = 16_384
LARGE_UPDATES_MAX: Final = 8


def small_bytes_max(sizes: list[int]) -> int:
    """Merges between snapshots must stay within this size, or `is_due` would mistake the result for a snapshot."""
    return max([BYTES_MIN, *sizes]) // 2


def is_due(sizes: list[int]) -> bool:
    """Due once small updates outweigh the last snapshot. Large ones count apart: they may be snapshots that replicas made concurrently."""
    limit = small_bytes_max(sizes)
    small = [size for size in sizes if size <= limit]
    return sum(small) > 2 * limit or len(sizes) - len(small) > LARGE_UPDATES_MAX


def snapshot(updates: list[bytes]) -> bytes:
    """Keeps edits whose dependencies are missing. Raises MalformedError."""
    replica = Replica()
    waiting = [Update(update) for update in updates]
    while True:
        results = [replica.apply(update) for update in waiting]
        waiting = [update for update, result in zip(waiting, results, strict=True) if not result.complete]
        if not waiting:
            return replica.compact()
        if not any(result.change for result in results):
            return merge_updates(replica.compact(), *(update.data for update in waiting))
