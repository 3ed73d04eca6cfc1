"""Carries out an erasure in one partition: removes the subject's entries, acknowledges the request and scrubs the log. All calls block.

A small erasure ends in the transaction that receives its request. A larger one stores its `Cutoff` there, and continues in later
batches. The work is a generator that yields its cost, in units of one removed event. A new owner starts it again, and finds less to do.
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from itertools import batched
from typing import Final

from msgspec import Struct
from msgspec.msgpack import Decoder, encode
from msgspec.structs import replace

from agent.core.clocks.vector import Vector
from agent.documents import damage, erased_fields
from agent.documents.crdt import owners
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import PLAIN, Editor, encode_value
from agent.documents.crdt.entries import Entry, EntryId, Kind, is_covered
from agent.documents.crdt.partial import Selection
from agent.documents.erasure.deletion import STEP_EVENTS, drop_derived, events_per_step, needs_steps
from agent.documents.erasure.ownership import is_content, owned_documents, owns, share_of
from agent.documents.erasure.records import Extent, is_replay, requests_of
from agent.documents.erasure.scrubbing import scrub_subject
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Replica, Write
from agent.documents.storage.batches import name_hash
from agent.documents.storage.database import Row
from agent.documents.stored_names import FlagPrefix, IndexName

UNFINISHED: Final = name_hash(IndexName.ERASURES)
"""The name of the index terms that list a partition's unfinished erasures."""
STEP_COST: Final = STEP_EVENTS
DOCUMENT_COST: Final = 16
STEP_DOCUMENTS: Final = 16
REMOVES_PER_CHANGE: Final = 100_000
_STORED: Final = "FROM $terms WHERE name = ? AND document = ? AND {scope}"
_REPLACE_CUTOFF: Final = "UPDATE $terms SET data = ? WHERE name = ? AND document = ? AND {scope}"
_ENTRIES: Final = "SELECT collection, document, origin, sequence, item FROM $entries WHERE {scope} AND "


class Cutoff(Struct, frozen=True, array_like=True):
    """What the partition held when the requests arrived. Field order is the storage format."""

    requests: list[EntryId]
    time: float
    applied: dict[str, dict[str, int]]
    stamp: int
    """0 if the erasure removes only what `dated` covers."""
    origin: str
    user_only: bool = False
    dated: list[Extent] = []
    """The erasures that apply as of their original times, whatever the partition has stored since."""

    @property
    def spares_namesake(self) -> bool:
        return self.user_only and all(extent.user_only for extent in self.dated)


_decode_cutoff = Decoder(Cutoff | None).decode


def carry_out(replica: Replica, subject: str, before: Vector) -> None:
    """Erase for the requests beyond `before`. An acknowledgement is no reason to skip one: it may come from a copy of this store."""
    store = replica.store
    requests = requests_of(replica.document(DocumentKey(ERASURES, subject)))
    restored_at = float(store.flags.get(FlagPrefix.RESTORED, 0))
    current: list[Extent] = []
    dated: list[Extent] = []
    for entry, request in requests:
        if is_covered(entry, before):
            continue
        if is_replay(entry):
            dated.append(request.extent)
        elif request.concerns(store.lineage, store.created):
            if request.is_late(restored_at):
                dated += request.extents()
            else:
                current.append(request.extent)
    if not current and not dated:
        scrub_log(replica, subject)
        return
    unfinished = _stored_cutoff(replica, subject) if subject in replica.erasing else None
    cutoff = unfinished or Cutoff([], 0.0, {}, 0, "", user_only=True)
    if current:
        applied = {collection: clock.seen for collection, clock in replica.clocks.items()}
        user_only = cutoff.user_only and all(extent.user_only for extent in current)
        cutoff = Cutoff([], 0.0, applied, store.stamp_now(), replica.origin, user_only, cutoff.dated)
    request_ids = [entry.id for entry, _ in requests]
    time = max(request.time for _, request in requests)
    _begin(replica, subject, replace(cutoff, requests=request_ids, time=time, dated=cutoff.dated + dated))


def scrub_log(replica: Replica, subject: str) -> None:
    if subject in replica.erasing:
        replica.erasing[subject] = None  # it starts again, since it may have passed some changes already
    else:
        _begin(replica, subject, None)


def resume(replica: Replica, subject: str) -> None:
    """Take one step of an unfinished erasure."""
    work = replica.erasing[subject]
    if work is None:
        work = Erasure(replica, subject, _stored_cutoff(replica, subject)).steps()
    replica.erasing[subject] = None  # a generator that has raised would look finished
    if _advance(replica, work):
        _forget(replica, subject)
    else:
        replica.erasing[subject] = work


def due_for_erasure(replica: Replica, key: DocumentKey, document: Document) -> list[Entry]:
    """See `Replica.due_for_erasure`."""
    mixable = list(filter(_is_mixable, document.entries.values()))
    due: dict[EntryId, Entry] = {}
    for subject in replica.erasing:
        concerned = _entries_of(replica, subject, key, mixable)
        if concerned and (cutoff := _stored_cutoff(replica, subject)) is not None:
            due.update((entry.id, entry) for entry in _due(replica, subject, cutoff, key, concerned))
    return list(due.values())


def _is_mixable(entry: Entry) -> bool:
    """An increment adds to a counter's share. A plain JSON value becomes new entries when it is put back, or gets a type."""
    is_plain = entry.kind == Kind.REGISTER and entry.key in (PLAIN, owners.PART)
    return (is_plain or entry.kind == Kind.COUNTER) and is_content(entry)


def _stored_cutoff(replica: Replica, subject: str) -> Cutoff | None:
    """None if the erasure only scrubs the log."""
    ((data,),) = replica.query("SELECT data " + _STORED, UNFINISHED, subject)
    return _decode_cutoff(data)


def _entries_of(replica: Replica, subject: str, key: DocumentKey, entries: list[Entry], *, user_only: bool = False) -> list[Entry]:
    share = share_of(replica, subject, key, user_only=user_only)
    return [entry for entry in entries if share.includes(subject, entry.subject)]


def _due(replica: Replica, subject: str, cutoff: Cutoff, key: DocumentKey, entries: list[Entry]) -> list[Entry]:
    """Select the entries that the erasure removes."""
    due: set[EntryId] = set()
    if cutoff.stamp:
        concerned = _entries_of(replica, subject, key, entries, user_only=cutoff.user_only)
        due.update(entry.id for entry in concerned if _precedes(replica, cutoff, key, entry))
    for extent in cutoff.dated:
        concerned = _entries_of(replica, subject, key, entries, user_only=extent.user_only)
        due.update(entry.id for entry in concerned if _first_written(entry) < extent.stamp)
    return [entry for entry in entries if entry.id in due and is_content(entry)]


def _first_written(entry: Entry) -> int:
    """Return the stamp of the entry's oldest data. A counter's `since` may be that of another subject's share."""
    return entry.stamp if entry.kind == Kind.COUNTER else entry.since


def _precedes(replica: Replica, cutoff: Cutoff, key: DocumentKey, entry: Entry) -> bool:
    """Also true of a later local write that carries earlier data, such as an edited message or a rewritten array."""
    if is_covered(entry, cutoff.applied.get(key.collection, {})):
        return True
    origin, _, _ = entry.id
    if origin not in (cutoff.origin, replica.origin):  # a restart may have changed it
        return False
    if entry.kind == Kind.COUNTER and entry.key == origin + entry.subject:
        return False  # its `since` is that of the whole counter, but it holds only later increments
    return entry.since < cutoff.stamp or owners.is_part(entry)


def _begin(replica: Replica, subject: str, cutoff: Cutoff | None) -> None:
    if subject in replica.erasing:
        _forget(replica, subject)
    erasure = Erasure(replica, subject, cutoff)
    work = erasure.steps()
    if not _advance(replica, work):
        replica.execute("INSERT INTO $terms VALUES ({part}?, ?, ?, ?, ?)", ERASURES, subject, UNFINISHED, b"", encode(erasure.cutoff))
        replica.erasing[subject] = work
        replica.store.has_removals = True


def _forget(replica: Replica, subject: str) -> None:
    replica.execute("DELETE " + _STORED, UNFINISHED, subject)
    del replica.erasing[subject]


def _advance(replica: Replica, work: Iterator[int]) -> bool:
    """Returns whether the work has ended."""
    spent = 0
    for cost in work:
        spent += cost
        if spent >= STEP_COST:
            return False
    return True


class Erasure:
    """Removes the entries, and then scrubs the log. In between it gives up its `cutoff`, so that it can remove no later write."""

    def __init__(self, replica: Replica, subject: str, cutoff: Cutoff | None) -> None:
        self._replica = replica
        self._subject = subject
        self.cutoff = cutoff

    def steps(self) -> Iterator[int]:
        replica = self._replica
        if self.cutoff is not None:
            yield from Eraser(replica, self._subject, self.cutoff).run()
            self.cutoff = None
            if self._subject in replica.erasing:
                replica.execute(_REPLACE_CUTOFF, encode(None), UNFINISHED, self._subject)
        yield from scrub_subject(replica, self._subject)


class Eraser:
    """Other jobs run at each `yield`, so no loaded document is used across one."""

    def __init__(self, replica: Replica, subject: str, cutoff: Cutoff) -> None:
        self._replica = replica
        self._subject = subject
        self._cutoff = cutoff

    def run(self) -> Iterator[int]:
        replica = self._replica
        owned = owned_documents(replica, self._subject, user_only=self._cutoff.spares_namesake)
        yield len(owned) // DOCUMENT_COST
        for key in self._prefetched(owned):
            if self._is_long(key):
                yield from self._erase_matching("collection = ? AND document = ?", *key)
            else:
                yield from self._erase_in(key, [])
        yield from self._erase_matching("subject = ?", self._subject)
        record = DocumentKey(ERASURES, self._subject)
        if not self._is_acknowledged(record):
            # Repairs and moves take whatever is older than the acknowledgement for erased.
            stamp = None if self._cutoff.stamp else max(self._cutoff.dated).stamp
            replica.write(record, Write(self._acknowledge, stamp=stamp))

    def _prefetched(self, keys: list[DocumentKey]) -> Iterator[DocumentKey]:
        """Yields the keys, and loads their documents several to a statement."""
        for group in batched(keys, STEP_DOCUMENTS, strict=False):
            self._replica.store.prefetch(group, Selection())
            yield from group

    def _is_long(self, key: DocumentKey) -> bool:
        try:
            return needs_steps(self._replica, self._replica.load(key))
        except damage.DAMAGE:
            return False

    def _is_acknowledged(self, record: DocumentKey) -> bool:
        """A repeated acknowledgement would make the other replicas start again, and theirs this one."""
        store = self._replica.store
        own = self._replica.document(record).field(("copies", store.lineage, store.id))
        return any(entry.value == encode_value(self._cutoff.requests) for entry in own.walk())

    def _acknowledge(self, editor: Editor) -> None:
        store = self._replica.store
        for path in (("done", store.lineage), ("copies", store.lineage, store.id)):
            editor.set(path, self._cutoff.requests)

    def _erase_matching(self, condition: str, *parameters: object) -> Iterator[int]:
        """Erase the entries that meet a condition, until only spared ones are left."""
        spared: set[Row] = set()
        visited: set[Row] = set()
        while True:
            rows = self._replica.query(f"{_ENTRIES}{condition} LIMIT ?", *parameters, STEP_EVENTS + len(spared))
            is_last = len(rows) < STEP_EVENTS + len(spared)
            spared.update(visited.intersection(rows))
            visited = set(rows)
            by_document: dict[DocumentKey, list[EntryId]] = defaultdict(list)
            for collection, name, origin, sequence, item in sorted(visited - spared):
                by_document[DocumentKey(collection, name)].append((origin, sequence, item))
            if is_last and not by_document:
                return
            for key in self._prefetched(list(by_document)):
                yield from self._erase_in(key, by_document[key])

    def _erase_in(self, key: DocumentKey, entry_ids: list[EntryId]) -> Iterator[int]:
        """Erase in a whole document. In a long one, only among these entries and those outside its logs."""
        try:
            yield from self._erase_in_steps(key, entry_ids)
        except damage.DAMAGE:
            self._erase_in_damaged(key)
            yield STEP_COST

    def _erase_in_damaged(self, key: DocumentKey) -> None:
        replica = self._replica
        share = share_of(replica, self._subject, key, user_only=self._cutoff.spares_namesake)
        with damage.left_out(replica, key) as rows:
            damage.delete(replica, key, [row for row in rows if share.includes(self._subject, row.subject)])
            self._erase(key, list(replica.document(key).entries.values()))
            replica.write(key, Write(lambda editor: None))  # stores the summary, even if only damaged rows have gone

    def _erase_in_steps(self, key: DocumentKey, entry_ids: list[EntryId]) -> Iterator[int]:
        replica = self._replica
        document = replica.load(key)
        if not needs_steps(replica, document):
            entries = list(replica.document(key).entries.values())
            self._erase(key, entries)
            yield DOCUMENT_COST + len(entries)
            return
        count = events_per_step(document)
        while drop_derived(replica, key):
            yield STEP_COST
        for start in range(0, len(entry_ids), count):
            selection = Selection()
            selection.ids.update(entry_ids[start : start + count])
            loaded = replica.load(key, selection).entries.values()
            self._erase(key, [entry for entry in loaded if entry.kind != Kind.LOG or entry.id in selection.ids])
            yield DOCUMENT_COST + STEP_COST * len(selection.ids) // count

    def _erase(self, key: DocumentKey, entries: list[Entry]) -> None:
        due = _due(self._replica, self._subject, self._cutoff, key, entries)
        for start in range(0, len(due), REMOVES_PER_CHANGE):
            edit = partial(self._edit, key, due[start : start + REMOVES_PER_CHANGE])
            self._replica.write(key, Write(edit, unlimited=True))

    def _edit(self, key: DocumentKey, entries: list[Entry], editor: Editor) -> None:
        editor.erase(entries)
        store = self._replica.store
        is_plain = not any(key.collection in extension.collections for extension in store.extensions)
        if is_plain and not owns(self._replica, self._subject, key):
            erased_fields.record(editor, self._subject, {entry.path for entry in entries}, store.environment.wall_time())
        for extension in store.extensions:
            extension.on_erased(editor, key, entries, self._cutoff.time)
