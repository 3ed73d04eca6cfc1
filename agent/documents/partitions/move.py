"""Moves a partition to another database server while its owner keeps serving it.

The target has a placeholder position with a negative number, which every step replaces. That fences a former owner's unfinished move. The
partition has moved once the source commits a position that names the target.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.msgpack import encode

from agent.documents.crdt.document import Document
from agent.documents.erasure import archive
from agent.documents.keys import DocumentKey
from agent.documents.partitions.partition import Partition
from agent.documents.partitions.server import Server
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import ERASURES, decode_entry
from agent.documents.replication.core.partitions import place
from agent.documents.replication.core.positions import Position
from agent.documents.storage.batches import Term
from agent.documents.storage.database import FencedError
from agent.documents.stored_names import DocumentPrefix

STEP_ROWS: Final = 200
STEP_BYTES: Final = 4 * 1024 * 1024
DELETE_ROWS: Final = 5000
TABLES: Final = ("entries", "changes", "snapshot_chunks", "terms", "documents")


class Mover:
    """Moves this agent's partitions to their database servers, one at a time. Call `step` between batches, with no uncommitted changes."""

    def __init__(self, store: PartitionedStore) -> None:
        self._store = store
        self._moving: tuple[Partition, Iterator[None]] | None = None
        self._cleaned: set[tuple[int, int]] = set()

    def step(self, servers: int) -> bool:
        """Do a bounded amount of work. `servers` is how many every agent can use. Returns whether more remains."""
        store = self._store
        if self._moving is None or store.owned.get(self._moving[0].number) is not self._moving[0]:
            self._moving = self._next(servers)
        if self._moving is not None and next(self._moving[1], False) is False:
            self._moving = None
            return True
        return self._moving is not None

    def _next(self, servers: int) -> tuple[Partition, Iterator[None]] | None:
        store = self._store
        for number, partition in store.owned.items():
            target = place(servers)[number]
            if target > partition.server_index and not partition.snapshots and _is_indexed(partition):
                return partition, self._move(partition, target)
            if partition.server_index and (number, partition.server_index) not in self._cleaned:
                return partition, self._clean(partition)
        return None

    def _clean(self, partition: Partition) -> Iterator[None]:
        """Partitions move only to later servers, so no agent can need these rows again."""
        for server in self._store.servers[: partition.server_index]:
            while _delete_some(partition, server):
                yield
        self._cleaned.add((partition.number, partition.server_index))

    def _move(self, partition: Partition, index: int) -> Iterator[None]:
        store = self._store
        target = self._store.servers[index]
        while True:
            self._claim(partition, target)
            partition.begin()
            store.commit()  # proves ownership after the claim
            while _delete_some(partition, target):
                self._fence(partition, target)
                yield
            has_erasures = ERASURES in partition.clocks  # otherwise, the rows are those of an unfinished copy
            for page in archive.pages(partition.query, partition.number) if has_erasures else ():
                _copy_archived(partition, target, page)
                self._fence(partition, target)
                yield
            erasures = partition.clock(ERASURES)
            revisions = dict[str, int]()
            logged = 0
            # An erasure rewrites log rows that may have been copied already, so the copy starts again.
            while partition.clock(ERASURES) == erasures and not partition.position.unscrubbed and not partition.erasing:
                documents_done = _copy_documents(partition, target, revisions)
                logged, log_done = _copy_log(partition, target, logged)
                self._fence(partition, target)
                store.commit()
                if documents_done and log_done and not partition.snapshots:
                    partition.begin()
                    partition.server_index = index
                    return
                yield
            yield

    def _claim(self, partition: Partition, target: Server) -> None:
        number = partition.number
        if target.numbers[number] > 0:
            raise FencedError
        if not target.numbers[number]:
            target.execute("INSERT INTO @positions VALUES (?, -1, ?)", number, encode(Position(-1)))
            target.numbers[number] = -1
        self._fence(partition, target)
        target.commit()

    def _fence(self, partition: Partition, target: Server) -> None:
        number = -2 - self._store.environment.random.getrandbits(60)
        target.replace_position(partition.number, number, encode(Position(number)))


def _is_indexed(partition: Partition) -> bool:
    """Building an index changes the terms of documents that may have been copied already."""
    return all(state.revision is None for state in partition.index_states().values())


def _delete_some(partition: Partition, server: Server) -> bool:
    for table in TABLES:
        if server.query(partition.sql(f"SELECT 1 FROM ${table} WHERE {{scope}} LIMIT 1")):
            rows = f"SELECT ctid FROM ${table} WHERE {{scope}} LIMIT {DELETE_ROWS}"
            server.execute(partition.sql(f"DELETE FROM ${table} WHERE ctid = ANY (ARRAY ({rows}))"))
            return True
    return False


def _copy_archived(partition: Partition, target: Server, copies: dict[str, archive.Copy]) -> None:
    """Store archived erasure records as documents, which the target archives again later."""
    now = partition.database.now()
    for subject, copy in copies.items():
        key = DocumentKey(ERASURES, subject)
        record = Document(map(decode_entry, copy.entries))
        target.rows.add_entries(partition.number, key, record.entries.values())
        target.rows.set_document(partition.number, key, record, copy.revision, now, 0, encode(copy.version))


def _copy_documents(partition: Partition, target: Server, revisions: dict[str, int]) -> bool:
    """Copy the documents that have changed since the revision of their collection. Returns whether that was all."""
    select = "SELECT * FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ? ORDER BY revision LIMIT ?"
    where = "WHERE {scope} AND collection = ? AND document = ?"
    count = 0
    size = 0
    for collection in partition.clocks:
        for row in partition.query(select, collection, revisions.get(collection, 0), STEP_ROWS + 1):
            if count == STEP_ROWS or size > STEP_BYTES:
                return False
            target.execute(partition.sql(f"DELETE FROM $entries {where}"), *row[1:3])
            entries = partition.query(f"SELECT * FROM $entries {where}", *row[1:3])
            target.rows.entries.update((entry[:6], entry) for entry in entries)
            target.rows.documents[row[:3]] = row
            if collection in partition.index_states():
                for name in (row[2], DocumentPrefix.RANK + row[2], DocumentPrefix.GUESTS + row[2]):
                    terms = partition.query(f"SELECT name, key, data FROM $terms {where}", collection, name)
                    target.rows.terms[partition.number, collection, name] = [Term(*term) for term in terms]
            revisions[collection] = row[3]
            count = count + 1
            size = size + row[6]
    return True


def _copy_log(partition: Partition, target: Server, after: int) -> tuple[int, bool]:
    """Returns the last copied position, and whether it is the end."""
    select = "SELECT revision, length(data) FROM $changes WHERE {scope} AND revision > ? ORDER BY revision LIMIT ?"
    rows = partition.query(select, after, STEP_ROWS * 10)
    end = after
    size = 0
    for end, length in rows:  # noqa: B007
        if (size := size + length) > STEP_BYTES:
            break
    target.rows.changes += partition.query("SELECT * FROM $changes WHERE {scope} AND revision > ? AND revision <= ?", after, end)
    return end, not rows or end == partition.log_end
