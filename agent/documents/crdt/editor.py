"""Turns edits into the entries that a change adds and removes."""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec.structs import replace

from agent.documents.crdt import counters, expiry, owners, sequences
from agent.documents.crdt.counters import Amount
from agent.documents.crdt.document import EMPTY_MARKER, Document, Field
from agent.documents.crdt.entries import CUMULATIVE, FOREVER, Effect, Entry, EntryId, FieldPath, Kind
from agent.documents.crdt.owners import Element, Former
from agent.documents.stored_names import MarkerPath, SubjectPrefix

VALUE_DEPTH_MAX: Final = 64
PLAIN: Final = "json"
"""The key of a register that was written as plain JSON. The first typed operation converts it."""
_EMPTY: Final = {None: b"{}", Kind.TEXT: b'""', Kind.LIST: b"[]"}
_encode = msgspec.json.Encoder(order="sorted").encode


class EditError(ValueError):
    """An edit cannot be applied. `code` is the API's error code."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


def encode_value(value: object) -> bytes:
    """Canonical JSON, so that equal values have equal bytes."""
    check_depth(value)
    return _encode(value)


def check_depth(value: object, depth: int = 0) -> None:
    """Raises EditError. `depth` is the number of objects and arrays around the value."""
    if not isinstance(value, (dict, list)):
        return
    if depth >= VALUE_DEPTH_MAX:
        raise EditError("bad_request", f"a value is nested more than {VALUE_DEPTH_MAX} levels deep")
    for child in value.values() if isinstance(value, dict) else value:
        if isinstance(child, (dict, list)):
            check_depth(child, depth + 1)


class Editor:
    """Builds one change. Each edit sees the earlier ones; leaving the `with` block restores the document, unless it is kept.

    `subject` owns the new values. `owns_document` tells that erasing it removes the values without a subject too.
    """

    def __init__(
        self, document: Document, origin: str, sequence: int, stamp: int, subject: str = "", *, owns_document: bool = False
    ) -> None:
        self.document = document
        self.stamp = stamp
        self.adds: dict[EntryId, Entry] = {}
        self.removes: dict[EntryId, Entry] = {}
        self.effects: list[Effect] = []
        """The edits that would count twice if another replica also ran this request."""
        self.gone_by: float | None = None
        """For an ephemeral document, the latest time to live that it has had, or 0 if it is new. Set it before the first edit."""
        self.due_for_erasure: dict[FieldPath, list[Entry]] = {}
        """An edit that would mix one of these with new data erases it first."""
        self.is_cut_off = False
        """Whether another replica is out of reach, where the document may have grown meanwhile."""
        self.deletes_document = False
        self.is_kept = False
        self.origin = origin
        self._sequence = sequence
        self._subject = subject
        self._owns_document = owns_document
        self._count = 0

    def __enter__(self) -> Editor:
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_kept:
            return
        for entry_id in self.adds:
            self.document.discard(entry_id)
        for entry in self.removes.values():
            self.document.insert(entry)

    def keep_if_final(self) -> None:
        """Leave the document as it is, if restoring it and applying the change would give the same."""
        self.is_kept = self.document.applies_verbatim(self.adds.values())

    def default_subject(self, subject: str) -> None:
        """Give the following edits this subject, unless the change has one."""
        self._subject = self._subject or subject

    def set(self, path: FieldPath, value: object, kind: Kind = Kind.REGISTER) -> None:
        former = owners.former_of(self.document.field(path))
        self.drop(self._field(path, kind).entries(kind))
        self._insert_value(kind, path, "", encode_value(value), former, claims=True)

    def set_plain(self, path: FieldPath, value: object, former: Former, *, claims: bool = True) -> None:
        """Write a field that is absent, in place of `former`. With `claims`, repeating a value without an owner takes it."""
        data = encode_value(value)
        if not self._repeats_erased(path, data):
            self._insert_value(Kind.REGISTER, path, PLAIN, data, former, claims=claims)

    def replace_plain(self, field: Field, old: Entry, data: bytes) -> None:
        """Replace a field's only entry, a plain value, by the same one or by one that is no array or object."""
        subject = old.subject if data == old.value else self._subject or old.subject
        new = Entry(self._next_id(), old.kind, old.path, PLAIN, data, self.stamp, self.stamp, subject)
        self._count += 1
        self.document.swap(field, old, new)
        self.adds[new.id] = new
        if self.adds.pop(old.id, None) is None:
            self.removes[old.id] = old

    def _repeats_erased(self, path: FieldPath, data: bytes) -> bool:
        """Whether the write only puts back another subject's value that is due for erasure."""
        for entry in self.due_for_erasure.get(path, []):
            if entry.key == PLAIN and entry.value == data and entry.subject not in ("", self._subject):
                return True
        return False

    def _insert_value(self, kind: Kind, path: FieldPath, key: str, data: bytes, former: Former, *, claims: bool) -> None:
        elements = owners.elements_after(former, data, self._subject) if kind == Kind.REGISTER else []
        if elements:
            self._insert_array(Entry(self._next_id(), kind, path, key, b"", self.stamp, self.stamp), elements)
        else:
            self._insert(kind, path, key, data, subject=owners.owner_after(former, data, self._subject, claims=claims))

    def _insert_array(self, template: Entry, elements: list[Element]) -> None:
        """Add a register like `template` that holds the elements, and a part for each owner if they differ."""
        by_owner: dict[str, list[bytes]] = {}
        for element in elements:
            by_owner.setdefault(element.owner, []).append(element.data)
        array = owners.join_array(element.data for element in elements)
        self._add(replace(template, id=self._next_id(), value=array, subject=owners.sole_owner(by_owner)))
        for owner, items in by_owner.items():
            if owner and len(by_owner) > 1:
                self._add(replace(template, id=self._next_id(), key=owners.PART, value=owners.join_array(items), stamp=0, subject=owner))

    def erase(self, entries: list[Entry]) -> None:
        """Drop one subject's entries, and take the elements that its parts list out of their arrays."""
        for part in filter(owners.is_part, entries):
            field = self.document.field(part.path)
            written_together = [entry for entry in field.entries(Kind.REGISTER) if entry.id[:2] == part.id[:2]]
            for array in [entry for entry in written_together if not owners.is_part(entry)]:
                kept = [element for element in owners.elements_of(array, field) if element.owner != part.subject]
                self.drop(written_together)
                self._insert_array(array, kept)  # with its old stamp, so that a concurrent write still wins
        self.drop(entries)

    def _erase_due(self, path: FieldPath) -> bool:
        """Returns whether the field had entries that are due for erasure."""
        due = [entry for entry in self.due_for_erasure.get(path, []) if entry.id in self.document.entries]
        self.erase(due)
        return bool(due)

    def increment(self, path: FieldPath, by: Amount, low: Amount | None = None, high: Amount | None = None) -> None:
        self._erase_due(path)
        field = self._field(path, Kind.COUNTER)
        key = self.origin + self._subject
        shares = field.entries(Kind.COUNTER)
        own = field.entries(Kind.COUNTER, key)
        self.drop(own)
        share = self._insert(Kind.COUNTER, path, key, counters.incremented(shares, own, by, low, high), shares, self._subject)
        self.effects.append(Effect(Kind.COUNTER, path, share.since, _encode(by), self._subject))

    def add(self, path: FieldPath, value: object) -> None:
        """A member has an entry for each subject that added it, and stays until all of them are erased."""
        member = encode_value(value).decode()
        existing = self._field(path, Kind.SET).entries(Kind.SET, member)
        subject = self._subject
        if existing and not subject:
            subject = min(entry.subject for entry in existing)
        self.drop([entry for entry in existing if entry.subject == subject])
        self._insert(Kind.SET, path, member, b"", subject=subject)

    def discard(self, path: FieldPath, value: object) -> None:
        self.drop(self._field(path, Kind.SET).entries(Kind.SET, encode_value(value).decode()))

    def append(self, path: FieldPath, value: object, event_id: str = "", subject: str = "") -> None:
        """Append an event unless the log has one with this ID. `subject` replaces that of the change."""
        subject = subject or self._subject
        self._field(path, Kind.LOG)
        if not event_id:
            key = "{}.{}.{}".format(*self._next_id())
            event = self._insert(Kind.LOG, path, key, encode_value(value), subject=subject)
            self.effects.append(Effect(Kind.LOG, path, event.since, event.key.encode()))
        elif not self.document.find_event(path, event_id):
            self._insert(Kind.LOG, path, event_id, encode_value(value), subject=subject)

    def trim(self, path: FieldPath, keep: int) -> None:
        """Drop all but the last `keep` events."""
        for old in self.document.excess_events(path, keep):
            self.drop(self.document.field(path).entries(Kind.LOG, old.key))

    def splice(self, path: FieldPath, index: int | None, delete: int, insert: str | list[object]) -> None:
        kind = Kind.TEXT if isinstance(insert, str) else Kind.LIST
        updates = self._field(path, kind).entries(kind)
        # One Yjs client ID per replica and lifetime of the field: its clock restarts if the field is deleted and created again.
        client = int.from_bytes(blake2b(f"{self.origin}.{self._since(updates)}".encode(), digest_size=4).digest())
        content = insert if isinstance(insert, str) else [encode_value(item).decode() for item in insert]
        try:
            update = sequences.splice(updates, client, index, delete, content)
        except IndexError as error:
            raise EditError("out_of_range", f"{'.'.join(path)}: {error}") from None
        if update:
            self.append_update(path, update, kind)
            if insert:
                self.effects.append(Effect(kind, path, self._since(updates), sequences.deletion_of(update)))

    def undo(self, effects: Iterable[Effect]) -> None:
        """Reverse edits that this replica made, unless their fields have been removed since."""
        for effect in effects:
            self._undo(effect)

    def _undo(self, effect: Effect) -> None:
        field = self.document.field(effect.path)
        if effect.kind == Kind.LOG:
            self.drop(self.document.find_event(effect.path, effect.value.decode()))
        elif effect.kind == Kind.COUNTER:
            self._erase_due(effect.path)
            key = self.origin + effect.subject
            for own in field.entries(Kind.COUNTER, key):
                if own.since <= effect.since:
                    self.drop([own])
                    share = counters.reduced(own, msgspec.json.decode(effect.value))
                    self._insert(Kind.COUNTER, effect.path, key, share, [own], own.subject)
        elif (updates := field.entries(effect.kind)) and self._since(updates) <= effect.since:
            self._insert(effect.kind, effect.path, "", effect.value, updates)

    def append_update(self, path: FieldPath, update: bytes, kind: Kind) -> None:
        if self._subject and not self._owns_document:
            reason = "later edits build on them, so they can be erased only with their document"
            raise EditError("bad_request", f"text and list edits can have a subject only in that subject's own documents: {reason}")
        if self._subject.isdecimal() and not self.document.markers(MarkerPath.CLAIM):
            self.mark(MarkerPath.CLAIM, b"", SubjectPrefix.CLAIM + self._subject)  # see `erasure.ownership`
        updates = self._field(path, kind).entries(kind)
        replaced, merged = sequences.compact(updates)
        if replaced:
            self.drop(replaced)
            self._insert(kind, path, "", merged, updates)
        self._insert(kind, path, "", update, updates)

    def remove(self, path: FieldPath) -> None:
        """Remove a field and everything below it."""
        entries = self.document.entries_below(path)
        self.drop(entries)
        if any(entry.kind in CUMULATIVE for entry in entries):
            self._insert(Kind.TOMBSTONE, path, "", b"")

    def delete(self, cause: bytes = b"") -> None:
        """Delete the document. Must be the change's only edit."""
        self.document.entries_below(())  # applying the change needs all of them
        self.deletes_document = True
        self._insert(Kind.TOMBSTONE, (), "", cause, subject=expiry.ephemeral_mark(self.gone_by or None))

    def keep_if_empty(self) -> None:
        """Make a document without fields exist as an empty object."""
        if not self.document.root.children:
            self.drop(list(self.document.empty_markers.values()))
            self._insert(Kind.REGISTER, expiry.PATH, EMPTY_MARKER, b"{}", subject=self._subject)

    def expire_at(self, time: float | None) -> None:
        """Set or remove the time at which the document is deleted."""
        self.drop(list(self.document.expiries.values()))
        if time is not None:
            key = "" if self.gone_by is None else expiry.ephemeral_mark(max(self.gone_by, time))
            self._add(Entry(self._next_id(), Kind.REGISTER, expiry.PATH, key, _encode(time), self.stamp, self.stamp, expiry.subject(time)))

    def replace_event(self, old: Entry, value: object, subject: str) -> None:
        """Give an event a new value. It keeps its stamp, and with it its place in the log."""
        self.drop(self.document.find_event(old.path, old.key))
        self._add(replace(old, id=self._next_id(), value=encode_value(value), since=old.stamp, subject=subject))

    def delete_event(self, path: FieldPath, key: str) -> None:
        """Drop an event, and leave a tombstone that also covers the values that other replicas give it concurrently."""
        self.drop(self.document.find_event(path, key))
        self._insert(Kind.TOMBSTONE, path, key, b"")

    def put(self, kind: Kind, path: FieldPath, key: str, value: bytes, since: int) -> None:
        """Add an entry of a field whose format the caller maintains."""
        if kind != Kind.TOMBSTONE:
            self._field(path, kind)
        self._add(Entry(self._next_id(), kind, path, key, value, self.stamp, since))

    def copy(self, entry: Entry) -> None:
        """Add another document's entry. It keeps its stamp, and so merges as if it had been written here."""
        self._add(replace(entry, id=self._next_id()))

    def mark(self, path: FieldPath, value: bytes, subject: str = "") -> None:
        """Add a marker. `path` must start with the empty name, which no field has."""
        self._add(Entry(self._next_id(), Kind.TOMBSTONE, path, "", value, self.stamp, FOREVER, subject))

    def drop(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self.document.discard(entry.id)
            if self.adds.pop(entry.id, None) is None:
                self.removes[entry.id] = entry

    def _since(self, base: Iterable[Entry]) -> int:
        return min((entry.since for entry in base), default=self.stamp)

    def _insert(self, kind: Kind, path: FieldPath, key: str, value: bytes, base: Iterable[Entry] = (), subject: str = "") -> Entry:
        return self._add(Entry(self._next_id(), kind, path, key, value, self.stamp, self._since(base), subject))

    def _next_id(self) -> EntryId:
        return self.origin, self._sequence, self._count

    def _add(self, entry: Entry) -> Entry:
        self._count += 1
        self.adds[entry.id] = entry
        self.document.insert(entry)
        return entry

    def _field(self, path: FieldPath, kind: Kind) -> Field:
        """The field at `path`, which must be absent or of this kind, below maps only."""
        field = self.document.root
        for depth, name in enumerate(path, 1):
            if name not in field.children:
                return Field()
            field = field.children[name]
            last = depth == len(path)
            if not (kind in field.slots if last else field.children):
                if self._erase_due(path[:depth]) or self._convert(field, path[:depth], kind if last else None):
                    return self._field(path, kind)
                found = next((other.name.lower() for other in field.slots), "map")
                expected = kind.name.lower() if last else "map"
                raise EditError("type_mismatch", f"{'.'.join(path[:depth])} is a {found}, not a {expected}; remove it to change its type")
        return field

    def _convert(self, field: Field, path: FieldPath, kind: Kind | None) -> bool:
        """Give a plain JSON value a type, or with None make it a map. Returns whether the value allows that.

        The value keeps its owners. Replicas that convert it concurrently create it once.
        """
        registers = field.entries(Kind.REGISTER)
        if not registers or field.has_conflict():
            return False
        latest = max(registers, key=Entry.order)
        if latest.key != PLAIN:
            return False
        value = msgspec.json.decode(latest.value)
        if kind == Kind.COUNTER and type(value) in (int, float) and abs(value) <= 2**53:
            self._insert(kind, path, self.origin + latest.subject, counters.starting_at(value), subject=latest.subject)
        elif kind == Kind.SET and isinstance(value, list):
            for member in dict.fromkeys(owners.elements_of(latest, field)):
                self._insert(kind, path, member.data.decode(), b"", subject=member.owner)
        elif kind == Kind.LOG and isinstance(value, list):
            for index, event in enumerate(owners.elements_of(latest, field)):
                self._insert(kind, path, "{}.{}.{}.{}".format(*latest.id, index), event.data, subject=event.owner)
        elif kind != Kind.MULTI_VALUE and latest.value != _EMPTY.get(kind):
            return False
        self.drop(registers)
        return True


def events(field: Field) -> list[Entry]:
    """A log's events in causal order."""
    return sorted(field.events(), key=Entry.order)
