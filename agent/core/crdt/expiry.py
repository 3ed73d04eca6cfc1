"""A document's time to live.

It is a register under a field name that clients cannot write. Its subject, which no client can use either, holds the time in a form that
sorts, so the index of subjects also finds the documents that are due.
"""

from typing import Final

from agent.core.crdt.entries import Entry, FieldPath

PATH: Final[FieldPath] = ("",)


def subject(expires_at: float) -> str:
    return f"\x01{round(expires_at * 1000):016d}"


def time_of(entry: Entry) -> float:
    return int(entry.subject[1:]) / 1000
