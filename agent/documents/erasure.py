"""Finds and erases a subject's data on every replica.

A subject owns the document with its name, documents below `name/`, and entries tagged with it, in all collections. An erasure request
is itself a replicated document. Each replica removes what it holds in the transaction that receives the request, then acknowledges it.
This reaches restricted collections and writes made during a partition, and spares writes that follow the erasure.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from agent.core.crdt.document import Document
from agent.core.crdt.editor import Editor
from agent.core.crdt.entries import Entry, Kind
from agent.core.replication.roster import KnownReplica
from agent.documents.cache import DocumentKey
from agent.documents.replica import Replica, Write, decode_change

ERASURES: Final = "_erasures"
REMOVES_PER_CHANGE: Final = 100_000


class ErasureRequest(Struct, frozen=True):
    time: float
    lineages: list[str]
    """The stores known to the requester. Others are concerned only if they existed at the time."""


def subject_documents(replica: Replica, subject: str) -> list[DocumentKey]:
    query = replica.database.query
    keys = set(query("SELECT DISTINCT collection, document FROM entries WHERE subject = ?", subject))
    select = "SELECT collection, id FROM documents WHERE collection = ? AND "
    for collection in replica.clocks.keys() - {ERASURES}:
        keys.update(query(select + "id = ?", collection, subject))
        keys.update(query(select + "id >= ? AND id < ?", collection, *_range_below(subject)))
    return sorted(keys)


def subject_entries(replica: Replica, key: DocumentKey, subject: str) -> list[Entry]:
    owned = key[1] == subject or key[1].startswith(f"{subject}/")
    return [entry for entry in replica.document(key).root.walk() if owned or entry.subject == subject]


def _range_below(subject: str) -> tuple[str, str]:
    return f"{subject}/", f"{subject}0"  # "0" follows "/"


def request_erasure(replica: Replica, subject: str, others: list[KnownReplica], idempotency_key: str = "") -> None:
    request = ErasureRequest(replica.wall_time(), [replica.lineage, *(known.progress.lineage for known in others)])
    replica.write((ERASURES, subject), Write(lambda editor: editor.set(("request",), request), request=idempotency_key))
    carry_out(replica, subject)


def carry_out(replica: Replica, subject: str) -> None:
    """Call whenever the subject's erasure document changes."""
    record = replica.document((ERASURES, subject))
    if any(_outstanding(record, replica.lineage, replica.created)):
        for key in subject_documents(replica, subject):
            entries = subject_entries(replica, key, subject)
            for start in range(0, len(entries), REMOVES_PER_CHANGE):
                replica.write(key, Write(partial(Editor.drop, entries=entries[start : start + REMOVES_PER_CHANGE])))
        handled = [entry.id for entry in record.field(("request",)).walk()]
        replica.write((ERASURES, subject), Write(lambda editor: editor.set(("done", replica.lineage), handled)))
    scrub_log(replica, subject)


def unconfirmed(replica: Replica, subject: str, others: list[KnownReplica]) -> list[KnownReplica] | None:
    """The replicas that have yet to erase, or to receive the others' removals. None if no erasure was requested."""
    record = replica.document((ERASURES, subject))
    if not record.exists:
        return None
    return [
        known
        for known in others
        if any(_outstanding(record, known.progress.lineage, known.progress.created))
        or any(sequence > known.progress.erasures.get(origin, 0) for origin, sequence, _ in record.entries)
    ]


def _outstanding(record: Document, lineage: str, created: float) -> Iterator[Entry]:
    done = {tuple(entry_id) for entry in record.field(("done", lineage)).walk() for entry_id in msgspec.json.decode(entry.value)}
    for entry in record.field(("request",)).walk():
        request = msgspec.json.decode(entry.value, type=ErasureRequest)
        if entry.id not in done and (lineage in request.lineages or created <= request.time):
            yield entry


def scrub_log(replica: Replica, subject: str) -> None:
    """Strip the subject's removed and overwritten values from the change log."""
    database = replica.database
    select = "SELECT revision FROM changes WHERE subject = ? OR document = ? OR (document >= ? AND document < ?)"
    for (revision,) in database.query(select, subject, subject, *_range_below(subject)):
        change = decode_change(database.query("SELECT data FROM changes WHERE revision = ?", revision)[0][0])
        if change.collection != ERASURES and change.adds:
            live = replica.document((change.collection, change.document)).entries
            adds = [entry for entry in change.adds if entry.id in live or entry.kind == Kind.TOMBSTONE]
            if len(adds) < len(change.adds):
                data = msgspec.msgpack.encode(replace(change, adds=adds))
                database.execute("UPDATE changes SET data = ? WHERE revision = ?", data, revision)
