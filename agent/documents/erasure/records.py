"""Finds and erases a subject's data on every replica.

A subject owns the document with its name, documents and conversations below `name/`, and entries tagged with it, in all collections.
An erasure request is itself a replicated document. Each replica removes what it holds in the transaction that receives the request, then
acknowledges it. This reaches restricted collections and writes made during a partition, and spares writes that follow the erasure.
Each partition has its own copy of the request.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from agent.core.clocks.hybrid import physical_ms
from agent.core.clocks.vector import Vector
from agent.core.crdt.document import Document, Field
from agent.core.crdt.editor import Editor
from agent.core.crdt.entries import Entry, Kind, is_covered
from agent.core.replication.messages import Progress
from agent.core.replication.partitions import partition_of
from agent.core.replication.roster import KnownReplica
from agent.documents.cache import DocumentKey
from agent.documents.replica import ERASURES, SEVERAL_SUBJECTS, Replica, Write, decode_change
from agent.documents.spread_ids import range_below

REMOVES_PER_CHANGE: Final = 100_000
_MENTIONS: Final = {"sqlite": "instr(data, ?) > 0", "postgres": "position(? IN data) > 0"}
"""By engine, the condition that a logged change contains some bytes."""


class ErasureRequest(Struct, frozen=True):
    time: float
    lineages: list[str]
    """The stores known to the requester. Others are concerned only if they existed at the time."""

    def concerns(self, lineage: str, created: float) -> bool:
        return lineage in self.lineages or created <= self.time


def subject_documents(replica: Replica, subject: str) -> list[DocumentKey]:
    # With DISTINCT, SQLite would read the whole partition in the order of its primary key.
    keys = set(replica.query("SELECT collection, document FROM $entries WHERE {scope} AND subject = ?", subject))
    if replica.partition in (None, partition_of(subject)):
        select = "SELECT collection, id FROM $documents WHERE {scope} AND collection = ? AND "
        for collection in replica.clocks.keys() - {ERASURES}:
            keys.update(replica.query(select + "id = ?", collection, subject))
            keys.update(replica.query(select + "id >= ? AND id < ?", collection, *range_below(subject)))
    return sorted({*map(DocumentKey._make, keys), *_extension_documents(replica, subject)})


def _extension_documents(replica: Replica, subject: str) -> list[DocumentKey]:
    return [key for extension in replica.store.extensions for key in extension.documents_of(replica, subject)]


def owns(replica: Replica, subject: str, key: DocumentKey) -> bool:
    """Whether the subject owns the whole document."""
    return key.is_named_for(subject) or any(extension.owns(subject, key) for extension in replica.store.extensions)


def subject_entries(replica: Replica, key: DocumentKey, subject: str) -> list[Entry]:
    owned = owns(replica, subject, key)
    document = replica.document(key)
    entries = [*document.root.walk(), *document.empty_markers.values()]
    if owned:
        return entries
    return [entry for entry in entries if entry.subject == subject]


def requests_of(record: Document) -> list[tuple[Entry, ErasureRequest]]:
    return [(entry, msgspec.json.decode(entry.value, type=ErasureRequest)) for entry in record.field(("request",)).walk()]


class ErasureState(NamedTuple):
    """What one partition knows of a subject's erasures. Times are Unix times, and 0 if there was none."""

    requested_at: float = 0.0
    done_at: float = 0.0
    """When this replica last carried one out."""
    waiting_for: frozenset[str] = frozenset()
    """The IDs of the replicas that have not. They will remove what they have written for the subject so far."""


def erasure_state(replica: Replica, subject: str, others: Sequence[KnownReplica] = ()) -> ErasureState:
    if ERASURES not in replica.clocks:
        return ErasureState()
    record = replica.document(DocumentKey(ERASURES, subject))
    requested_at = max((request.time for _, request in requests_of(record)), default=0.0)
    done_stamp = max((entry.stamp for entry in record.field(("done", replica.store.lineage)).walk()), default=0)
    unacknowledged = [known for known in others if not _has_acknowledged(record, known.progress, 1)]
    waiting_for = frozenset(known.progress.replica for known in unacknowledged)
    return ErasureState(requested_at, physical_ms(done_stamp) / 1000, waiting_for)


def request_erasure(replica: Replica, subject: str, others: list[KnownReplica], idempotency_key: str = "") -> None:
    store = replica.store
    request = ErasureRequest(store.environment.wall_time(), [store.lineage, *(known.progress.lineage for known in others)])
    replica.begin()
    before = replica.clock(ERASURES).seen
    write = Write(lambda editor: editor.set(("request",), request), request=idempotency_key)
    replica.write(DocumentKey(ERASURES, subject), write)
    replica.on_erasure(subject, before)


def _erase(replica: Replica, key: DocumentKey, entries: list[Entry], time: float, editor: Editor) -> None:
    editor.erase(entries)
    for extension in replica.store.extensions:
        extension.on_erased(editor, key, entries, time)


def carry_out(replica: Replica, subject: str, before: Vector) -> None:
    """Erase for the requests beyond `before`. An acknowledgement is no reason to skip one: it may come from a copy of this store."""
    store = replica.store
    requests = requests_of(replica.document(DocumentKey(ERASURES, subject)))
    new_requests = [request for entry, request in requests if not is_covered(entry, before)]
    if any(request.concerns(store.lineage, store.created) for request in new_requests):
        time = max(request.time for _, request in requests)
        for key in subject_documents(replica, subject):
            entries = subject_entries(replica, key, subject)
            for start in range(0, len(entries), REMOVES_PER_CHANGE):
                replica.write(key, Write(partial(_erase, replica, key, entries[start : start + REMOVES_PER_CHANGE], time), unlimited=True))

        def acknowledge(editor: Editor) -> None:
            for path in (("done", store.lineage), ("copies", store.lineage, store.id)):
                editor.set(path, [entry.id for entry, _ in requests])

        replica.write(DocumentKey(ERASURES, subject), Write(acknowledge))
    scrub_log(replica, subject)


def unconfirmed(replica: Replica, subject: str, others: list[KnownReplica]) -> list[KnownReplica] | None:
    """The replicas that have yet to erase, or to receive the others' removals. None if no erasure was requested."""
    record = replica.document(DocumentKey(ERASURES, subject))
    if not record.exists:
        return None
    lineages = [replica.store.lineage, *(known.progress.lineage for known in others)]

    def has_confirmed(progress: Progress) -> bool:
        copies = lineages.count(progress.lineage)
        return _has_acknowledged(record, progress, copies) and has_received(replica, subject, progress.erasures)

    return [known for known in others if not has_confirmed(known.progress)]


def has_received(replica: Replica, subject: str, erasures: Vector) -> bool:
    """Whether a replica's confirmed erasures include the subject's whole record."""
    entries = replica.document(DocumentKey(ERASURES, subject)).entries
    return all(sequence <= erasures.get(replica.qualify(origin), 0) for origin, sequence, _ in entries)


def _has_acknowledged(record: Document, progress: Progress, copies: int) -> bool:
    """Copies of one store share a lineage. If the requester knew several, it takes as many acknowledgements."""

    def count(field: Field, request: Entry) -> int:
        return sum(list(request.id) in msgspec.json.decode(entry.value) for entry in field.walk())

    for entry, request in requests_of(record):
        if request.concerns(progress.lineage, progress.created):
            expected = min(copies, request.lineages.count(progress.lineage))
            if not count(record.field(("done", progress.lineage)), entry):
                return False
            if expected > 1 and count(record.field(("copies", progress.lineage)), entry) < expected:
                return False
    return True


def scrub_log(replica: Replica, subject: str, *, by_name_only: bool = False) -> None:
    """Strip the subject's removed and overwritten values from the applied changes in the log.

    `by_name_only` leaves out the documents that an extension gives to the subject.
    """
    select = "SELECT revision FROM $changes WHERE {scope} AND "
    positions = set(replica.query(select + "subject = ?", subject))
    mentions = _MENTIONS[replica.database.engine]
    positions.update(replica.query(f"{select}subject = ? AND {mentions}", SEVERAL_SUBJECTS, msgspec.msgpack.encode(subject)))
    if replica.partition in (None, partition_of(subject)):
        positions.update(replica.query(select + "(document = ? OR (document >= ? AND document < ?))", subject, *range_below(subject)))
    if not by_name_only:
        for key in _extension_documents(replica, subject):
            positions.update(replica.query(select + "document = ?", key.id))
    for (position,) in sorted(positions):
        _scrub_change(replica, position)


def _scrub_change(replica: Replica, position: int) -> None:
    """Rewrite an applied change without the entries that its document no longer holds."""
    ((data,),) = replica.query("SELECT data FROM $changes WHERE {scope} AND revision = ?", position)
    change = decode_change(data)
    is_applied = change.sequence <= replica.clock(change.collection).seen.get(change.origin, 0)
    if change.collection == ERASURES or not change.adds or not is_applied:
        return
    live = replica.document(DocumentKey(change.collection, change.document)).entries
    adds = [entry for entry in change.adds if entry.id in live or entry.kind == Kind.TOMBSTONE]
    if len(adds) < len(change.adds):
        replica.rewrite_change(position, msgspec.msgpack.encode(replace(change, adds=adds, effects=[])))
