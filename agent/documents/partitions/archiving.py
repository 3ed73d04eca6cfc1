"""Moves old erasure records into the archive that `erasure/archive.py` describes. All calls block."""

from typing import Final

from agent.documents import damage
from agent.documents.erasure import archive
from agent.documents.keys import DocumentKey
from agent.documents.partitions.partition import Partition
from agent.documents.partitions.server import Server
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import ERASURES
from agent.documents.replication.core.partitions import place
from agent.documents.stored_names import FlagPrefix

STEP_SUBJECTS: Final = 8
AGE_SHARE: Final = 0.25
"""A record is archived once it has been unchanged for this share of `documents.history`. A later acknowledgement only undoes that."""
PAUSE_SHARE: Final = AGE_SHARE / 4
"""The pause after a step that has found nothing. Such a step reads all younger records, so this limits how often each is read."""


def step(store: PartitionedStore) -> bool:
    """A job of a write batch. Returns whether more may be due."""
    partitions = [partition for partition in store.owned.values() if _may_archive(store, partition)]
    is_copying = FlagPrefix.COPYING_ARCHIVE in store.flags  # an abandoned copy is deleted whole
    if not partitions or store.database.is_read_only or is_copying:
        return False
    cutoff = store.database.now() - store.config.history * AGE_SHARE
    has_archived = False
    for server in store.servers:
        if here := [partition.number for partition in partitions if partition.server is server]:
            select = f"SELECT id FROM @partition_documents WHERE {archive.records_of(here)} AND stored < ? LIMIT ?"
            for (subject,) in dict.fromkeys(server.query(select, cutoff, STEP_SUBJECTS)):
                has_archived |= _archive(store, server, here, subject)
    return has_archived


def _may_archive(store: PartitionedStore, partition: Partition) -> bool:
    """Installing a snapshot and moving to another server both follow the documents' revisions."""
    stays = place(len(store.servers))[partition.number] == partition.server_index
    return partition.number > 0 and ERASURES in partition.clocks and stays and not partition.snapshots


def _archive(store: PartitionedStore, server: Server, partitions: list[int], subject: str) -> bool:
    """Returns False for a damaged record, which stays as it is."""
    try:
        copies, changed_at = archive.copies_of_documents(server.query, partitions, subject)
    except damage.DAMAGE:
        return False
    store.mutations += 1
    for copy in copies:
        store.owned[copy.partition].begin()  # the commit then proves ownership
        store.owned[copy.partition].substitute(DocumentKey(ERASURES, subject), None)
    records = archive.records_of(partitions)
    server.execute(f"DELETE FROM @partition_entries WHERE {records} AND document = ?", subject)
    server.execute(f"DELETE FROM @partition_documents WHERE {records} AND id = ?", subject)
    archive.add(server.query, server.execute, subject, copies, changed_at, partitions)
    return True
