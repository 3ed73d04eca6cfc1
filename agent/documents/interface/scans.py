"""The statements with which applications find documents and changes. They run on a `Scanner`'s threads."""

from collections.abc import Sequence
from typing import Final

from agent.core.clocks.vector import Vector
from agent.documents import id_scans
from agent.documents.crdt.entries import Change
from agent.documents.keys import DocumentKey
from agent.documents.replica import decode_change
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Reader, Scanner
from agent.documents.storage.database import Row

LOG_ROWS_MAX: Final = 50_000
_LAST: Final = "\U0010ffff"
_IDS: Final = "SELECT id FROM $documents WHERE {scope} AND %s AND collection = ? AND id >= ? AND id != ? AND id < ? ORDER BY id LIMIT ?"
_SPAN: Final = "FROM $changes WHERE {scope} AND origin = ? AND collection = ? AND sequence > ? AND sequence <= ?"
_LOG: Final = f"SELECT count(*), NULL {_SPAN} UNION ALL SELECT * FROM (SELECT 0, data {_SPAN} AND document || '' = ? LIMIT ?) AS own"
_COLUMNS: Final = "e.part, e.log, e.collection, e.document"
_FIRST: Final = f"SELECT * FROM (SELECT {_COLUMNS} FROM $entries AS e WHERE subject = ? ORDER BY part, log LIMIT 1) AS earliest"
_NEXT_LOG: Final = f"CASE WHEN logs.part = ? THEN {2**63 - 1} ELSE logs.log + 1 END"
_NEXT: Final = f"FROM $entries WHERE subject = ? AND (part, log) >= (logs.part, {_NEXT_LOG}) ORDER BY part, log LIMIT 1"
_STEP: Final = {
    "sqlite": f"SELECT {_COLUMNS} FROM logs CROSS JOIN $entries AS e ON e.rowid = (SELECT rowid {_NEXT})",
    "postgres": f"SELECT {_COLUMNS} FROM logs CROSS JOIN LATERAL (SELECT * {_NEXT}) AS e",
}
_SKIP_SCAN: Final = {
    engine: f"WITH RECURSIVE logs AS ({_FIRST} UNION ALL {step}) SELECT document FROM logs WHERE {{scope}} AND collection = ?"
    for engine, step in _STEP.items()
}
"""Visits one entry of each log."""
# The concatenations leave the engine only the index of subjects.
_EACH_ENTRY: Final = "SELECT DISTINCT document || '' FROM $entries WHERE {scope} AND subject = ? AND collection || '' = ?"


def documents_of_subject(reader: Reader, collection: str, subject: str, *, skipped: int = -1) -> set[str]:
    """The IDs of the documents that hold the subject's entries, outside the `skipped` partition.

    The cost does not grow with the length of their logs, if the store has the index for that.
    """
    if reader.has_index("entries_subject_log"):
        rows = reader.query(_SKIP_SCAN[reader.engine], subject, subject, skipped, collection)
    else:
        rows = reader.query(_EACH_ENTRY, subject, collection)
    return {name for (name,) in rows if partition_of(name) != skipped}


def first_ids(reader: Reader, collection: str, ranges: Sequence[tuple[str, str]], limit: int) -> list[str]:
    """Up to `limit` IDs from each range, in one statement. A range is a prefix with a whole first segment, and an ID to start after."""
    selects: list[str] = []
    parameters: list[object] = []
    for index, (prefix, after) in enumerate(ranges):
        condition = f"part = {partition_of(prefix)}"
        selects.append(f"SELECT id FROM ({_IDS % condition}) AS range{index}")
        parameters += [collection, max(prefix, after), after, prefix + _LAST, limit]
    rows = reader.query(" UNION ALL ".join(selects), *parameters) if selects else []
    return [name for (name,) in rows]


def changes_between(reader: Reader, key: DocumentKey, after: Vector, seen: Vector, limit: int) -> list[Change] | None:
    """A document's changes between two clocks. None if the log lacks some, or an origin has made `limit` or more."""
    lengths = {origin: last - after.get(origin, 0) for origin, last in seen.items() if last > after.get(origin, 0)}
    if sum(lengths.values()) > LOG_ROWS_MAX:
        return None
    changes = []
    for origin, length in lengths.items():
        span = origin, key.collection, after.get(origin, 0), seen[origin]
        rows = reader.query(_LOG, *span, *span, key.id, limit)
        if sum(count for count, _ in rows) != length or len(rows) > limit:
            return None
        changes += [decode_change(data) for _, data in rows if data is not None]
    return changes
