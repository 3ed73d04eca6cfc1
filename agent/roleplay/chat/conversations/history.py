"""Reads pages of a conversation's selected branch, without loading the rest.

These functions run on the storage thread. While they pass a long branch that is not selected, they raise UnfinishedError.
"""

from functools import partial
from typing import Final

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import FOREVER, Entry, Kind
from agent.documents.interface.jobs import Replica
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import branch_gaps, branches
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import merge_versions


def just_before(stamp: int) -> Entry:
    """A place in the log that precedes the messages with this stamp."""
    return Entry(("", 0, 0), Kind.LOG, MESSAGES, "", b"", stamp, 0)


START: Final = just_before(0)
END: Final = just_before(FOREVER)
SKIP_EVENTS: Final = 100
"""How many messages are read at a time while passing over other branches."""
Page = list[list[Entry]]
"""The entries of each message, oldest first."""


def _end_of_log(document: Document, count: int) -> Page:
    return [document.find_event(MESSAGES, event.key) for event in document.latest_events(MESSAGES, count)]


def before(replica: Replica, key: DocumentKey, end: Entry | None, limit: int, *, all_branches: bool = False) -> Page:
    """The messages that precede `end`, or with None the latest."""
    count = limit
    if end is None:
        events = replica.inspect(key, partial(_end_of_log, count=count))
    else:
        events = replica.events_before(key, end, count)
    if all_branches:
        return events
    path = replica.inspect(key, branches.selected_path)
    found = _shown(path, events)
    passed = 0
    while len(found) < limit and len(events) == count:
        oldest = min(events[0], key=Entry.order)
        fork = branches.fork_before(path, oldest.stamp)
        end = _skip_back(replica, key, fork, oldest)
        count = limit - len(found) if end != oldest else max(limit - len(found), SKIP_EVENTS)
        later = events
        events = replica.events_before(key, end, count)
        found[:0] = _shown(path, events)
        if _shown(path, later):
            passed = 0
        elif branch_gaps.record(replica, key, fork.branch, events + later):
            passed += len(events)
            branch_gaps.pause_if_due(replica, key, passed)
    return found[-limit:]


def _shown(path: branches.Path, events: Page) -> Page:
    return [entries for entries in events if branches.is_on(path, entries)]


def _skip_back(replica: Replica, key: DocumentKey, fork: branches.Fork, place: Entry) -> Entry:
    """Move back over the part of the log that is known to have no message of the fork's branch."""
    if place.stamp < branches.created_at(fork.branch):
        return just_before(fork.after + 1)
    gap = branch_gaps.around(replica, key, fork.branch, place.stamp)
    return place if gap is None else just_before(max(gap.start, fork.after + 1))


def _skip_forward(replica: Replica, key: DocumentKey, path: branches.Path, place: Entry) -> Entry:
    branch = branches.branch_at(path, place.stamp)
    stamp = branches.created_at(branch)
    if gap := branch_gaps.around(replica, key, branch, place.stamp):
        next_fork = next((fork.after for fork in path if fork.after >= place.stamp), FOREVER)
        stamp = max(stamp, min(gap.stop, next_fork))
    return max(place, just_before(stamp), key=Entry.order)


def after(replica: Replica, key: DocumentKey, start: Entry, limit: int, *, all_branches: bool = False) -> Page:
    if all_branches:
        return replica.events_after(key, start, limit)
    path = replica.inspect(key, branches.selected_path)
    count = limit
    found: Page = []
    earlier: Page = []
    passed = 0
    while len(found) < limit:
        events = replica.events_after(key, start, count)
        shown = _shown(path, events)
        found += shown
        if len(events) < count:
            break
        newest = min(events[-1], key=Entry.order)
        branch = branches.branch_at(path, newest.stamp)
        if earlier and branches.branch_at(path, min(earlier[-1], key=Entry.order).stamp) != branch:
            earlier = []  # the skip after them concerned another branch
        if shown:
            passed = 0
        elif branch_gaps.record(replica, key, branch, earlier + events):
            passed += len(events)
            branch_gaps.pause_if_due(replica, key, passed)
        earlier = events
        start = _skip_forward(replica, key, path, newest)
        count = max(limit - len(found), SKIP_EVENTS)
    return found[:limit]


def path_through(replica: Replica, key: DocumentKey, message_id: str) -> branches.Path | None:
    """The path that would be selected if the user went back to this message. None if its branch has never been selected."""
    wanted = replica.inspect(key, lambda document: document.find_event(MESSAGES, message_id))
    candidates = [(replica.inspect(key, branches.selected_path), 0)] if wanted else []
    for path, searched in candidates:
        if branches.is_on(path, wanted):
            return path
        for index, fork in enumerate(path[searched:], searched):
            if fork.after < wanted[0].stamp:
                candidates += [(path[:index] + rest, index + 1) for rest in _hidden_at(replica, key, fork)]
    return None


def _hidden_at(replica: Replica, key: DocumentKey, fork: branches.Fork) -> list[branches.Path]:
    """The continuations of the versions that are not selected at a fork."""
    for entries in replica.events_after(key, just_before(fork.after), 1):
        first = min(entries, key=Entry.order)
        if first.stamp == fork.after:  # otherwise the message has been deleted
            message = merge_versions(entries)
            hidden = (branches.continuation_of(first, one) for one in message.versions() if one.id != message.selected_id)
            return list(filter(None, hidden))
    return []
