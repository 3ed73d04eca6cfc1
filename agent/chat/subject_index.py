"""Finds the personas' documents that hold a subject's entries, at a cost that does not grow with a conversation's messages."""

from typing import Final

from agent.chat.model import COLLECTION
from agent.documents.scanner import Reader

_COLUMNS: Final = "e.part, e.log, e.collection, e.document"
_FIRST: Final = f"SELECT * FROM (SELECT {_COLUMNS} FROM $entries AS e WHERE subject = ? ORDER BY part, log LIMIT 1) AS earliest"
_NEXT: Final = "FROM $entries WHERE subject = ? AND (part, log) >= (logs.part, logs.log + 1) ORDER BY part, log LIMIT 1"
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


def documents_of_subject(reader: Reader, subject: str) -> set[str]:
    """Their stored IDs. A store that an earlier version created has no index by log, and visits each of the subject's entries."""
    if reader.has_index("entries_subject_log"):
        rows = reader.query(_SKIP_SCAN[reader.engine], subject, subject, COLLECTION)
    else:
        rows = reader.query(_EACH_ENTRY, subject, COLLECTION)
    return {name for (name,) in rows}
