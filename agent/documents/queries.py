"""Renders documents on the storage thread, and turns the results into API responses."""

import time
from typing import Final

from msgspec import UNSET, Raw, Struct, UnsetType
from msgspec.json import encode
from msgspec.structs import asdict

from agent.documents.crdt.conditions import etag
from agent.documents.crdt.document import Document
from agent.documents.crdt.render import Renderer
from agent.documents.keys import FIRST_PUBLIC, DocumentKey, public
from agent.documents.replica import Replica

PAGE_BYTES: Final = 4 * 1024 * 1024
PREFETCH_DOCUMENTS: Final = 32
_NO_CONFLICTS: Final = Raw(b"[]")


class Rendered(Struct, frozen=True, array_like=True):
    collection: str
    id: str
    value: bytes | None
    """JSON, or None if the document does not exist."""
    conflicts: bytes
    etag: str = ""
    expires_at: float | None = None

    def size(self) -> int:
        return 512 + len(self.id) + len(self.value or b"") + len(self.conflicts)

    def response(self) -> dict[str, object]:
        (item,) = responses_of([self])
        fields = asdict(item)
        return {name: value for name, value in fields.items() if value is not UNSET}


class DocumentItem(Struct, gc=False):
    """A document as the API shows it."""

    collection: str
    id: str
    value: Raw | None
    conflicts: Raw
    etag: str | UnsetType = UNSET
    expires_at: float | UnsetType = UNSET


def responses_of(documents: list[Rendered]) -> list[DocumentItem]:
    now = time.time()
    items = []
    for one in documents:
        name = one.id if one.id >= FIRST_PUBLIC else public(one.id)
        if one.expires_at is not None and one.expires_at <= now:  # its deletion may be a moment behind
            items.append(DocumentItem(one.collection, name, None, _NO_CONFLICTS))
        else:
            value = None if one.value is None else Raw(one.value)
            conflicts = _NO_CONFLICTS if one.conflicts == b"[]" else Raw(one.conflicts)
            items.append(DocumentItem(one.collection, name, value, conflicts, one.etag or UNSET, one.expires_at or UNSET))
    return items


def render(replica: Replica, key: DocumentKey, document: Document) -> Rendered:
    renderer = Renderer(replica.store.resolvers.get(key.collection, {}))
    value = encode(renderer.value(document.root) or {}) if document.exists else None
    conflicts = encode(renderer.conflicts) if renderer.conflicts else b"[]"
    return Rendered(key.collection, key.id, value, conflicts, etag(document), document.expires_at)


class ExportPart(Struct, frozen=True, array_like=True):
    documents: list[Rendered]
    more: bool
    rooms: dict[int, list[bytes]] = {}
    """Always empty. It is part of the wire format."""
    undecided: list[str] = []
    """The collections with documents that may be the subject's."""
