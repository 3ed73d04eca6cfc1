"""Notes in a shared document which fields erasures have changed, so that a stale copy of it can be refused.

The note is a marker, so it replicates and outlasts a restart. It holds digests, since a field's name may be personal.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Final, NamedTuple

from msgspec.msgpack import Decoder, encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import FieldPath
from agent.documents.stored_names import MarkerPath

FIELDS_MAX: Final = 100
"""Of one document. One is enough to recognize a stale copy."""
DIGEST_BYTES: Final = 8


class Erased(NamedTuple):
    time: float
    is_named_after_user: bool
    """Its path has the erased user's ID, as in `members.ann`."""


_decode: Final = Decoder(dict[bytes, Erased]).decode


def record(editor: Editor, user: str, paths: Iterable[FieldPath], now: float) -> None:
    notes = _notes(editor.document) | {_digest(path): Erased(now, user in path) for path in paths}
    latest = sorted(notes, key=notes.__getitem__)[-FIELDS_MAX:]
    editor.drop(editor.document.markers(MarkerPath.ERASED_FIELDS))
    editor.mark(MarkerPath.ERASED_FIELDS, encode({digest: notes[digest] for digest in latest}))


def found_in(document: Document, value: object) -> dict[FieldPath, Erased]:
    """The value's fields that an erasure has changed."""
    notes = _notes(document)
    if not notes:
        return {}
    return {path: note for path in _paths(value, ()) if (note := notes.get(_digest(path)))}


def _notes(document: Document) -> dict[bytes, Erased]:
    """By digest, a field's last erasure. Replicas that erase concurrently leave a marker each."""
    notes: dict[bytes, Erased] = {}
    for marker in document.markers(MarkerPath.ERASED_FIELDS):
        for digest, note in _decode(marker.value).items():
            notes[digest] = max(note, notes.get(digest, note))
    return notes


def _digest(path: FieldPath) -> bytes:
    return blake2b(encode(path), digest_size=DIGEST_BYTES).digest()


def _paths(value: object, parent: FieldPath) -> Iterator[FieldPath]:
    if isinstance(value, dict):
        for name, child in value.items():
            if child is not None:
                yield (*parent, name)
                yield from _paths(child, (*parent, name))
