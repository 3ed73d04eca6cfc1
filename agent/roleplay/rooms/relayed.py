"""Tracks the edits that other agents have relayed, until they appear in storage.

Their agent may crash before it saves them. A client that then reconnects here does not send them again, because this agent has them.
So this agent saves those that stay unconfirmed.
"""

from typing import NamedTuple

from agent.documents.yjs import ranges
from agent.documents.yjs.update import Update


class _Edit(NamedTuple):
    update: Update
    received_at: float


class RelayedEdits:
    def __init__(self) -> None:
        self._edits: dict[bytes, _Edit] = {}
        """By their encoding."""

    def __bool__(self) -> bool:
        return bool(self._edits)

    def add(self, encoded: bytes, update: Update, now: float) -> None:
        self._edits[encoded] = _Edit(update, now)

    def confirm_identical(self, stored: bytes) -> bool:
        """Whether a stored update is one of the edits, and so needs no parsing."""
        return self._edits.pop(stored, None) is not None

    def confirm(self, stored: Update) -> None:
        self._edits = {encoded: edit for encoded, edit in self._edits.items() if not _includes(stored, edit.update)}

    def take(self, received_before: float) -> list[Update]:
        overdue = [encoded for encoded, edit in self._edits.items() if edit.received_at < received_before]
        return [self._edits.pop(encoded).update for encoded in overdue]


def _includes(whole: Update, part: Update) -> bool:
    for client, runs in part.runs.items():
        reached = runs[0].clock
        for run in whole.runs.get(client, ()):
            if run.clock <= reached < run.end:
                reached = run.end
        if reached < runs[-1].end:
            return False
    for client, deleted in part.deletions.items():
        stored = whole.deletions.get(client, ranges.empty())
        if any(ranges.total(ranges.within(stored, start, end)) < end - start for start, end in ranges.pairs(deleted)):
            return False
    return True
