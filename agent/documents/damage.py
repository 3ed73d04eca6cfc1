"""Changes a document although some of its rows cannot be decoded. All calls block.

Changes apply in order, and erasures are confirmed together, so waiting for a repair would hold up other users. A damaged row stays until
a change removes it. Until then, the requests that need it fail, and listings leave its document out.
"""

import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from msgspec import DecodeError

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica, decode_entry, decode_version

DAMAGE: Final = (DecodeError, UnicodeDecodeError, zlib.error)
_ROWS: Final = "FROM $entries WHERE {scope} AND collection = ? AND document = ?"


class DamagedRow(NamedTuple):
    id: EntryId
    subject: str


@contextmanager
def left_out(replica: Replica, key: DocumentKey) -> Iterator[list[DamagedRow]]:
    """Within it, the replica has the document without its damaged rows. It loads the whole document."""
    readable, damaged = read_rows(replica, key)
    replica.substitute(key, Document(readable))
    try:
        yield damaged
    finally:
        replica.substitute(key, None)


def report(replica: Replica, key: DocumentKey, error: Exception) -> None:
    """Name the document in the status and the log."""
    replica.store.stats.record_damage(key.label, error)


def read_rows(replica: Replica, key: DocumentKey) -> tuple[list[Entry], list[DamagedRow]]:
    readable = []
    damaged = []
    for origin, sequence, item, subject, data in replica.query(f"SELECT origin, sequence, item, subject, data {_ROWS}", *key):
        try:
            readable.append(decode_entry(data))
        except DAMAGE as error:
            report(replica, key, error)
            damaged.append(DamagedRow((origin, sequence, item), subject or ""))
    return readable, damaged


def readable_version(data: bytes) -> dict[str, int] | None:
    """A document's stored version, or None if it is damaged. The document's next change replaces it."""
    try:
        return decode_version(data)
    except DAMAGE:
        return None


def removed_by(change: Change, rows: list[DamagedRow]) -> list[DamagedRow]:
    deletes_document = any(not entry.path for entry in change.adds)
    return [row for row in rows if deletes_document or row.id in change.removes]


def delete(replica: Replica, key: DocumentKey, rows: Iterable[DamagedRow]) -> None:
    for row in rows:
        replica.execute(f"DELETE {_ROWS} AND origin = ? AND sequence = ? AND item = ?", *key, *row.id)
