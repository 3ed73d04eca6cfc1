"""Indexes the documents that were written before an index was declared, changed or removed. All calls block."""

from collections.abc import Iterable
from itertools import batched
from typing import Final

from agent.documents import damage, id_scans
from agent.documents.keys import DocumentKey
from agent.documents.queries import PREFETCH_DOCUMENTS
from agent.documents.replica import Replica
from agent.documents.replication.core.positions import IndexState

STEP_DOCUMENTS: Final = 128


def pending(replicas: Iterable[Replica], only: str = "") -> list[tuple[Replica, str, int]]:
    """Each collection with documents left to index, and the revision that they follow."""
    found = []
    for replica in replicas:
        states = replica.index_states()
        collections = (states.keys() | replica.store.indexes.keys()) & replica.clocks.keys()
        if only:
            collections &= {only}
        for collection in collections:
            state = states.get(collection)
            revision = state.revision if state and state.signature == _signature(replica, collection) else 0
            if revision is not None:  # otherwise no document is left
                found.append((replica, collection, revision))
    return found


def _signature(replica: Replica, collection: str) -> str:
    """Empty if the collection has no index any more."""
    index = replica.store.indexes.get(collection)
    return index.signature if index else ""


def step(replicas: Iterable[Replica], only: str = "") -> bool:
    """Do a bounded amount of work in a write batch. Returns whether there was any."""
    for replica, collection, revision in pending(replicas, only)[:1]:
        replica.begin()
        _index_page(replica, collection, revision)
        return True
    return False


def _index_page(replica: Replica, collection: str, after: int) -> None:
    index = replica.store.indexes.get(collection)
    rows = id_scans.changed(replica, collection, after, STEP_DOCUMENTS)
    for some in batched(rows, PREFETCH_DOCUMENTS, strict=False):
        keys = [DocumentKey(collection, name) for _, name in some]
        covered = [key for key in keys if index and index.covers(key.id)]
        replica.store.prefetch(covered)
        for key in keys:
            try:
                if index is not None:
                    index.repair(replica, key)
                replica.set_terms(key, index.terms(key.id, replica.document(key)) if index and key in covered else [])
            except damage.DAMAGE as error:  # the change that repairs the document indexes it
                damage.report(replica, key, error)
                replica.set_terms(key, [])
    revision = rows[-1][0] if len(rows) == STEP_DOCUMENTS else None
    is_removed = not index and not revision
    replica.set_index_state(collection, None if is_removed else IndexState(_signature(replica, collection), revision))
