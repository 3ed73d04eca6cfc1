"""A document is a set of entries, indexed as a tree of fields.

Changes that arrive in any causal order give the same set. So does joining the states of two replicas.
"""

import heapq
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from agent.core.clocks.vector import Vector
from agent.documents.crdt import expiry
from agent.documents.crdt.entries import CUMULATIVE, Entry, EntryId, FieldPath, Kind
from agent.documents.stored_names import MarkerPath

EMPTY_MARKER: Final = "empty"
"""The key of a register beside the time to live, which makes a document exist without fields."""
Slots = dict[Kind, dict[str, dict[EntryId, Entry]]]
"""Entries by kind, key and ID."""
_NO_SLOTS: Final[Slots] = {}
"""Shared, so a field replaces it before it adds to it."""
_REGISTER: Final = Kind.REGISTER
_LOG: Final = Kind.LOG
_TOMBSTONE: Final = Kind.TOMBSTONE


class Field:
    """A node of the tree. It has either children or entries of one kind, unless concurrent writes disagreed about its type.

    Most fields hold one register and nothing else. That is kept in `register`, which saves three dictionaries.
    """

    __slots__ = ("_slots", "children", "register")

    def __init__(self) -> None:
        self.children: dict[str, Field] = {}
        self.register: Entry | None = None
        """Set if and only if a register is the field's only entry."""
        self._slots = _NO_SLOTS

    @property
    def slots(self) -> Slots:
        """For reading only."""
        entry = self.register
        return self._slots if entry is None else {_REGISTER: {entry.key: {entry.id: entry}}}

    @property
    def has_entries(self) -> bool:
        return self.register is not None or len(self._slots) > 0

    def add(self, entry: Entry) -> int:
        """Returns how many other entries have its kind and key."""
        if not self.has_entries and entry.kind == _REGISTER:
            self.register = entry
            return 0
        slot = self._writable_slots().setdefault(entry.kind, {}).setdefault(entry.key, {})
        others = len(slot)
        slot[entry.id] = entry
        self._collapse()
        return others

    def remove(self, entry: Entry) -> int:
        """Returns how many other entries have its kind and key."""
        if self.register is not None:
            self.register = None
            return 0
        by_key = self._slots[entry.kind]
        slot = by_key[entry.key]
        del slot[entry.id]
        others = len(slot)
        if not others:
            del by_key[entry.key]
        if not by_key:
            del self._slots[entry.kind]
        self._collapse()
        return others

    def declare_log(self) -> None:
        """Keep the field's type known although none of its events is loaded."""
        self._writable_slots().setdefault(Kind.LOG, {})[""] = {}

    def _writable_slots(self) -> Slots:
        self._slots = self.slots if self.has_entries else {}
        self.register = None
        return self._slots

    def _collapse(self) -> None:
        """Move a register that has become the only entry to `register`."""
        if len(self._slots) == 1 and len(self._slots.get(_REGISTER, ())) == 1:
            registers = self.entries(_REGISTER)
            if len(registers) == 1:
                self.register = registers[0]
                self._slots = _NO_SLOTS

    def entries(self, kind: Kind, key: str | None = None) -> list[Entry]:
        slots = self.slots.get(kind, {})
        if key is not None:
            return list(slots.get(key, {}).values())
        return [entry for slot in slots.values() for entry in slot.values()]

    def walk(self) -> Iterator[Entry]:
        """The entries of this field and all fields below it."""
        if self.register is not None:
            yield self.register
        for kind in self._slots:
            yield from self.entries(kind)
        for child in self.children.values():
            yield from child.walk()

    def events(self) -> Iterator[Entry]:
        """A log's events, unordered. Of events with one ID, the earliest counts, since it precedes the replies to all of them."""
        return (min(slot.values(), key=Entry.order) for slot in self._slots.get(Kind.LOG, {}).values() if slot)

    def has_conflict(self) -> bool:
        slots = self._slots
        if len(slots) == 0:
            return self.register is not None and len(self.children) > 0
        if len(slots) > 1 or self.children:
            return True
        return Kind.MULTI_VALUE in slots and len({entry.value for entry in self.entries(Kind.MULTI_VALUE)}) > 1


class Document:
    def __init__(self, entries: Iterable[Entry] = ()) -> None:
        self.entries: dict[EntryId, Entry] = {}
        self.root = Field()
        self.size = 0
        self.stamp = 0
        """No entry has a later stamp."""
        self.event_counts: dict[FieldPath, int] = {}
        """The number of entries in each log."""
        self.duplicate_events = 0
        """How many of the logs' entries are further versions of an event."""
        self.expiries: dict[EntryId, Entry] = {}
        """Several after concurrent writes; the latest write counts."""
        self.empty_markers: dict[EntryId, Entry] = {}
        self.conflicts: set[FieldPath] = set()
        self._tombstones: dict[FieldPath, dict[EntryId, Entry]] = {}
        for entry in entries:
            self.insert(entry)

    @property
    def exists(self) -> bool:
        return bool(self.root.children or self.empty_markers)

    @property
    def deletion(self) -> Entry | None:
        """The tombstone of a deleted document. None if it has content again, or was never deleted."""
        if self.exists or () not in self._tombstones:
            return None
        return max(self._tombstones[()].values(), key=Entry.order)

    @property
    def deletion_stamp(self) -> int:
        """The stamp of its last deletion, even if it has content again. 0 if there was none, or only an expiry."""
        return max((entry.stamp for entry in self.markers(()) if entry.value != expiry.EXPIRED), default=0)

    @property
    def is_being_deleted(self) -> bool:
        """Whether it has been deleted, and its events are still being removed."""
        return MarkerPath.DELETING in self._tombstones

    @property
    def expires_at(self) -> float | None:
        return expiry.time_of(max(self.expiries.values(), key=Entry.order)) if self.expiries else None

    def has_expired(self, now: float) -> bool:
        return (expires_at := self.expires_at) is not None and expires_at <= now

    def field(self, path: FieldPath) -> Field:
        """The field at `path`, or a detached empty one."""
        field = self.root
        for name in path:
            child = field.children.get(name)
            if child is None:
                return Field()
            field = child
        return field

    def markers(self, path: FieldPath) -> list[Entry]:
        """The entries that `Editor.mark` has added at this path."""
        found = self._tombstones.get(path)
        return list(found.values()) if found else []

    def entries_below(self, path: FieldPath) -> list[Entry]:
        return list(self.field(path).walk())

    def find_event(self, path: FieldPath, key: str) -> list[Entry]:
        """The entries of the event with this ID."""
        return self.field(path).entries(Kind.LOG, key)

    def latest_events(self, path: FieldPath, count: int) -> list[Entry]:
        """The end of a log, oldest first."""
        return heapq.nlargest(count, self.field(path).events(), Entry.order)[::-1]

    def excess_events(self, path: FieldPath, keep: int) -> list[Entry]:
        """The events before the last `keep`."""
        field = self.field(path)
        excess = len(field.slots.get(Kind.LOG, ())) - keep
        return heapq.nsmallest(excess, field.events(), Entry.order) if excess > 0 else []

    def apply(self, adds: Iterable[Entry], removes: Iterable[EntryId]) -> tuple[list[Entry], list[EntryId]]:
        """Apply a change exactly once. Returns the entries to store, and the entries to delete after that."""
        added = []
        removed = [entry_id for entry_id in removes if self.discard(entry_id)]
        for entry in adds:
            if self._is_deleted(entry):
                continue
            self.insert(entry)
            added.append(entry)
            if entry.kind == Kind.TOMBSTONE:
                below = [*self.field(entry.path).walk(), *self._tombstones[entry.path].values()] if entry.path else [*self.entries.values()]
                removed += [old.id for old in below if self._is_superseded(old, entry) and self.discard(old.id)]
        return added, removed

    def applies_verbatim(self, adds: Iterable[Entry]) -> bool:
        """Whether `apply` would only insert these entries: none is a tombstone, or covered by one."""
        for entry in adds:  # noqa: SIM110 (a generator costs twice as much)
            if entry.kind == _TOMBSTONE or self._is_deleted(entry):
                return False
        return True

    def join(
        self, seen: Vector, their_entries: Iterable[Entry], their_ids: Collection[EntryId], their_seen: Vector
    ) -> tuple[list[Entry], list[EntryId]]:
        """Merge another replica's state. An entry that one side has seen but no longer holds was removed there, and stays removed."""
        adds = [entry for entry in their_entries if entry.id[1] > seen.get(entry.id[0], 0)]
        removes = [own for own in self.entries if own not in their_ids and own[1] <= their_seen.get(own[0], 0)]
        return self.apply(adds, removes)

    def insert(self, entry: Entry) -> None:
        kind, path = entry.kind, entry.path
        self.entries[entry.id] = entry
        self.size += entry.size()
        self.stamp = max(self.stamp, entry.stamp)
        if kind == _LOG:
            self.event_counts[path] = self.event_counts.get(path, 0) + 1
        if kind == _TOMBSTONE:
            self._tombstones.setdefault(path, {})[entry.id] = entry
            return
        if path == expiry.PATH:
            (self.empty_markers if entry.key == EMPTY_MARKER else self.expiries)[entry.id] = entry
            return
        branch = self._branch(path)
        others = branch[-1].add(entry)
        if others and kind == _LOG:
            self.duplicate_events += 1
        self._reindex(path, branch)

    def discard(self, entry_id: EntryId) -> bool:
        entry = self.entries.pop(entry_id, None)
        if entry is None:
            return False
        self.size -= entry.size()
        if entry.kind == Kind.LOG:
            self.event_counts[entry.path] -= 1
            if not self.event_counts[entry.path]:
                del self.event_counts[entry.path]
        if entry.kind == Kind.TOMBSTONE:
            del self._tombstones[entry.path][entry_id]
            if not self._tombstones[entry.path]:
                del self._tombstones[entry.path]
            return True
        if self.expiries.pop(entry_id, None) is not None or self.empty_markers.pop(entry_id, None) is not None:
            return True
        branch = self._branch(entry.path)
        others = branch[-1].remove(entry)
        if others and entry.kind == _LOG:
            self.duplicate_events -= 1
        self._reindex(entry.path, branch)
        return True

    def swap(self, field: Field, old: Entry, new: Entry) -> None:
        """Replace a field's only register by one with the same key, which leaves the tree as it is."""
        field.register = new
        del self.entries[old.id]
        self.entries[new.id] = new
        self.size += len(new.value) - len(old.value) + len(new.subject) - len(old.subject)
        self.stamp = max(self.stamp, new.stamp)

    def _branch(self, path: FieldPath) -> list[Field]:
        field = self.root
        branch = [field]
        for name in path:
            child = field.children.get(name)
            if child is None:
                child = field.children[name] = Field()
            branch.append(child)
            field = child
        return branch

    def _reindex(self, path: FieldPath, branch: list[Field]) -> None:
        """Prune empty fields and update `conflicts` along one path."""
        for depth in range(len(path), 0, -1):
            field = branch[depth]
            if field.has_conflict():
                self.conflicts.add(path[:depth])
            elif self.conflicts:
                self.conflicts.discard(path[:depth])
            if not field.has_entries and not field.children:
                del branch[depth - 1].children[path[depth - 1]]

    def _is_deleted(self, entry: Entry) -> bool:
        if not self._tombstones:
            return False
        for depth in range(len(entry.path) + 1):
            tombstones = self._tombstones.get(entry.path[:depth])
            if tombstones and any(self._is_superseded(entry, tombstone) for tombstone in tombstones.values()):
                return True
        return False

    @staticmethod
    def _is_superseded(entry: Entry, tombstone: Entry) -> bool:
        """A document's tombstone covers every older entry. A field's covers only cumulative ones, so concurrent adds win.

        One with a key covers every version of that event.
        """
        if entry.since >= tombstone.stamp:
            return False
        if not tombstone.path:
            return True
        if tombstone.key:
            return entry.key == tombstone.key and entry.path == tombstone.path
        return entry.path == tombstone.path if entry.kind == Kind.TOMBSTONE else entry.kind in CUMULATIVE
