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
from agent.documents.service import DocumentService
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

    @cached_property
    def _client(self) -> QdrantClient:
        if self._config.qdrant == LOCAL:
            return QdrantClient(":memory:")
        return QdrantClient(url=self._config.qdrant, api_key=self._config.qdrant_api_key or None, timeout=5, check_compatibility=False)

    @property
    def _prefix(self) -> str:
        return f"pilotfish-{self._service.replica.lineage}-"

    async def _call(self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.wrap_future(self._thread.submit(work))
        except Exception as error:  # the client's errors have no common base class
            raise ApiError(503, "similarity_unavailable", f"Qdrant failed: {error}", NO) from None

    async def search(self, document: str, candidates: dict[str, Entry], vector: list[float], limit: int) -> list[tuple[str, float]]:
        """The nearest candidates of the same size, as memory ID and cosine similarity."""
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
        service, local = self._service, self._config.qdrant == LOCAL
        select = "SELECT revision, id FROM documents WHERE collection = ? AND revision > ? ORDER BY revision LIMIT 256"
        cursor = service.replica.revision if local else 0
        try:
            while True:
                await asyncio.sleep(1.0)
                with suppress(ApiError):
                    while (local or service.replicator.active) and (
                        rows := await service.worker.submit(partial(service.replica.database.query, select, model.COLLECTION, cursor))
                    ):
                        for revision, name in rows:
                            if name.endswith(model.MEMORIES_SUFFIX):
                                live = await service.inspect((model.COLLECTION, name), model.embeddings)
                                await self._call(partial(self._prune, name, live.value))
                            cursor = revision
        finally:
            self._thread.shutdown(wait=False, cancel_futures=True)
