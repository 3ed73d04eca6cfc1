"""Reads that produce API responses. They run on the storage thread."""

import time
from typing import Final

from msgspec import Raw, Struct
from msgspec.json import encode

from agent.documents.crdt.conditions import etag
from agent.documents.crdt.document import Document
from agent.documents.crdt.render import Renderer
from agent.documents.keys import DocumentKey, public
from agent.documents.replica import Replica

PAGE_BYTES: Final = 4 * 1024 * 1024
PREFETCH_DOCUMENTS: Final = 32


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
        if self.expires_at is not None and self.expires_at <= time.time():  # its deletion may be a moment behind
            return Rendered(self.collection, self.id, None, b"[]").response()
        value = self.value and Raw(self.value)
        response: dict[str, object] = {
            "collection": self.collection,
            "id": public(self.id),
            "value": value,
            "conflicts": Raw(self.conflicts),
        }
        if self.etag:
            response["etag"] = self.etag
        if self.expires_at:
            response["expires_at"] = self.expires_at
        return response


def render(replica: Replica, key: DocumentKey, document: Document) -> Rendered:
    renderer = Renderer(replica.store.resolvers.get(key.collection, {}))
    value = encode(renderer.value(document.root) or {}) if document.exists else None
    return Rendered(*key, value, encode(renderer.conflicts), etag(document), document.expires_at)


class ExportPart(Struct, frozen=True, array_like=True):
    documents: list[Rendered]
    more: bool
    rooms: dict[int, list[bytes]] = {}
    """Always empty. It is part of the wire format."""
