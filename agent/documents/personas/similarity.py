"""Similarity recall through Qdrant.

The index is derived data. A recall first indexes whatever is missing, and a background task deletes the vectors of removed memories.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property, partial
from typing import Final, TypeVar
from uuid import NAMESPACE_OID, uuid5

from qdrant_client import QdrantClient, models

from agent.core.crdt.entries import Entry
from agent.documents.personas import model
from agent.documents.replica import Replica
from agent.documents.service import DocumentService
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import NO, ApiError

T = TypeVar("T")
LOCAL: Final = "local"
BATCH: Final = 64


def _uuid(*parts: object) -> str:
    return str(uuid5(NAMESPACE_OID, repr(parts)))


class SimilarityIndex:
    """One Qdrant collection per store and vector size. Points hold a vector and a hash of the persona's name, but no text."""

    def __init__(self, service: DocumentService) -> None:
        self._service = service
        self._config = service.config.personas
        self._thread = ThreadPoolExecutor(1, "qdrant")
        self._may_hold_vectors = self._config.qdrant != LOCAL

    @cached_property
    def _client(self) -> QdrantClient:
        if self._config.qdrant == LOCAL:
            return QdrantClient(":memory:")
        return QdrantClient(url=self._config.qdrant, api_key=self._config.qdrant_api_key or None, timeout=5, check_compatibility=False)

    @property
    def _prefix(self) -> str:
        return f"pilotfish-{self._service.state.lineage}-"

    async def _call(self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.wrap_future(self._thread.submit(work))
        except Exception as error:  # the client's errors have no common base class
            raise ApiError(503, "similarity_unavailable", f"Qdrant failed: {error}", NO) from None

    async def search(self, document: str, candidates: dict[str, Entry], vector: list[float], limit: int) -> list[tuple[str, float]]:
        """The nearest candidates of the same size, as memory ID and cosine similarity."""
        self._may_hold_vectors = True
        return await self._call(partial(self._search, document, candidates, vector, limit)) if candidates else []

    def _search(self, document: str, candidates: dict[str, Entry], vector: list[float], limit: int) -> list[tuple[str, float]]:
        client, collection = self._client, f"{self._prefix}{len(vector)}"
        memories = {_uuid(document, entry.id): memory for memory, entry in candidates.items()}
        exists = client.collection_exists(collection)
        indexed = {point.id for point in client.retrieve(collection, list(memories), with_payload=False)} if exists else set()
        missing = [
            models.PointStruct(id=point, vector=embedding, payload={"owner": _uuid(document)})
            for point in memories.keys() - indexed
            if len(embedding := model.unpack_embedding(candidates[memories[point]])) == len(vector)
        ]
        if not indexed and not missing:
            return []
        if not exists:
            client.create_collection(collection, models.VectorParams(size=len(vector), distance=models.Distance.COSINE))
            if self._config.qdrant != LOCAL:
                client.create_payload_index(collection, "owner", models.PayloadSchemaType.KEYWORD)
        for start in range(0, len(missing), BATCH):
            client.upsert(collection, missing[start : start + BATCH])
        live = models.Filter(must=models.HasIdCondition(has_id=list(memories)))
        nearest = client.query_points(collection, vector, query_filter=live, limit=limit).points
        return [(memories[str(point.id)], point.score) for point in nearest]

    def _prune(self, document: str, live: dict[str, Entry]) -> None:
        removed = models.Filter(
            must=models.FieldCondition(key="owner", match=models.MatchValue(value=_uuid(document))),
            must_not=models.HasIdCondition(has_id=[_uuid(document, entry.id) for entry in live.values()]) if live else None,
        )
        for collection in self._client.get_collections().collections:
            if collection.name.startswith(self._prefix):
                self._client.delete(collection.name, removed)

    async def run(self) -> None:
        """Follow changed memories until cancelled. Starting from the beginning covers removals that a crash interrupted."""
        service, cursors = self._service, dict[int, int]()
        try:
            while True:
                await asyncio.sleep(1.0)
                if self._config.qdrant == LOCAL or service.state.leads or service.state.owned:
                    for partition in filter(service.serves, service.partitions):
                        with suppress(ApiError, NotOwnerError):
                            await self._follow(partition, cursors)
        finally:
            self._thread.shutdown(wait=False, cancel_futures=True)

    async def _follow(self, partition: int, cursors: dict[int, int]) -> None:
        select = "SELECT revision, id FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ?"

        def changed(replica: Replica) -> list[tuple[int, str]]:
            after = cursors.setdefault(partition, 0)
            rows = replica.query(select + " ORDER BY revision LIMIT 256", model.COLLECTION, after) if after != replica.revision else []
            if not rows:
                cursors[partition] = replica.revision
            return rows

        while rows := await self._service.on_replica(partition, changed):
            for revision, name in rows:
                if name.endswith(model.MEMORIES_SUFFIX) and self._may_hold_vectors:
                    live = await self._service.inspect((model.COLLECTION, name), model.embeddings)
                    await self._call(partial(self._prune, name, live.value))
                cursors[partition] = revision
