"""Reads, writes and removes the entries of documents that travel between cells. These functions run on the storage thread.

A copy keeps its stamp, and so its place in its log and on its branch. Each job handles a bounded number of entries.
"""

from collections.abc import AsyncIterator, Iterator
from functools import partial
from itertools import accumulate, groupby, islice
from typing import Final, NamedTuple
from urllib.parse import unquote

from msgspec import Struct
from msgspec.structs import replace

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry, EntryId, Kind
from agent.documents.crdt.partial import Selection
from agent.documents.erasure import deletion
from agent.documents.erasure.ownership import is_content
from agent.documents.erasure.scrubbing import scrub_document
from agent.documents.interface import terms
from agent.documents.interface.changes import delivered_entries
from agent.documents.interface.jobs import Replica, Write, decode_entry
from agent.documents.interface.service import DocumentService
from agent.documents.keys import FIRST_PUBLIC, DocumentKey, persona_subject, public
from agent.documents.replica import decode_change
from agent.documents.stored_names import MarkerPath
from agent.roleplay.cells.directory import records
from agent.roleplay.chat.conversations.conversation_model import MESSAGES, as_announced
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import record_layout
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.roleplay.chat.personas.ownership import has_story_mark, indexing_conversation, owns
from agent.roleplay.scenes.records import COLLECTION as SCENES
from agent.roleplay.scenes.records import log_outcome, outcome_entry

PARCEL_ENTRIES: Final = 128
PARCEL_BYTES: Final = 1024 * 1024
PARCEL_REQUESTS: Final = 64
START: Final[EntryId] = ("", 0, 0)
_REQUESTS: Final = (
    "SELECT data FROM $changes WHERE {scope} AND document = ? AND request > ? AND collection || '' = ? AND revision + 0 > ? "
    "ORDER BY request LIMIT ?"
)


def _prefixes(identifier: str) -> Iterator[str]:
    """Yield `a`, `a/b` and `a/b/c` for the last. A subject's name may have slashes too."""
    return accumulate(identifier.split("/"), "{}/{}".format)


class Parcel(Struct, frozen=True, array_like=True):
    key: DocumentKey
    entries: list[Entry]
    is_first: bool = True
    """It replaces what the receiver has of the document."""
    requests: list[tuple[str, bytes]] = []
    """Idempotency keys and their fingerprints, so that a retry at the new home has no second effect."""
    messages: list[str] | None = None
    """If set, the parcel replaces these messages of a conversation, and all its entries that are no messages."""
    outcomes: dict[str, Entry] = {}
    """By idempotency key, the state with which a scene answers a retry."""
    has_story_mark: bool = False

    def size(self) -> int:
        return sum(entry.size() for entry in self.entries)

    def oldest_stamps(self, name: str) -> dict[str, int]:
        """For each subject whose erasure would remove some of the entries, when the first of those was written."""
        owners = {name, *_prefixes(public(self.key.id)), *_prefixes(ids.conversation_name(self.key))}
        if self.key.collection != PERSONAS:
            owners.add(unquote(name))  # the ID of a LangGraph item escapes its user
        persona = persona_subject(ids.parse(self.key.id).persona)
        if owns(persona, self.key):
            owners.add(persona)
        oldest: dict[str, int] = {}
        for entry in filter(is_content, self.entries):
            for subject in {*owners, entry.subject}:
                if subject >= FIRST_PUBLIC or subject == persona:
                    stamp = entry.stamp or entry.since  # the parts of an array have no stamp
                    oldest[subject] = min(stamp, oldest.get(subject, stamp))
        return oldest


class Packed(NamedTuple):
    parcel: Parcel
    rest: EntryId | None
    """Where the next parcel starts, if the document has more."""


def _change_of(entry: Entry) -> tuple[str, int]:
    origin, sequence, _ = entry.id
    return origin, sequence


def _stored_entries(replica: Replica, key: DocumentKey, after: EntryId) -> Iterator[Entry]:
    document = replica.load(key)
    count = deletion.events_per_step(document) if document.event_counts else PARCEL_ENTRIES
    while document.size:  # a read sees an empty document while it is being deleted
        entries = list(map(decode_entry, terms.entries_after(replica, key, after, count + 1)))
        yield from entries
        if len(entries) <= count:
            return
        after = entries[-1].id


def _may_split(last: Entry, following: Entry) -> bool:
    """An array needs its parts in one change, and a room needs those of a large update in consecutive changes."""
    return last.kind == Kind.LOG or (last.kind != Kind.YJS and _change_of(last) != _change_of(following))


def pack(replica: Replica, name: str, key: DocumentKey, after: EntryId, since: int = 0) -> Packed:
    """Read the next entries of one of a name's documents. The last parcel comes `with_requests`."""
    entries: list[Entry] = []
    size = 0
    rest = None
    if records.name_with_home(replica, key) == name:  # a memory may have been forgotten, or given to another user
        for entry in _stored_entries(replica, key, after):
            if (len(entries) >= PARCEL_ENTRIES or size >= PARCEL_BYTES) and _may_split(entries[-1], entry):
                rest = entries[-1].id
                break
            entries.append(entry)
            size += entry.size()
    if ids.conversation_name(key):
        entries = _for_new_conversation(replica, entries)
    parcel = Parcel(key, entries, after == START, has_story_mark=has_story_mark(replica, key))
    return Packed(with_requests(replica, parcel, since) if rest is None else parcel, rest)


def _replaced_by_update(document: Document, messages: list[str]) -> list[Entry]:
    entries = [entry for entry in document.entries.values() if entry.kind != Kind.LOG and entry.path != MarkerPath.CHAT_OWNER]
    entries += [entry for message in messages for entry in document.find_event(MESSAGES, message)]
    return sorted(entries, key=lambda entry: entry.id)


def pack_update(replica: Replica, key: DocumentKey, messages: list[str]) -> Parcel:
    """Brings the copy of a conversation up to date, in which only these messages have changed."""
    entries = replica.inspect(key, partial(_replaced_by_update, messages=messages))
    copies = _for_new_conversation(replica, entries)
    return Parcel(key, copies, is_first=False, messages=messages, has_story_mark=has_story_mark(replica, key))


def _for_new_conversation(replica: Replica, entries: list[Entry]) -> list[Entry]:
    """Webhooks do not send a message again. The receiver marks the owner itself, with the first message, so that an erasure finds it."""
    is_delivered = delivered_entries(replica, PERSONAS)
    copies = []
    for entry in entries:
        if entry.kind == Kind.LOG and is_delivered(entry.id):
            copies.append(as_announced(entry))
        elif entry.path != MarkerPath.CHAT_OWNER:
            copies.append(entry)
    return copies


def with_requests(replica: Replica, parcel: Parcel, since: int, after: str = "") -> Parcel:
    """Add a page of the document's idempotency keys: those that sort `after` one, and were logged beyond the position `since`."""
    key = parcel.key
    is_scene = key.collection == SCENES  # replacing a scene's copy also removes its outcomes from the log
    rows = replica.query(_REQUESTS, key.id, after, key.collection, 0 if is_scene else since, PARCEL_REQUESTS)
    requests = []
    outcomes = {}
    for (data,) in rows:
        change = decode_change(data)
        requests.append((change.request, change.fingerprint))
        if is_scene and (outcome := outcome_entry(change.adds)):
            outcomes[change.request] = outcome
    return replace(parcel, requests=requests, outcomes=outcomes)


async def further_requests(service: DocumentService, parcel: Parcel, since: int) -> AsyncIterator[Parcel]:
    """Yield the pages of idempotency keys that follow the parcel's own. Call it on the event loop."""
    empty = Parcel(parcel.key, [], is_first=False)
    while len(parcel.requests) == PARCEL_REQUESTS:
        last, _ = parcel.requests[-1]
        read = partial(with_requests, parcel=empty, since=since, after=last)
        parcel = await service.on_replica(parcel.key.partition, read, fresh=True)
        yield parcel


def selection_of(parcel: Parcel) -> Selection:
    """The events that installing the parcel must load."""
    selection = Selection()
    if parcel.messages:
        selection.add(MESSAGES, keys=parcel.messages)
    for entry in parcel.entries:
        if entry.key and entry.kind in (Kind.LOG, Kind.TOMBSTONE):
            selection.add(entry.path, keys=[entry.key])
    return selection


def _changes(entries: list[Entry]) -> Iterator[list[Entry]]:
    """Joins the entries of small changes. One that fills a parcel stays alone, since it may be as large as a change can be."""
    joined: list[Entry] = []
    size = 0
    for _, group in groupby(entries, _change_of):
        written = list(group)
        written_size = sum(entry.size() for entry in written)
        if joined and size + written_size > PARCEL_BYTES:
            yield joined
            joined = []
            size = 0
        joined += written
        size += written_size
    if joined:
        yield joined


def _copy(entries: list[Entry], editor: Editor) -> None:
    for entry in entries:
        editor.copy(entry)


def _drop_replaced(messages: list[str], editor: Editor) -> None:
    editor.drop(_replaced_by_update(editor.document, messages))


def install(replica: Replica, parcel: Parcel) -> None:
    key = parcel.key
    if key.collection == PERSONAS:
        record_layout(replica)
    if parcel.messages is not None:
        replica.write(key, Write(partial(_drop_replaced, parcel.messages)))
    for entries in _changes(parcel.entries):
        edit = indexing_conversation(key, partial(_copy, entries), marks_story=parcel.has_story_mark)
        replica.write(key, Write(edit, unlimited=True))
    for request, fingerprint in parcel.requests:
        if request in parcel.outcomes:
            log_outcome(replica, key, request, fingerprint, parcel.outcomes[request])
        elif key.collection != SCENES and not replica.changes_of_request(key, request):
            replica.write(key, Write(lambda editor: None, request=request, fingerprint=fingerprint))


def remove_some(replica: Replica, key: DocumentKey) -> bool:
    """Take one step towards a document without any entry, as if it had never been written. Returns whether it has none left."""
    document = replica.load(key)
    if not document.size:
        if replica.version(key):
            scrub_document(replica, key.id)
        return True
    if not deletion.needs_steps(replica, document):
        entries = list(replica.document(key).entries.values())
        replica.write(key, Write(partial(Editor.drop, entries=entries), stamp=0))
        scrub_document(replica, key.id)
        return True
    if not deletion.drop_derived(replica, key):
        count = deletion.load_oldest(replica, key)
        events = (entry for entry in replica.load(key).entries.values() if entry.kind == Kind.LOG)
        replica.write(key, Write(partial(Editor.drop, entries=list(islice(events, count))), stamp=0))
    return False
