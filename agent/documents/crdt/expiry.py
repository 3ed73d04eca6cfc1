"""A document's time to live, and when nothing of an expired document needs to stay.

The time to live is a register under a field name that clients cannot write. Its subject, which no client can use either, holds the time in
a form that sorts, so the index of subjects also finds the documents that are due.

A document is *ephemeral* if every version of it has had a time to live. The register's key then holds the latest of them. After that time,
every copy anywhere has expired by itself, even one in a backup, so the document's tombstone can go. The tombstone's subject holds the time.
"""

from collections.abc import Iterable
from typing import Final

from agent.core.clocks.vector import Vector
from agent.documents.crdt.entries import Entry, FieldPath
from agent.documents.stored_names import FORMER_EPHEMERAL_PREFIX, SubjectPrefix

EXPIRED: Final = b"expired"
"""The value of the tombstone that a time to live leaves."""
PATH: Final[FieldPath] = ("",)
_EPHEMERAL_PREFIXES: Final = (SubjectPrefix.EPHEMERAL, FORMER_EPHEMERAL_PREFIX)


def subject(expires_at: float) -> str:
    return f"{SubjectPrefix.EXPIRY}{round(expires_at * 1000):016d}"


def time_of(entry: Entry) -> float:
    return int(entry.subject[1:]) / 1000


def ephemeral_mark(gone_by: float | None, prefix: str = SubjectPrefix.EPHEMERAL) -> str:
    """The key of a time to live, or the subject of a tombstone. Empty if the document is not ephemeral."""
    return "" if gone_by is None else f"{prefix}{round(gone_by * 1000):016d}"


def tombstones_gone_by(entries: Iterable[Entry]) -> float | None:
    """The latest time in a deleted document's entries, or None unless all are tombstones of an ephemeral document."""
    return latest_mark("" if entry.path else entry.subject for entry in entries)


def latest_mark(marks: Iterable[str]) -> float | None:
    """The latest time in the marks, or None unless all are those of an ephemeral document."""
    latest = 0.0
    for mark in marks:
        if not mark.startswith(_EPHEMERAL_PREFIXES):
            return None
        latest = max(latest, int(mark[1:]) / 1000)
    return latest


def ends_with_tombstone(entries: Iterable[Entry], version: Vector) -> bool:
    """Whether one of a deleted document's entries was its last change. Otherwise it has been written and emptied again since."""
    return any(version.get(origin) == sequence for origin, sequence, _ in (entry.id for entry in entries))
