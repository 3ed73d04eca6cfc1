"""How a document holds a room: its Yjs updates, and markers for who may no longer join. These functions run on the storage thread.

An update is one entry of the field `yjs`, or consecutive changes' entries of `yjs_parts` if one change cannot carry it. Markers are
tombstones that cover nothing and that nothing supersedes, so they are invisible and survive deletion and erasure.

The owner merges small updates, up to 128 KiB. A part has 2 MiB, and readers wait for the last one. The marker `yjs_erased` holds an
erasure's time and Yjs client IDs, and `yjs_removed` a user's removal time. The owner refuses a write from an agent that has not yet seen
the room's deletion or erasure.

An agent whose clients have written takes a snapshot from its replica when storage exceeds 1.5 times the replica's size. The snapshot names
the changes that it replaces, so agents that have those do not receive it.
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.json import Decoder, encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import FOREVER, Change, Entry, Kind, is_covered
from agent.documents.interface.jobs import Replica, Write
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import MarkerPath
from agent.documents.yjs.admission import Admission
from agent.documents.yjs.encoding import MalformedError
from agent.documents.yjs.update import merge, parse

COLLECTION: Final = "rooms"
FIELD: Final = ("yjs",)
PARTS: Final = ("yjs_parts",)
PART_BYTES: Final = 2 * 1024 * 1024
SMALL_ENTRIES_MAX: Final = 64
MERGED_BYTES_MAX: Final = 128 * 1024
"""Merging parses the updates, while other requests wait."""
ERASED_CLIENTS_MAX: Final = 200_000


class Label(Struct, frozen=True, array_like=True):
    """The key of an entry that is a part or a snapshot."""

    index: int = 0
    count: int = 1
    replaces: dict[str, int] | None = None
    """A snapshot has nothing new for a reader that has these changes."""


class Stored(NamedTuple):
    entries: list[Entry]
    replaces: dict[str, int] | None

    def update(self) -> bytes:
        return b"".join([entry.value for entry in self.entries])


_since = attrgetter("since")
_decode_label = Decoder(Label).decode
_decode_erasure = Decoder(tuple[float, list[int]]).decode


def entries_of(document: Document) -> list[Entry]:
    return document.field(FIELD).entries(Kind.YJS) + document.field(PARTS).entries(Kind.YJS)


def since_of(entries: Iterable[Entry]) -> int | None:
    """Identifies the lifetime of the content. Compaction preserves it, and a deletion does not."""
    return min(map(_since, entries), default=None)


def stored_updates(entries: Iterable[Entry]) -> list[Stored]:
    """The Yjs updates in the order of their writes, without those whose last parts are still replicating."""
    groups: dict[tuple[str, int, int], list[Entry]] = defaultdict(list)
    found = []
    for entry in sorted(entries, key=Entry.order):
        label = _decode_label(entry.key) if entry.key else Label()
        group = groups[entry.id[0], entry.id[1] - label.index, entry.id[2] if label.count == 1 else 0]
        group.append(entry)
        if len(group) == label.count:
            found.append(Stored(group, label.replaces))
    return found


def write_update(replica: Replica, key: DocumentKey, update: bytes, replaces: dict[str, int] | None = None) -> Change:
    """Store a Yjs update. With `replaces`, the update is a snapshot that takes the place of those changes' entries."""
    count = max(-(-len(update) // PART_BYTES), 1)

    def add(index: int, editor: Editor) -> None:
        entries = entries_of(editor.document)
        since = since_of(entries) or editor.stamp
        if replaces is None:
            _merge_small(editor, since)
        elif index == count - 1:
            editor.drop([entry for entry in entries if is_covered(entry, replaces)])
        label = encode(Label(index, count, replaces)).decode() if count > 1 or replaces is not None else ""
        editor.put(Kind.YJS, PARTS if count > 1 else FIELD, label, update[index * PART_BYTES : (index + 1) * PART_BYTES], since)

    return [replica.write(key, Write(partial(add, index), unlimited=True)) for index in range(count)][-1]


def _merge_small(editor: Editor, since: int) -> None:
    """Only similar sizes merge, so each byte is rewritten a logarithmic number of times."""
    if len(editor.document.entries) < SMALL_ENTRIES_MAX:
        return
    entries = editor.document.field(FIELD).entries(Kind.YJS)
    small = [entry for entry in entries if entry.size() < MERGED_BYTES_MAX // 2]
    small.sort(key=Entry.size)
    if len(small) < SMALL_ENTRIES_MAX:
        return
    chosen: list[Entry] = []
    size = 0
    for entry in small:
        if size + entry.size() > MERGED_BYTES_MAX or (len(chosen) >= SMALL_ENTRIES_MAX // 2 and entry.size() > size):
            break
        chosen.append(entry)
        size += entry.size()
    with suppress(MalformedError):  # the next snapshot drops it
        merged = merge([parse(entry.value) for entry in chosen]).encode()
        editor.drop(chosen)
        editor.put(Kind.YJS, FIELD, "", merged, since)


def markers_of(document: Document) -> list[Entry]:
    return [entry for entry in document.entries.values() if entry.since == FOREVER]


def admission_of(markers: Iterable[Entry]) -> Admission:
    erased_at = 0.0
    clients = set[int]()
    removed = dict[str, float]()
    for marker in markers:
        if marker.path == MarkerPath.ROOM_ERASED:
            time, more = _decode_erasure(marker.value)
            erased_at = max(erased_at, time)
            clients.update(more)
        else:
            removed[marker.path[1]] = max(removed.get(marker.path[1], 0.0), float(marker.value))
    return Admission(erased_at, frozenset(clients), removed)


def mark_removed(editor: Editor, user: str, time: float) -> None:
    path = (*MarkerPath.ROOM_REMOVED_USER, user)
    earlier = [marker for marker in markers_of(editor.document) if marker.path == path]
    editor.drop(earlier)
    editor.put(Kind.TOMBSTONE, path, "", encode(max([time, *(float(marker.value) for marker in earlier)])), FOREVER)


def mark_erased(editor: Editor, entries: Iterable[Entry], time: float) -> None:
    """Remember who wrote the updates among these entries, if there are any."""
    clients: set[int] = set()
    updates = stored_updates(entry for entry in entries if entry.kind == Kind.YJS)
    for stored in updates:
        with suppress(MalformedError):
            clients.update(parse(stored.update()).runs)
    if updates:
        editor.put(Kind.TOMBSTONE, MarkerPath.ROOM_ERASED, "", encode([time, [*clients][:ERASED_CLIENTS_MAX]]), FOREVER)
