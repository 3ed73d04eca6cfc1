"""A bounded history of key-value events, from which watches resume."""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

from agent.consensus.machine.records import Event

EVENT_BYTES: Final = 96
"""Approximate overhead per event, excluding its key and value."""
PREFIXES_MAX: Final = 2_048
PREFIX_BYTES_MAX: Final = 64


class Compacted(Exception):
    """The requested events were compacted.

    The client must read again, then watch from that revision. `oldest` is the earliest revision that a watch can resume after.
    """

    def __init__(self, oldest: int) -> None:
        super().__init__(f"events up to revision {oldest} are no longer kept")
        self.oldest = oldest


class DroppedKeys:
    """Which keys the dropped events were about, so that a watch of other keys can resume across them.

    It keeps the last revision for each key prefix, and shortens the prefixes when there are too many. So it may blame a range that
    did not change, but never clears one that did. It is not replicated, and knows nothing of the events up to revision `since`.
    """

    def __init__(self, since: int) -> None:
        self._since = since
        self._prefix_bytes = PREFIX_BYTES_MAX
        self._revisions: dict[bytes, int] = {}

    def add(self, event: Event) -> None:
        self._revisions[event.key[: self._prefix_bytes]] = event.revision
        while len(self._revisions) > PREFIXES_MAX:
            self._shorten_prefixes()

    def _shorten_prefixes(self) -> None:
        self._prefix_bytes = min(self._prefix_bytes, max(len(prefix) for prefix in self._revisions)) - 1
        merged: dict[bytes, int] = {}
        for prefix, revision in self._revisions.items():
            shorter = prefix[: self._prefix_bytes]
            merged[shorter] = max(revision, merged.get(shorter, 0))
        self._revisions = merged

    def may_have_changed(self, start: bytes, end: bytes, after: int) -> bool:
        if after < self._since:
            return True
        first = start[: self._prefix_bytes]
        return any(revision > after and prefix >= first and (not end or prefix < end) for prefix, revision in self._revisions.items())


class History:
    """Events in revision order, and within a revision in the order they occurred."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.begin = 0
        """Index of the first retained event in `events`."""
        self.bytes = 0
        self.compacted = 0
        """The highest revision that has lost at least one event."""
        self._dropped = DroppedKeys(0)

    def __len__(self) -> int:
        return len(self.events) - self.begin

    def add(self, event: Event, events_max: int, bytes_max: int) -> None:
        events = self.events
        events.append(event)
        self.bytes += event_size(event)
        if self.bytes > bytes_max or len(events) - self.begin > events_max:
            self._trim(events_max, bytes_max)

    def _trim(self, events_max: int, bytes_max: int) -> None:
        events = self.events
        begin = self.begin
        while begin < len(events) and (len(events) - begin > events_max or self.bytes > bytes_max):
            event = events[begin]
            self.bytes -= event_size(event)
            self.compacted = event.revision
            self._dropped.add(event)
            events[begin] = _GONE  # release the value, which may be large
            begin += 1
        self.begin = begin
        if begin > 1_024 and begin > len(events) // 2:
            del events[:begin]
            self.begin = 0

    def after(self, revision: int, limit: int) -> list[Event]:
        """Return about `limit` events after `revision`, without splitting a revision. Raises Compacted."""
        if revision < self.compacted:
            raise Compacted(self.compacted)
        events = self.events
        if not events or events[-1].revision <= revision:
            return []
        start = bisect_right(events, revision, self.begin, key=_revision)
        end = min(start + limit, len(events))
        while end < len(events) and events[end].revision == events[end - 1].revision:
            end += 1
        return events[start:end]

    def skip_unrelated(self, revision: int, start: bytes, end: bytes) -> int:
        """Move a watch of [start, end) past the compacted revisions, if none of them changed its keys. An empty `end` is unbounded."""
        if revision >= self.compacted or self._dropped.may_have_changed(start, end, revision):
            return revision
        remainder_end = bisect_right(self.events, self.compacted, self.begin, key=_revision)
        remainder = self.events[self.begin : remainder_end]  # of a revision that has lost only its first events
        is_affected = any(event.key >= start and (not end or event.key < end) for event in remainder)
        return revision if is_affected else self.compacted

    def kept(self) -> list[Event]:
        return self.events[self.begin :]

    def load(self, compacted: int, events: Iterable[Event]) -> None:
        self.events = list(events)
        self.begin = 0
        self.bytes = sum(map(event_size, self.events))
        self.compacted = compacted
        self._dropped = DroppedKeys(compacted)


def _revision(event: Event) -> int:
    return event.revision


def event_size(event: Event) -> int:
    record = event.record
    return EVENT_BYTES + len(event.key) + (len(record.value) if record is not None else 0)


_GONE: Final = Event(0, b"")
