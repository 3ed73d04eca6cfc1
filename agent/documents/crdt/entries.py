"""The stored and replicated units of a document. Field order and kind numbers are part of the storage and wire formats."""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from agent.core.clocks.vector import Vector

FieldPath = tuple[str, ...]
EntryId = tuple[str, int, int]
"""The origin replica, the sequence number of its change, and the index within that change."""


class Kind(IntEnum):
    REGISTER = 1
    MULTI_VALUE = 2
    COUNTER = 3
    SET = 4
    LOG = 5
    TEXT = 6
    LIST = 7
    YJS = 8
    TOMBSTONE = 9


CUMULATIVE: Final = frozenset({Kind.COUNTER, Kind.TEXT, Kind.LIST, Kind.YJS, Kind.TOMBSTONE})
"""Kinds whose new entries incorporate older ones. Removing them takes a tombstone, or a concurrent write would restore the old data."""
ENTRY_OVERHEAD: Final = 64
FOREVER: Final = 2**63 - 1
"""The `since` of a marker: a tombstone that covers nothing and that nothing supersedes, so it is invisible and survives deletion."""


class Entry(Struct, frozen=True, array_like=True, gc=False):
    """An immutable part of a field: a register's value, a set member, an event, one replica's counter total or a Yjs update."""

    id: EntryId
    kind: Kind
    path: FieldPath
    key: str
    """Distinguishes set members, events and counter shares within a field."""
    value: bytes
    stamp: int
    """Hybrid logical time of the write."""
    since: int
    """Stamp of the oldest write that this entry builds on. Tombstones compare against it."""
    subject: str = ""
    """The user whose export or erasure includes this entry."""

    def order(self) -> tuple[int, EntryId]:
        """A total order that respects causality."""
        return self.stamp, self.id

    def size(self) -> int:
        return ENTRY_OVERHEAD + len(self.value) + len(self.key) + len(self.subject) + len("".join(self.path))


class Effect(Struct, frozen=True, array_like=True):
    """What reversing one edit needs. `value` is an increment as JSON, an event's key, or a Yjs update that deletes an insertion."""

    kind: Kind
    path: FieldPath
    since: int
    value: bytes
    subject: str = ""


class Change(Struct, frozen=True, array_like=True):
    """One atomic write to one document."""

    collection: str
    document: str
    origin: str
    sequence: int
    parents: dict[str, int]
    """The changes that must be applied first: the collection's heads at the origin."""
    stamp: int
    time: float
    """The origin's wall clock, used only to measure lag."""
    adds: list[Entry]
    removes: list[EntryId]
    request: str = ""
    """The idempotency key."""
    fingerprint: bytes = b""
    """A hash of the request, to detect reuse of its key."""
    after: dict[str, int] = {}
    """Positions in other partitions that must be received first, besides those that the origin's earlier changes named."""
    effects: list[Effect] = []
    """Lets the origin reverse the change if another replica also ran the request."""
    removed_events: list[str] | None = None
    """The IDs of the events among `removes`, for watchers. None if there are too many, or the change does not list them."""


class Duplicate(Struct, frozen=True, array_like=True):
    """An event of which a log has several versions."""

    path: FieldPath
    key: str
    versions: int


class Summary(Struct, frozen=True, array_like=True):
    """What must be known about a stored document without reading its events."""

    size: int = 0
    stamp: int = 0
    event_counts: list[tuple[FieldPath, int]] = []
    has_duplicates: bool = False
    """Replicas appended events with one ID. The counts then include them all, so a load needs the `duplicates`, or else everything."""
    duplicates: list[Duplicate] = []
    """Empty if there are too many, or if the last change has not listed them."""


def is_covered(entry: Entry, held: Vector) -> bool:
    return entry.id[1] <= held.get(entry.id[0], 0)
