"""Builds a changed document's events from its current state, so a retry never sends data that has been erased since."""

from collections.abc import Sequence, Set
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any, Final

from msgspec import Raw
from msgspec.json import decode, encode

from agent.core.clocks.vector import Vector, descends
from agent.documents.config import DocumentWebhook
from agent.documents.crdt.partial import Selection
from agent.documents.destinations.index_mappings import texts_in
from agent.documents.destinations.interfaces import IndexUpdate, iso_timestamp
from agent.documents.keys import DocumentKey, public
from agent.documents.service import DocumentService, Versioned

VALUE_BYTES_MAX: Final = 1024 * 1024
ITSELF: Final = ""
"""In a search index, the name of the entry for a document as a whole."""


def texts_of(value: object) -> list[str]:
    return list(texts_in(decode(encode(value))))  # parts of it may be raw JSON


def digest_of(part: Raw) -> bytes:
    return blake2b(part, digest_size=12).digest()


@dataclass(frozen=True)
class Event:
    type: str
    key: str
    """The document's collection and public ID."""
    data: dict[str, Any]

    @property
    def parts(self) -> Sequence[Raw]:
        """The items that it adds to a list. Once the receiver has accepted one, a retry leaves it out."""
        return ()

    def id(self, webhook: str, version: Vector) -> str:
        """A retry of an unchanged event has the same ID."""
        source = encode((webhook, sorted(version.items()))) + encode({"type": self.type, "data": self.data})
        return f"msg_{blake2b(source, digest_size=16).hexdigest()}"

    def body(self, changed_at: float) -> bytes:
        return encode({"type": self.type, "timestamp": iso_timestamp(changed_at), "data": self.data})

    def smaller(self) -> list[Event]:
        """The events that replace one which the receiver found too large. Empty if it cannot shrink."""
        if self.data.get("value") is None:
            return []
        return [replace(self, data={"collection": self.data["collection"], "id": self.data["id"]})]

    def after_move(self) -> list[Event]:
        """The events that replace it if its document has moved away. A move looks like a deletion here."""
        return []

    def index_update(self, changed_at: float) -> IndexUpdate:
        """Turn it into an update of a search index, which holds the current state.

        An index that held the events themselves would keep deleted and erased data.
        """
        kind, _, action = self.type.partition(".")
        if action == "deleted":
            return IndexUpdate({ITSELF: None})
        texts = texts_of(self.data.get("value"))
        return IndexUpdate({ITSELF: {"type": kind, "timestamp": iso_timestamp(changed_at), "text": texts, **self.data}})


class Events:
    """Selects and describes the changes that one webhook receives. An application extends it for its own kinds of documents."""

    def __init__(self, config: DocumentWebhook, service: DocumentService) -> None:
        self._config = config
        self._service = service

    def collections(self) -> list[str]:
        """The collections to follow, of those that this region may hold."""
        service = self._service
        return sorted(name for name in self._selected_collections() if service.config.allows(name, service.region))

    def _selected_collections(self) -> set[str]:
        return set(self._config.collections)

    def covers(self, key: DocumentKey) -> bool:
        return public(key.id).startswith(self._config.prefix)

    async def is_unchanged(self, key: DocumentKey, since: Vector) -> bool:
        current = await self._service.inspect(key, lambda document: None, Selection())
        return descends(since, current.version)

    async def must_wait(self, key: DocumentKey, after: Vector) -> bool:
        """Return whether the document may be a copy that a move or a restore has left in this cell."""
        residency = self._service.residency
        return residency is not None and await residency.may_be_outdated(key, after)

    async def of(self, key: DocumentKey, after: dict[str, int], delivered: Set[bytes], *, everything: bool) -> Versioned[list[Event]]:
        """What has changed beyond `after`, without the messages whose digests are in `delivered`. The version is how far that reaches."""
        built = await self._build(key, after, delivered, everything=everything)
        if not await self._has_moved(key):
            return built
        return Versioned([kept for event in built.value for kept in event.after_move()], built.version)

    async def _has_moved(self, key: DocumentKey) -> bool:
        residency = self._service.residency
        return residency is not None and await self._service.on_replica(key.partition, lambda replica: residency.is_away(replica, key))

    async def _build(self, key: DocumentKey, after: dict[str, int], delivered: Set[bytes], *, everything: bool) -> Versioned[list[Event]]:
        document, version, _ = await self._service.read(key)
        data = document.response()
        kind = "document.deleted" if data["value"] is None else "document.changed"
        if document.size() > VALUE_BYTES_MAX:
            data = {"collection": key.collection, "id": public(key.id)}
        return Versioned([Event(kind, f"{data['collection']}/{data['id']}", data)], version)
