"""Reads pages of a conversation's selected branch, without loading the rest. These functions run on the storage thread."""

from collections.abc import Callable
from functools import partial
from typing import Final

from agent.chat import branches
from agent.chat.conversation_model import MESSAGES
from agent.core.crdt.document import Document
from agent.core.crdt.entries import Entry, Kind
from agent.documents.cache import DocumentKey
from agent.documents.replica import Replica

START: Final = Entry(("", 0, 0), Kind.LOG, MESSAGES, "", b"", 0, 0)
"""Sorts before every message."""
SKIP_EVENTS: Final = 100
"""How many messages are read at a time while passing over other branches."""
Page = list[list[Entry]]
"""The entries of each message, oldest first."""


def _end_of_log(document: Document, count: int) -> Page:
    return [document.find_event(MESSAGES, event.key) for event in document.latest_events(MESSAGES, count)]


def _filter(replica: Replica, key: DocumentKey, all_branches: bool) -> Callable[[list[Entry]], bool]:
    return bool if all_branches else partial(branches.is_on, replica.inspect(key, branches.selected_path))


def before(replica: Replica, key: DocumentKey, end: Entry | None, limit: int, *, all_branches: bool = False) -> Page:
    """The messages that precede `end`, or with None the latest."""
    is_shown = _filter(replica, key, all_branches)
    count = limit
    if end is None:
        events = replica.inspect(key, partial(_end_of_log, count=count))
    else:
        events = replica.events_before(key, end, count)
    found = list(filter(is_shown, events))
    while len(found) < limit and len(events) == count:
        count = max(limit - len(found), SKIP_EVENTS)
        events = replica.events_before(key, min(events[0], key=Entry.order), count)
        found[:0] = list(filter(is_shown, events))
    return found[-limit:]


def after(replica: Replica, key: DocumentKey, start: Entry, limit: int, *, all_branches: bool = False) -> Page:
    is_shown = _filter(replica, key, all_branches)
    count = limit
    found: Page = []
    while len(found) < limit:
        events = replica.events_after(key, start, count)
        found += list(filter(is_shown, events))
        if len(events) < count:
            break
        start = min(events[-1], key=Entry.order)
        count = max(limit - len(found), SKIP_EVENTS)
    return found[:limit]
