"""Documents of raw Yjs updates, for rooms. Only the owner and the agents that follow a document do any work for it."""

import asyncio
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.core.clocks.vector import descends
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError
from agent.documents.crdt.entries import Change, is_covered
from agent.documents.interface.changes import Broadcasts, ChangeStream, ChangeStreams, Notice, Topic
from agent.documents.interface.jobs import Need, Replica, Write
from agent.documents.interface.owners import Forwarder, Operation, timeout_error
from agent.documents.interface.service import DocumentsConfig, DocumentService, Edit, check_collection
from agent.documents.keys import DocumentKey, check_name
from agent.documents.yjs.admission import Admission
from agent.documents.yjs.versions import RoomVersion
from agent.roleplay.rooms.interfaces import Subscriber
from agent.roleplay.rooms.storage.entries import (
    COLLECTION,
    FIELD,
    Stored,
    admission_of,
    entries_of,
    mark_removed,
    markers_of,
    since_of,
    stored_updates,
    write_update,
)
from agent.roleplay.rooms.storage.versions import DELETE, LIST, LOAD, SAVE, Query, VersionStorage
from agent.runtime.api.errors import ApiError

TIMEOUT_S: Final = 10.0
POLL_S: Final = 20.0
RETRY_S: Final = 0.5


class Position(Struct, frozen=True, array_like=True):
    """What a follower has of a document."""

    held: dict[str, int] = {}
    """The last change from each origin."""
    since: int | None = None
    """Identifies the lifetime of the content."""
    markers: bytes = b""
    """A hash of them."""
    erased_at: float = 0.0

    def has_ended(self, current: Position) -> bool:
        """Whether the content was deleted or erased after this position."""
        is_replaced = self.since is not None and (current.since is None or current.since > self.since)
        return is_replaced or current.erased_at > self.erased_at


class Poll(Struct, frozen=True, array_like=True):
    key: DocumentKey
    position: Position = Position()
    wait_s: float = 0.0


class News(Struct, frozen=True, array_like=True):
    updates: list[bytes]
    position: Position
    stored_bytes: int
    admission: Admission | None
    """None if it is unchanged."""
    is_remote: bool = False
    """The room is in another cell, so no change stream reports its edits."""


class Append(Struct, frozen=True, array_like=True):
    key: DocumentKey
    position: Position
    update: bytes
    is_snapshot: bool = False
    """It replaces what the position holds."""


class Removal(Struct, frozen=True, array_like=True):
    key: DocumentKey
    user: str
    time: float


_POLL: Final = Operation("yjs.poll", Poll, News)
_APPEND: Final = Operation("yjs.append", Append, bool)
_REMOVE: Final = Operation("yjs.remove", Removal, bool)


def _lifetime(known: Position, document: Document) -> tuple[Position, Admission | None]:
    """The position with the document's current lifetime and markers, and its admission if they have changed."""
    markers = markers_of(document)
    marker_ids = sorted(marker.id for marker in markers)
    digest = blake2b(encode(marker_ids), digest_size=8).digest() if markers else b""
    admission = None if digest == known.markers else admission_of(markers)
    erased_at = admission.erased_at if admission else known.erased_at
    return Position(known.held, since_of(entries_of(document)), digest, erased_at), admission


def _updates_beyond(held: dict[str, int], document: Document) -> list[Stored]:
    return stored_updates(entry for entry in entries_of(document) if not is_covered(entry, held))


def _news(known: Position, document: Document) -> News:
    """What a follower at this position lacks."""
    position, admission = _lifetime(known, document)
    held = dict(known.held)
    updates = []
    for stored in _updates_beyond(known.held, document):
        origin, sequence, _ = stored.entries[-1].id
        held[origin] = max(held.get(origin, 0), sequence)
        is_known_snapshot = stored.replaces is not None and descends(known.held, stored.replaces)
        if not is_known_snapshot:
            updates.append(stored.update())
    stored_bytes = sum(len(entry.value) for entry in entries_of(document))
    return News(updates, replace(position, held=held), stored_bytes, admission)


def _write(append: Append, replica: Replica) -> Change:
    """Store an update or a snapshot, unless its sender has missed a deletion or another snapshot."""
    document = replica.document(append.key)
    current, _ = _lifetime(append.position, document)
    if append.position.has_ended(current):
        raise EditError("deleted", "the room was deleted")
    if not append.is_snapshot:
        return write_update(replica, append.key, append.update)
    held = append.position.held
    if any(stored.replaces is not None for stored in _updates_beyond(held, document)):
        raise EditError("conflict", "another agent has just stored a snapshot")
    return write_update(replica, append.key, append.update, held)


async def _call[Q, R](forwarder: Forwarder, key: DocumentKey, operation: Operation[Q, R], query: Q, wait_s: float = 0.0) -> R:
    deadline = asyncio.get_running_loop().time() + wait_s + TIMEOUT_S
    try:
        async with asyncio.timeout_at(deadline + RETRY_S):
            return await forwarder.call(key.partition, operation, query, deadline)
    except TimeoutError:
        raise await timeout_error(forwarder, key.partition) from None


class Following:
    """One document's updates, from `load` until `close`. Failures raise ApiError."""

    def __init__(self, forwarder: Forwarder, stream: ChangeStream, key: DocumentKey, follower: Subscriber) -> None:
        self.stored_bytes = 0
        self._stream = stream
        self._forwarder = forwarder
        self._key = key
        self._follower = follower
        self._position = Position()
        self._own = b""
        self._task: asyncio.Task[None] | None = None
        self._closed = False
        self._is_remote = False
        self._must_poll = asyncio.Event()
        self._early_edits: list[Edit] | None = None
        """During a poll, the edits that have been pushed."""

    @property
    def lifetime(self) -> bytes:
        """Equal at two agents unless one has missed a deletion or an erasure. Empty while nothing is stored."""
        position = self._position
        return b"" if position.since is None else encode((position.since, position.erased_at))

    async def load(self) -> list[bytes]:
        """The stored updates, which may overlap and depend on later ones."""
        news = await _call(self._forwarder, self._key, _POLL, Poll(self._key))
        if not self._closed:
            self._advance(news)
            self._task = asyncio.create_task(self._follow())
        return news.updates

    async def append(self, update: bytes) -> None:
        """Durably store an update that the caller has validated."""
        self._own = blake2b(update).digest()  # an echo of an earlier one is harmless
        await _call(self._forwarder, self._key, _APPEND, Append(self._key, self._position, update))

    async def replace(self, snapshot: bytes) -> None:
        """Store a snapshot in place of everything that has been delivered so far, which it must include."""
        await _call(self._forwarder, self._key, _APPEND, Append(self._key, self._position, snapshot, is_snapshot=True))

    def close(self) -> None:
        self._closed = True
        if self._task is not None:
            self._task.cancel()

    def _advance(self, news: News) -> None:
        self._position = news.position
        self.stored_bytes = news.stored_bytes
        self._is_remote = news.is_remote
        if news.is_remote:
            self._must_poll.set()
        if news.admission is not None:
            self._follower.on_admission(news.admission)

    async def _follow(self) -> None:
        """The partition's change stream brings ordinary edits. Anything else that happens to the document takes a poll."""
        topic = Topic(self._key.collection, self._key.id, is_prefix=False)
        self._stream.add(topic, self._on_notice)
        self._must_poll.set()
        try:
            while True:
                try:
                    await self._poll_when_needed(topic)
                except ApiError:
                    await asyncio.sleep(RETRY_S)
        finally:
            self._stream.remove(topic, self._on_notice)

    async def _poll_when_needed(self, topic: Topic) -> None:
        await self._must_poll.wait()
        await self._stream.confirm(topic)
        while self._is_remote and not self._closed:
            self._deliver(await self._poll(POLL_S))
        self._must_poll.clear()
        early_edits = self._early_edits = []
        try:
            self._deliver(await self._poll(0.0))
        except ApiError:
            self._must_poll.set()
            raise
        finally:
            self._early_edits = None
        self._apply(early_edits)

    async def _poll(self, wait_s: float) -> News:
        return await _call(self._forwarder, self._key, _POLL, Poll(self._key, self._position, wait_s), wait_s)

    def _on_notice(self, partition: int, notice: Notice) -> None:
        if notice.edits is None:
            self._must_poll.set()
        elif self._early_edits is not None:
            self._early_edits += notice.edits
        else:
            self._apply(notice.edits)

    def _apply(self, edits: list[Edit]) -> None:
        """Once a poll is due, edits wait for it, since the position must not pass a change that has not been delivered."""
        for edit in edits:
            position = self._position
            if self._must_poll.is_set() or self._closed:
                return
            if edit.sequence <= position.held.get(edit.origin, 0):
                continue
            is_ordinary = all(entry.path == FIELD and not entry.key and entry.since == position.since for entry in edit.added)
            if edit.removed_events or not is_ordinary:
                self._must_poll.set()
                return
            updates = [entry.value for entry in edit.added]
            reached = replace(position, held={**position.held, edit.origin: edit.sequence})
            self._deliver(News(updates, reached, self.stored_bytes + sum(map(len, updates)), None))

    def _deliver(self, news: News) -> None:
        if self._position.has_ended(news.position):
            self._follower.on_deleted()
        if self._closed:
            return
        self._advance(news)
        for update in news.updates:
            if blake2b(update).digest() != self._own:
                self._follower.on_stored(update)


class YjsDocuments:
    """Reaches the rooms' documents from any agent, and implements `RoomRecords`. `service` is None on a client."""

    def __init__(
        self,
        config: DocumentsConfig,
        region: str,
        forwarder: Forwarder,
        streams: ChangeStreams,
        service: DocumentService | None,
        broadcasts: Broadcasts,
    ) -> None:
        self._streams = streams
        self.broadcasts = broadcasts
        self._config = config
        self._region = region
        self._forwarder = forwarder
        self._loop = asyncio.get_running_loop()
        if service is not None:
            VersionStorage(forwarder, service)
            forwarder.handle(_POLL, partial(self._serve_poll, service))
            forwarder.handle(_APPEND, partial(self._serve_append, service))
            forwarder.handle(_REMOVE, partial(self._serve_removal, service))

    def key(self, collection: str, name: str) -> DocumentKey:
        """The key of a room's document. Raises ApiError for a bad name, or a collection that this region may not store."""
        return DocumentKey(check_collection(self._config, self._region, collection), check_name("document ID", name))

    def follow(self, collection: str, name: str, follower: Subscriber) -> Following:
        """Subscribe to a document's updates. Raises ApiError."""
        key = self.key(collection, name)
        return Following(self._forwarder, self._streams[key.partition], key, follower)

    async def remove_user(self, name: str, user: str, time: float) -> None:
        """Record that a user's earlier tokens no longer admit them. Raises ApiError."""
        key = self.key(COLLECTION, name)
        await _call(self._forwarder, key, _REMOVE, Removal(key, user, time))

    async def versions(self, name: str, deadline: float) -> list[RoomVersion]:
        return await self._call_versions(LIST, name, deadline)

    async def save_version(self, name: str, version: str, snapshot: bytes, request: str, deadline: float) -> list[RoomVersion]:
        return await self._call_versions(SAVE, name, deadline, version, snapshot, request)

    async def load_version(self, name: str, version: str, deadline: float) -> list[bytes]:
        return await self._call_versions(LOAD, name, deadline, version)

    async def delete_version(self, name: str, version: str, deadline: float) -> bool:
        return await self._call_versions(DELETE, name, deadline, version)

    async def _call_versions[R](
        self, operation: Operation[Query, R], name: str, deadline: float, version: str = "", snapshot: bytes = b"", request: str = ""
    ) -> R:
        room = self.key(COLLECTION, name)
        return await self._forwarder.call(room.partition, operation, Query(room, version, snapshot, request), deadline)

    async def _serve_poll(self, service: DocumentService, poll: Poll, peer: str) -> News:
        key = service.key(*poll.key)
        end = self._loop.time() + poll.wait_s
        await service.wait_joined(self._loop.time() + TIMEOUT_S)
        if peer:
            self.broadcasts.add_poller(key, peer, POLL_S + TIMEOUT_S)
        while True:
            with service.watching(key) as changed:
                news = (await service.inspect(key, partial(_news, poll.position))).value
                if news.position != poll.position or self._loop.time() >= end:
                    return news
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(end):
                        await changed.wait()

    async def _serve_append(self, service: DocumentService, append: Append, peer: str) -> bool:
        await service.wait_joined(self._loop.time() + TIMEOUT_S)
        await service.transact(service.key(*append.key), partial(_write, append), Need(append.key), can_wait=not append.is_snapshot)
        return True

    async def _serve_removal(self, service: DocumentService, removal: Removal, peer: str) -> bool:
        await service.wait_joined(self._loop.time() + TIMEOUT_S)
        await service.write(service.key(*removal.key), Write(partial(mark_removed, user=removal.user, time=removal.time), unlimited=True))
        return True
