"""Remembers the stretches of a log that hold no message of a branch, so that only the first read passes over them.

A user who returns to an earlier branch leaves such a gap. It cannot be stored in the conversation, since another region may still deliver
a message into it. These functions run on the storage thread.
"""

from typing import Final

from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Replica, UnfinishedError
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import branches

GAPS_MAX: Final = 64
"""For each conversation."""
STEP_EVENTS: Final = 400
"""How much of a gap one job passes."""
Gaps = list[tuple[str, range]]
"""Branches, and the stamps at which they have no message."""


def _gaps(replica: Replica, key: DocumentKey) -> Gaps:
    found: Gaps = replica.hints.get(key) or []
    return found


def around(replica: Replica, key: DocumentKey, branch: str, stamp: int) -> range | None:
    """The gap that includes this stamp."""
    return next((gap for name, gap in _gaps(replica, key) if name == branch and stamp in gap), None)


def pause_if_due(replica: Replica, key: DocumentKey, passed_events: int) -> None:
    """Let other jobs run, provided that the next attempt can skip the events that this one has added to gaps."""
    if passed_events >= STEP_EVENTS and 0 < len(_gaps(replica, key)) < GAPS_MAX:
        raise UnfinishedError


def record(replica: Replica, key: DocumentKey, branch: str, events: list[list[Entry]]) -> bool:
    """Learn from events, oldest first, which omit none of the branch's. Returns whether a gap has grown.

    Others may share the first and the last stamp, so the gap excludes those.
    """
    entries = [min(event, key=Entry.order) for event in events]
    own = [entry.stamp for entry in entries if branches.branch_of(entry) == branch]
    found = range(max(own, default=entries[0].stamp) + 1, entries[-1].stamp)
    if not found:
        return False
    others = []
    for name, gap in _gaps(replica, key):
        if name == branch and gap.start <= found.stop and found.start <= gap.stop:
            found = range(min(gap.start, found.start), max(gap.stop, found.stop))
        else:
            others.append((name, gap))
    has_grown = (branch, found) not in _gaps(replica, key)
    replica.keep_hint(key, [*others, (branch, found)][-GAPS_MAX:])
    return has_grown


def on_added(replica: Replica, key: DocumentKey, events: list[Entry]) -> None:
    if _gaps(replica, key) and any(around(replica, key, branches.branch_of(event), event.stamp) for event in events):
        replica.hints.discard(key)
