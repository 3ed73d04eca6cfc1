"""Similarity recall through Qdrant.

The index is derived data: each owner copies its partitions' changes to it, and records there how far it came. Recall uses the built-in
scan while Qdrant is behind or unavailable.

Qdrant may come back empty at any moment, and any owner may then create the collections again. A cursor therefore names the *epoch* in
which its copying began, a random value that is lost with the data.
A search counts only if the epoch and the cursors are unchanged after it.
"""

import asyncio
import secrets
import ssl
import struct
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit
from uuid import NAMESPACE_OID, uuid5

import httpx
from qdrant_client import QdrantClient, models

from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import FORMAT, DocumentService, NotOwnerError
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.indexes.memory_model import StoredMemory
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.outbound_http import route_httpx_request
from agent.runtime.trust import accept_plain_authorities

STEP_DOCUMENTS: Final = 64
SEARCH_S: Final = 1.0
PAUSE_S: Final = 10.0
"""How long recall avoids Qdrant after a failure."""


class Cursor(NamedTuple):
    """Qdrant has a partition's changes up to `revision`, if it still has this epoch."""

    epoch: str
    revision: int


class Copied(NamedTuple):
    """What this agent knows of a partition that has no change left to copy up to `revision`."""

    identity: str
    revision: int
    cursor: Cursor | None
    """None if the partition has never had a memory."""


def _uuid(*parts: object) -> str:
    return str(uuid5(NAMESPACE_OID, repr(parts)))


_EPOCH: Final = _uuid("epoch")


def tls_context() -> ssl.SSLContext:
    return accept_plain_authorities(httpx.create_ssl_context())


def default_port(url: str) -> int:
    """For a URL without a port. Qdrant itself serves plain HTTP on 6333, and TLS usually ends at a proxy."""
    return 443 if urlsplit(url).scheme == "https" else 6333


def _changed(after: int, replica: Replica) -> tuple[list[tuple[int, str]], int]:
    """The next changed memories, and the partition's revision."""
    if after == replica.revision or COLLECTION not in replica.clocks:
        return [], replica.revision
    return id_scans.changed(replica, COLLECTION, after, STEP_DOCUMENTS, containing="/memories"), replica.revision


def _having(**payload: str) -> models.Filter:
    """A filter for the points with all of these payload values."""
    conditions: list[models.Condition] = []
    for key, value in payload.items():
        conditions.append(models.FieldCondition(key=key, match=models.MatchValue(value=value)))
    return models.Filter(must=conditions)


def _floats(vector: bytes) -> list[float]:
    return list(struct.unpack(f"<{len(vector) // 4}f", vector))


class QdrantIndex:
    """One Qdrant collection per store and vector size. Points hold a vector and hashes of names, but no text."""

    def __init__(self, service: DocumentService, config: ChatConfig) -> None:
        self._service = service
        self._indexed: set[str] = set()
        self._config = config
        self._thread = ThreadPoolExecutor(1, "qdrant")
        self._following: dict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._copied: dict[int, Copied] = {}
        self._failed_at = -PAUSE_S

    @cached_property
    def _client(self) -> QdrantClient:
        return QdrantClient(
            url=self._config.qdrant,
            port=default_port(self._config.qdrant),
            api_key=self._config.qdrant_api_key or None,
            timeout=5,
            verify=tls_context(),
            check_compatibility=False,
            event_hooks={"request": [route_httpx_request]},
        )

    @property
    def _identity(self) -> str:
        """Revisions mean something else after either part has changed."""
        return f"{self._service.state.id}.{FORMAT}"

    @property
    def _prefix(self) -> str:
        return f"pilotfish-{self._service.state.lineage}-"

    async def _call[T](self, work: Callable[[], T]) -> T:
        try:
            result = await asyncio.wrap_future(self._thread.submit(work))
        except Exception as error:  # the client's errors have no common base class
            self._on_failure(str(error))
            raise ApiError(503, "similarity_unavailable", f"Qdrant failed: {error}", NO) from None
        if not self._is_paused:
            self._service.stats.qdrant_error = ""
        return result

    @property
    def _is_paused(self) -> bool:
        return time.monotonic() - self._failed_at <= PAUSE_S

    def _on_failure(self, text: str) -> None:
        stats = self._service.stats
        stats.qdrant_failures += 1
        stats.qdrant_error = " ".join(text.split())
        if not self._is_paused:
            self._service.log.warning("qdrant_failed", text=text)
            self._failed_at = time.monotonic()

    async def search(self, persona: str, user: str, vector: bytes, limit: int, partitions: list[int]) -> list[str] | None:
        """The documents in these partitions with the nearest vectors of the same size. None if Qdrant cannot tell now."""
        if self._is_paused:
            return None
        try:
            async with asyncio.timeout(SEARCH_S):
                if not all([await self.follow(feed) for feed in partitions]):
                    return None
                cursors = {feed: self._copied.get(feed) for feed in partitions}
                found = await self._call(partial(self._search, persona, user, vector, limit))
                if found is not None and await self._call(partial(self._still_has, cursors)):
                    return [name for name in found if partition_of(name) in partitions]
                self._copied.clear()  # Qdrant may have lost its data
        except TimeoutError:
            self._on_failure(f"a search took more than {SEARCH_S:g} s")  # otherwise every recall would wait as long
        except ApiError:
            pass
        return None

    def _search(self, persona: str, user: str, vector: bytes, limit: int) -> list[str] | None:
        collection = f"{self._prefix}{len(vector) // 4}"
        if not self._client.collection_exists(collection):
            return None
        wanted = _having(user=_uuid(persona, user))
        points = self._client.query_points(collection, _floats(vector), query_filter=wanted, limit=limit).points
        payloads = [point.payload for point in points if point.payload]
        return [f"{payload.get('prefix', '')}{persona}/{ids.MEMORIES}/{payload['memory']}" for payload in payloads]

    def _still_has(self, copied: dict[int, Copied | None]) -> bool:
        """Whether Qdrant still holds everything that was copied from these partitions."""
        cursors = {}
        for feed, known in copied.items():
            if known and known.cursor:
                cursors[_uuid(known.identity, feed)] = known.cursor
        stored = self._notes([_EPOCH, *cursors]) if self._client.collection_exists(self._notes_collection) else {}
        epoch = stored.get(_EPOCH, {}).get("epoch")
        for name, cursor in cursors.items():
            if cursor.epoch != epoch or stored.get(name, {}).get("revision", 0) < cursor.revision:
                return False
        return None not in copied.values()

    async def run(self) -> None:
        """Copy changes until cancelled."""
        service = self._service
        try:
            while True:
                await asyncio.sleep(1.0)
                if service.state.leads or service.state.owned:
                    with suppress(ApiError, NotOwnerError):
                        for partition in filter(service.serves, service.partitions):
                            while not await self.follow(partition):
                                pass
        finally:
            self._thread.shutdown(wait=False, cancel_futures=True)

    async def has_followed(self, partitions: list[int]) -> bool:
        """Whether Qdrant has every change that these partitions had applied before the call, such as an erasure."""
        with suppress(ApiError, TimeoutError):
            async with asyncio.timeout(SEARCH_S):
                return all([await self.follow(partition) for partition in partitions])
        return False

    async def follow(self, partition: int) -> bool:
        """Copy a bounded number of changes. Returns whether that was all."""
        service = self._service
        async with self._following[partition]:
            identity = self._identity
            known = self._copied.get(partition)
            if known is None or known.identity != identity:
                known = Copied(identity, 0, None)
            cursor = known.cursor
            rows, end = await service.on_replica(partition, partial(_changed, known.revision))
            if rows:
                cursor = await self._call(partial(self._cursor, identity, partition))
                rows, end = await service.on_replica(partition, partial(_changed, cursor.revision))
            if rows and cursor is not None:
                keys = [DocumentKey(COLLECTION, name) for _, name in rows]
                own = [key for key in keys if memory_model.is_memory(key)]
                found = await service.inspect_each(own, lambda replica, key: memory_model.read(key, replica.document(key))[:1])
                memories = [stored for one in found.value for stored in one]
                await self._call(partial(self._copy, keys, memories))
                cursor = cursor._replace(revision=rows[-1][0])
                await self._call(partial(self._save_note, _uuid(identity, partition), cursor._asdict()))
            if len(rows) < STEP_DOCUMENTS:
                self._copied[partition] = Copied(identity, end, cursor)
            return len(rows) < STEP_DOCUMENTS

    # -- the following run on the client's thread

    @property
    def _notes_collection(self) -> str:
        """Holds the epoch, the cursors, and which vector sizes have a collection."""
        return f"{self._prefix}cursors"

    def _notes(self, names: list[str]) -> dict[str, dict[str, Any]]:
        return {str(point.id): point.payload or {} for point in self._client.retrieve(self._notes_collection, names)}

    def _save_note(self, name: str, payload: dict[str, Any]) -> None:
        self._client.upsert(self._notes_collection, [models.PointStruct(id=name, vector=[1.0], payload=payload)])

    def _begin_epoch(self) -> str:
        epoch = secrets.token_hex(8)
        self._save_note(_EPOCH, {"epoch": epoch})
        return epoch

    def _create(self, collection: str, size: int) -> bool:
        """Returns whether the collection was missing."""
        is_missing = not self._client.collection_exists(collection)
        if is_missing:
            self._indexed.discard(collection)
            self._client.create_collection(collection, models.VectorParams(size=size, distance=models.Distance.COSINE))
        return is_missing

    def _index_payload(self, collection: str) -> None:
        """Qdrant Cloud refuses a filter without an index. An earlier attempt may have stopped after creating the collection."""
        if collection not in self._indexed:
            for field in ("owner", "user"):
                self._client.create_payload_index(collection, field, models.PayloadSchemaType.KEYWORD)
            self._indexed.add(collection)

    def _create_for_vectors(self, size: int) -> None:
        """A collection that is missing for the second time has been lost, and every partition must be copied again."""
        if self._create(f"{self._prefix}{size}", size):
            note = _uuid("size", size)
            if self._notes([note]):
                self._begin_epoch()
            self._save_note(note, {})
        self._index_payload(f"{self._prefix}{size}")

    def _cursor(self, identity: str, partition: int) -> Cursor:
        self._create(self._notes_collection, 1)
        name = _uuid(identity, partition)
        stored = self._notes([_EPOCH, name])
        epoch = stored[_EPOCH]["epoch"] if _EPOCH in stored else self._begin_epoch()
        note = stored.get(name, {})
        return Cursor(epoch, int(note["revision"]) if note.get("epoch") == epoch else 0)

    def _copy(self, changed: list[DocumentKey], memories: list[StoredMemory]) -> None:
        points: dict[int, list[models.PointStruct]] = defaultdict(list)
        for stored in memories:
            persona, _, name = ids.parse(stored.key.id)
            payload = {"owner": _uuid(persona, None), "user": _uuid(persona, stored.memory.user or ""), "memory": name}
            if ids.is_spread(stored.key.id):
                payload["prefix"] = ids.PREFIXES[partition_of(stored.key.id)]
            if vector := _floats(stored.vector()):
                points[len(vector)].append(models.PointStruct(id=_uuid(*stored.key), vector=vector, payload=payload))
        for size, collection in self._vector_collections().items():
            self._index_payload(collection)
            self._delete_outdated(collection, changed, points.get(size, []))
        for size, batch in points.items():
            self._create_for_vectors(size)
            self._client.upsert(f"{self._prefix}{size}", batch)

    def _vector_collections(self) -> dict[int, str]:
        """By vector size."""
        names = {}
        for collection in self._client.get_collections().collections:
            suffix = collection.name.removeprefix(self._prefix)
            if collection.name.startswith(self._prefix) and suffix.isdigit():
                names[int(suffix)] = collection.name
        return names

    def _delete_outdated(self, collection: str, changed: list[DocumentKey], replacements: list[models.PointStruct]) -> None:
        """Delete the changed documents' points, except those that are about to be replaced."""
        kept = {point.id for point in replacements}
        changed_ids = [_uuid(*key) for key in changed]
        removed: list[models.ExtendedPointId] = [point_id for point_id in changed_ids if point_id not in kept]
        if removed:
            self._client.delete(collection, removed)

    def _delete_owned(self, collection: str, owner: str) -> None:
        self._client.delete(collection, _having(owner=_uuid(owner)))
