"""A format 2 scene's documents. These functions run on the storage thread of the partition's owner.

The document `NAME/@GROUP` holds the scene's state, and `NAME/@GROUP/GENERATION.SEQUENCE` one event each. A change takes three steps:

1. Its content is stored as a *draft* in the scene's document.
2. Consensus decides whether it is the next change, by pointing to it.
3. It is *settled*: the draft becomes an event, and the state advances.

Only settled changes are acknowledged or shown. Every request settles the pointer that it reads, which completes the work of an agent
that crashed after step 2. A draft from a crash before step 2 is never shown, and a later change drops it.
"""

from functools import partial
from typing import Final

from msgspec import Raw, Struct
from msgspec.json import Decoder, encode
from msgspec.structs import replace

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.subjects import Fence, erased_owners
from agent.documents.keys import DocumentKey, check_name
from agent.roleplay.scenes.extension import COLLECTION as COLLECTION
from agent.roleplay.scenes.model import EMPTY, NULL, Change, SceneEvent, SceneState, erased_event
from agent.roleplay.scenes.ordering import Pointer
from agent.runtime.api.errors import ApiError

PAGE_BYTES: Final = 4 * 1024 * 1024
PREFETCH_EVENTS: Final = 32
PURGE_EVENTS: Final = 200
ORPHAN_S: Final = 3600.0
"""Far longer than a pointer lives."""
_LOGGED_AGAIN: Final = "\n"
"""Follows an idempotency key that the log already has without its outcome, as after a move. No client can send it."""
_HEAD: Final = ("state",)
_EVENT: Final = ("event",)
_DRAFTS: Final = "drafts"
_DELETED: Final = "deleted"
"""By generation, the first and last event that a deletion has yet to remove."""


class Head(Struct, frozen=True):
    """A scene after its last settled change."""

    scene: SceneState = EMPTY
    draft: str = ""
    order: int = 0
    generation: int = 0
    """Grows when the scene is deleted or replaced."""
    oldest: int = 1
    turn_started_ms: int = 0
    """The Unix time just before the turn's timer started, or 0 if unknown. It tells watchers when to look, and never ends a turn."""
    copied_from: str = ""
    """If the scene began as a copy of a retired region's, the last `draft` of that original."""
    deleted_ms: int = 0
    """The Unix time of its last deletion."""


class Draft(Struct, frozen=True, omit_defaults=True):
    author: str | None = None
    data: Raw = NULL
    state: SceneState | None = None
    """The resulting state, where it does not follow from the kind of change."""
    oldest: int = 1
    request: str = ""
    fingerprint: bytes = b""
    copied_from: str = ""
    started_ms: int = 0
    """When the work behind the request began, if that is known."""


_decode_head = Decoder(Head).decode
decode_draft = Decoder(Draft).decode
_decode_range = Decoder(tuple[int, int]).decode


def subject_of(author: object) -> str:
    try:
        return check_name("subject", author) if isinstance(author, str) else ""
    except ApiError:  # no erasure can name it either
        return ""


def event_key(key: DocumentKey, generation: int, sequence: int) -> DocumentKey:
    return DocumentKey(key.collection, f"{key.id}/{generation}.{sequence}")


def head_of(document: Document) -> Head:
    """Replicas can settle concurrently, and a late one writes an old state with a new stamp. The order therefore decides."""
    heads = (_decode_head(entry.value) for entry in document.field(_HEAD).entries(Kind.REGISTER))
    return max(heads, key=lambda head: head.order, default=Head())


def _draft_entries(document: Document, draft: str) -> list[Entry]:
    return document.field((_DRAFTS, draft)).entries(Kind.REGISTER)


def is_unsettled(document: Document, pointer: Pointer) -> bool:
    """Whether consensus has committed a change that the document does not show yet.

    False also if the pointer has nothing to build on, because the scene was erased or a failover has lost its documents.
    """
    head = head_of(document)
    return pointer.order > head.order and pointer.previous == head.draft and bool(head.draft or _draft_entries(document, pointer.draft))


def draft_age_s(document: Document, draft: str, now: float) -> float:
    return max((now - physical_ms(entry.stamp) / 1000 for entry in _draft_entries(document, draft)), default=0.0)


def has_deleted_events(document: Document) -> bool:
    return _DELETED in document.root.children


def store_draft(replica: Replica, key: DocumentKey, draft: str, content: bytes, fence: Fence) -> None:
    stored = decode_draft(content)
    subject = subject_of(stored.author) if stored.fingerprint else ""
    is_clients_event = stored.fingerprint and (stored.author is not None or stored.state is not None)  # unlike a timeout or a deletion
    if is_clients_event:
        fence.start.check_deletion(head_of(replica.document(key)).deleted_ms)
        fence.check({subject, *erased_owners(replica, key)}, replica)
    replica.write(key, Write(lambda editor: editor.set((_DRAFTS, draft), Raw(content)), subject))


def drop_draft(replica: Replica, key: DocumentKey, draft: str) -> None:
    if entries := _draft_entries(replica.document(key), draft):
        replica.write(key, Write(partial(Editor.drop, entries=entries)))


def store_event(replica: Replica, key: DocumentKey, generation: int, event: SceneEvent) -> None:
    """A timeout names its player, who may have been erased. It is not that player's data, which would count as their return."""
    if event.kind != "erased":
        edit = partial(Editor.set, path=_EVENT, value=Raw(encode(event)))
        subject = "" if event.kind == "timeout" else subject_of(event.author)
        replica.write(event_key(key, generation, event.sequence), Write(edit, subject))


def settle(replica: Replica, key: DocumentKey, pointer: Pointer) -> None:
    document = replica.document(key)
    if not is_unsettled(document, pointer):
        return
    before = head_of(document)
    entries = _draft_entries(document, pointer.draft)
    draft = decode_draft(entries[0].value) if entries else Draft()  # its author was erased meanwhile
    change = Change(pointer.kind, draft.author, bytes(draft.data))
    head = replace(before, scene=draft.state or change.apply(before.scene), draft=pointer.draft, order=pointer.order)
    if draft.copied_from:
        head = replace(head, copied_from=draft.copied_from)
    if pointer.kind == "delete" and entries:
        head = replace(head, deleted_ms=physical_ms(entries[0].stamp))
    replaces_events = pointer.kind in ("delete", "move")
    if replaces_events:
        head = replace(head, generation=before.generation + 1, oldest=draft.oldest, turn_started_ms=0)
    elif entries:
        store_event(replica, key, head.generation, change.event(head.scene))
        if head.scene.turn != before.scene.turn:
            head = replace(head, turn_started_ms=physical_ms(entries[0].stamp))

    def advance(editor: Editor) -> None:
        drafts = editor.document.entries_below((_DRAFTS,))
        cutoff_ms = (replica.store.environment.wall_time() - ORPHAN_S) * 1000
        editor.drop([entry for entry in drafts if entry.path[-1] == pointer.draft or physical_ms(entry.stamp) < cutoff_ms])
        editor.set(_HEAD, head)
        if replaces_events and before.scene.sequence:
            editor.set((_DELETED, str(before.generation)), (before.oldest, before.scene.sequence))

    replica.write(key, Write(advance, request=draft.request, fingerprint=draft.fingerprint))
    purge(replica, key)


def delete_unordered(replica: Replica, key: DocumentKey) -> None:
    """Delete a scene whose consensus group no longer exists. `purge` then removes its events."""
    before = head_of(replica.document(key))
    head = replace(before, scene=EMPTY, order=before.order + 1, generation=before.generation + 1, oldest=1, turn_started_ms=0)

    def delete(editor: Editor) -> None:
        editor.drop(editor.document.entries_below((_DRAFTS,)))
        editor.set(_HEAD, head)
        editor.set((_DELETED, str(before.generation)), (before.oldest, before.scene.sequence))

    if before.scene.sequence:
        replica.write(key, Write(delete))


def earlier_outcome(replica: Replica, key: DocumentKey, request: str) -> tuple[bytes, SceneState] | None:
    """The fingerprint of the settled change with this idempotency key, and the state after it."""
    while request and (changes := replica.changes_of_request(key, request)):
        for change in changes:
            if entry := outcome_entry(change.adds):
                return change.fingerprint, _decode_head(entry.value).scene
        request += _LOGGED_AGAIN
    return None


def log_outcome(replica: Replica, key: DocumentKey, request: str, fingerprint: bytes, outcome: Entry) -> None:
    """Put the outcome of a request in another cell into the log, without changing the scene."""
    request = request.rstrip(_LOGGED_AGAIN)
    if earlier_outcome(replica, key, request) is not None:
        return
    while replica.changes_of_request(key, request):
        request += _LOGGED_AGAIN
    change = replica.write(key, Write(partial(Editor.copy, entry=outcome), request=request, fingerprint=fingerprint))
    replica.write(key, Write(partial(Editor.drop, entries=change.adds), stamp=0))


def outcome_entry(added: list[Entry]) -> Entry | None:
    """Return the entry of a change that holds the scene's state after it."""
    return next((entry for entry in added if entry.path == _HEAD), None)


def purge(replica: Replica, key: DocumentKey) -> None:
    """Remove some of a deleted scene's events."""
    for entry in replica.document(key).entries_below((_DELETED,))[:1]:
        first, last = _decode_range(entry.value)
        end = min(first + PURGE_EVENTS, last + 1)
        for sequence in range(first, end):
            replica.write(event_key(key, int(entry.path[-1]), sequence), Write(Editor.delete))
        rest = partial(Editor.set, path=entry.path, value=(end, last)) if end <= last else partial(Editor.remove, path=entry.path)
        replica.write(key, Write(rest))


def read_events(replica: Replica, key: DocumentKey, generation: int, first: int, last: int) -> list[bytes]:
    """One page, as JSON."""
    events: list[bytes] = []
    size = 0
    for sequence in range(first, last + 1):
        if size > PAGE_BYTES:
            break
        if not len(events) % PREFETCH_EVENTS:
            replica.store.prefetch(event_key(key, generation, ahead) for ahead in range(sequence, last + 1)[:PREFETCH_EVENTS])
        entries = replica.document(event_key(key, generation, sequence)).field(_EVENT).entries(Kind.REGISTER)
        events.append(max(entries, key=Entry.order).value if entries else encode(erased_event(sequence)))
        size += len(events[-1])
    return events
