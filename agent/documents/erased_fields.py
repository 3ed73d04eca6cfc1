"""Notes in a shared document which fields erasures have changed, so that a stale copy of it can be refused.

The note is a marker, so it replicates and outlasts a restart. It holds digests, since a field's name may be personal.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Final

from msgspec.msgpack import Decoder, encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import FieldPath
from agent.documents.stored_names import MarkerPath

FIELDS_MAX: Final = 100
"""Of one document. One is enough to recognize a stale copy."""
DIGEST_BYTES: Final = 8
_decode: Final = Decoder(dict[bytes, float]).decode


def record(editor: Editor, paths: Iterable[FieldPath], now: float) -> None:
    times = _times(editor.document) | {_digest(path): now for path in paths}
    latest = sorted(times, key=times.__getitem__)[-FIELDS_MAX:]
    editor.drop(editor.document.markers(MarkerPath.ERASED_FIELDS))
    editor.mark(MarkerPath.ERASED_FIELDS, encode({digest: times[digest] for digest in latest}))


def any_in(document: Document, value: object, since: float) -> bool:
    """Whether the value has a field that an erasure has changed since that time."""
    erased = {digest for digest, erased_at in _times(document).items() if erased_at >= since}
    return bool(erased) and any(_digest(path) in erased for path in _paths(value, ()))


def _times(document: Document) -> dict[bytes, float]:
    """By digest, the Unix time of a field's last erasure. Replicas that erase concurrently leave a marker each."""
    times: dict[bytes, float] = {}
    for marker in document.markers(MarkerPath.ERASED_FIELDS):
        for digest, erased_at in _decode(marker.value).items():
            times[digest] = max(erased_at, times.get(digest, 0.0))
    return times


def _digest(path: FieldPath) -> bytes:
    return blake2b(encode(path), digest_size=DIGEST_BYTES).digest()


def _paths(value: object, parent: FieldPath) -> Iterator[FieldPath]:
    if isinstance(value, dict):
        for name, child in value.items():
            if child is not None:
                yield (*parent, name)
                yield from _paths(child, (*parent, name))
