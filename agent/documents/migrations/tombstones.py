"""Finds the tombstones of the ephemeral documents that 0.4 has deleted. All calls block.

Their subjects sort among the markers of spread documents. Rewriting them once would not do, because snapshots carry them between replicas.
"""

from agent.documents.crdt import expiry
from agent.documents.keys import DocumentKey
from agent.documents.partitions.store import PartitionedStore
from agent.documents.stored_names import FORMER_EPHEMERAL_PREFIX


class FormerTombstones:
    """Each search resumes, so that it passes a marker only once."""

    def __init__(self, store: PartitionedStore) -> None:
        self._store = store
        self._swept_until: dict[int, float] = {}
        """By partition, the time up to which none is left."""

    def due(self, cutoff: float) -> list[DocumentKey]:
        store = self._store
        start = min((self._swept_until.get(partition, 0.0) for partition in store.owned), default=0.0)
        first = expiry.ephemeral_mark(start, FORMER_EPHEMERAL_PREFIX)
        last = expiry.ephemeral_mark(cutoff, FORMER_EPHEMERAL_PREFIX)
        due = store.find_by_subject(first, last, skips_spread=True)
        if not due:
            self._swept_until = dict.fromkeys(store.owned, cutoff)
        return due
