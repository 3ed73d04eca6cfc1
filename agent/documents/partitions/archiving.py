"""Moves old erasure records into the archive that `erasure/archive.py` describes. All calls block."""

from typing import Final

from msgspec import Raw

from agent.core.replication.partitions import place
from agent.core.stored_names import FlagPrefix
from agent.documents import damage
from agent.documents.erasure import archive
from agent.documents.keys import DocumentKey
from agent.documents.partitions.partition import Partition
from agent.documents.partitions.server import Server
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import ERASURES, decode_entry, decode_version
from agent.documents.storage.formats import ARCHIVE_RELEASE

STEP_SUBJECTS: Final = 8
AGE_SHARE: Final = 0.25
"""A record is archived once it has been unchanged for this share of `documents.history`. A later acknowledgement only undoes that."""
PAUSE_SHARE: Final = AGE_SHARE / 4
"""The pause after a step that has found nothing. Such a step reads all younger records, so this limits how often each is read."""


def step(store: PartitionedStore) -> bool:
    """A job of a write batch, while every owner can read the archive. Returns whether more may be due."""
    partitions = [partition for partition in store.owned.values() if _may_archive(store, partition)]
    if not partitions or store.database.is_read_only or not _is_enabled(store):
        return False
    cutoff = store.database.now() - store.config.history * AGE_SHARE
    has_archived = False
    for server in store.servers:
        if here := [partition for partition in partitions if partition.server is server]:
            select = f"SELECT id FROM @partition_documents WHERE {_records_of(here)} AND stored < ? LIMIT ?"
            for (subject,) in dict.fromkeys(server.query(select, cutoff, STEP_SUBJECTS)):
                has_archived |= _archive(store, server, here, subject)
    return has_archived


def _may_archive(store: PartitionedStore, partition: Partition) -> bool:
    """Installing a snapshot and moving to another server both follow the documents' revisions."""
    stays = place(len(store.servers))[partition.number] == partition.server_index
    return partition.number > 0 and ERASURES in partition.clocks and stays and not partition.snapshots


def _is_enabled(store: PartitionedStore) -> bool:
    flag = FlagPrefix.ARCHIVES_ERASURES
    return flag in store.flags or bool(store.query("SELECT 1 FROM @flags WHERE name = ?", flag))


def _records_of(partitions: list[Partition]) -> str:
    numbers = ", ".join(str(partition.number) for partition in partitions)
    return f"part IN ({numbers}) AND collection = '{ERASURES}'"


def _archive(store: PartitionedStore, server: Server, partitions: list[Partition], subject: str) -> bool:
    """Returns False for a damaged record, which stays as it is."""
    documents = f"FROM @partition_documents WHERE {_records_of(partitions)} AND id = ?"
    entries = f"FROM @partition_entries WHERE {_records_of(partitions)} AND document = ?"
    rows = server.query(f"SELECT part, revision, version, stored {documents} ORDER BY part", subject)
    try:
        copies = {part: archive.Copy(part, revision, decode_version(version), []) for part, revision, version, _ in rows}
        for part, data in server.query(f"SELECT part, data {entries}", subject):
            decode_entry(data)
            copies[part].entries.append(Raw(data))
    except (*damage.DAMAGE, KeyError):
        return False
    if store.oldest_release < ARCHIVE_RELEASE:
        store.refuse_older_releases(ARCHIVE_RELEASE)
    store.mutations += 1
    for number in copies:
        store.owned[number].begin()  # the commit then proves ownership
        store.owned[number].substitute(DocumentKey(ERASURES, subject), None)
    server.execute(f"DELETE {entries}", subject)
    server.execute(f"DELETE {documents}", subject)
    changed_at = max(stored for *_, stored in rows)
    archive.add(server.query, server.execute, subject, list(copies.values()), changed_at)
    return True
