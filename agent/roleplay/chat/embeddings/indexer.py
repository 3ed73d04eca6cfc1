"""Embeds messages and memories in the background, in batches. No write waits for it."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from agent.core.backoff import Backoff
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Phase, Replica
from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import DocumentService, NotOwnerError, ReplicaStatus
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.embeddings import pending
from agent.roleplay.chat.embeddings.backlog import Backlog
from agent.roleplay.chat.embeddings.embedder import Embedder, EmbeddingError
from agent.roleplay.chat.embeddings.pending import Pending, Text
from agent.roleplay.chat.embeddings.vector_cache import VectorCache
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.scoring import vectors
from agent.roleplay.chat.scoring.meaning import Model
from agent.roleplay.chat.scoring.relevance import Array, numpy
from agent.runtime.api.errors import NO, ApiError

ROUND_DOCUMENTS: Final = 16
ROUND_ENTRIES: Final = 128
DOCUMENT_ENTRIES_MIN: Final = 16
BATCH_PIECES_MIN: Final = 4
BATCH_PIECES_MAX: Final = 32
UNSTORED_MAX: Final = 8192
QUERIES_RECENT_S: Final = 30.0
INTERVAL_S: Final = 0.1
INTERVAL_MAX_S: Final = 10.0
"""The interval grows with the number of changing documents, so that a busy owner visits a chat about once in a turn."""
RETRY_S: Final = (0.5, 10.0)


def _store(work: Pending, records: list[bytes], replica: Replica) -> list[bytes] | None:
    replica.begin()
    return work.store(replica, records)


class EmbeddingIndexer:
    def __init__(
        self,
        service: DocumentService,
        scanner: Scanner,
        embedder: Embedder,
        cache: VectorCache,
        is_overloaded: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_overloaded = is_overloaded
        self._service = service
        self._scanner = scanner
        self._embedder = embedder
        self._cache = cache
        self._backlog = Backlog(service)
        self._batch_pieces = BATCH_PIECES_MIN
        self._embedded = 0
        self._refused = 0
        self._error = ""
        self._unstored: dict[str, Array] = {}
        """The vectors of the pieces of a round that has failed. They have been paid for."""

    def add_status(self, report: ReplicaStatus) -> None:
        report["embeddings"] = {
            "model": self._embedder.model_name,
            "pending": len(self._backlog),
            "embedded": self._embedded,
            "refused": self._refused,
            "missed_queries": self._embedder.missed_queries,
            "error": self._error or self._embedder.query_error,
        }
        if wait := self._embedder.suggested_wait():
            report["embeddings"]["suggested_wait"] = wait

    async def run(self) -> None:
        """Until cancelled."""
        backoff = Backoff(*RETRY_S)
        while True:
            if self._is_overloaded():
                await asyncio.sleep(INTERVAL_S)
                continue
            try:
                await self._run_interval(is_isolating=backoff.delay_s > backoff.first_s)
            except EmbeddingError as error:
                if not self._error:
                    self._service.log.warning("embedding_failed", text=str(error))
                elif error.pause_s:  # the batch may exceed the whole quota
                    self._batch_pieces = max(self._batch_pieces // 2, 1)
                self._error = str(error)
                await asyncio.sleep(error.pause_s)
            except ApiError, NotOwnerError:
                pass
            except Exception as error:  # the task must survive a damaged document
                self._service.stats.record_failure("embedding", error)
            else:
                backoff.reset()
                continue
            await asyncio.sleep(backoff.next_s())

    async def _run_interval(self, *, is_isolating: bool) -> None:
        """Look for changed documents once, and work on the queue until it is time to look again.

        After a failure, it `is_isolating` the documents, so that a damaged one does not fail the others.
        """
        backlog = self._backlog
        model = self._embedder.model
        if not len(backlog) or len(self._unstored) > UNSTORED_MAX:
            self._unstored.clear()
        if model is None or (self._error and not backlog.queued):
            self._unstored.clear()
            model = await self._embedder.probe()
            self._error = ""
        if self._service.has_joined:
            await backlog.fill(model)
        ends_at = time.monotonic() + min(INTERVAL_S * max(backlog.queued, 1), INTERVAL_MAX_S)
        while backlog.queued and time.monotonic() < ends_at and not self._is_overloaded():
            finished: set[DocumentKey] = set()
            try:
                finished = await self._advance(model, backlog.take(1 if is_isolating else ROUND_DOCUMENTS))
            finally:
                backlog.release(finished)
        if not backlog.has_further_pages:
            await asyncio.sleep(ends_at - time.monotonic())

    async def _advance(self, model: Model, keys: list[DocumentKey]) -> set[DocumentKey]:
        """Embed some texts of each document. Returns the documents that have none left."""
        if self._service.database.is_full:
            raise ApiError(507, "full", "the document volume is full", NO)
        found = await self._find(model, keys)
        records = iter(await self._records(model, [text for work in found for text in work.texts]))
        results = await asyncio.gather(*(self._store(model, work, list(islice(records, len(work.texts)))) for work in found))
        for piece in (piece for work in found for text in work.texts for piece in text.pieces):
            self._unstored.pop(piece, None)
        return set(keys) - {work.key for work, is_finished in zip(found, results, strict=True) if not is_finished}

    async def _find(self, model: Model, keys: list[DocumentKey]) -> list[Pending]:
        memories = list(filter(memory_model.is_memory, keys))
        read = await self._service.inspect_each(memories, partial(pending.find_memory, model))
        found = [work for work in read.value if work is not None]
        by_partition = defaultdict(list)
        for key in keys:
            if key not in memories:
                by_partition[key.partition].append(key)
        limit = max(ROUND_ENTRIES // len(keys), DOCUMENT_ENTRIES_MIN)
        for partition, some in by_partition.items():
            (works,) = await self._scanner.run([partition], partial(pending.find_messages, model=model, keys=some, limit=limit), slow=True)
            found += works
        return found

    async def _records(self, model: Model, texts: list[Text]) -> list[bytes]:
        embedded = self._unstored
        pieces = list(dict.fromkeys(piece for text in texts for piece in text.pieces if piece not in embedded))
        while batch := pieces[: self._batch_pieces]:
            started = time.monotonic()
            embedded |= await self._embed(model, batch)
            self._error = ""
            del pieces[: len(batch)]
            self._resize_batches(len(batch), time.monotonic() - started)

        def pack(text: Text) -> bytes:
            rows = [embedded[piece] for piece in text.pieces if piece in embedded]
            return vectors.pack(model, text.fingerprint, numpy.array(rows)) if rows else b""

        return await asyncio.to_thread(lambda: list(map(pack, texts))) if texts else []

    def _resize_batches(self, size: int, elapsed_s: float) -> None:
        """A server may make a query wait for a whole batch. While there are queries, a batch should take half of their time."""
        has_queries = time.monotonic() - self._embedder.queried_at < QUERIES_RECENT_S
        if has_queries and elapsed_s > self._embedder.wait_s / 2:
            self._batch_pieces = max(size // 2, BATCH_PIECES_MIN)
        elif size == self._batch_pieces:
            self._batch_pieces = min(size + BATCH_PIECES_MIN, BATCH_PIECES_MAX)

    async def _embed(self, model: Model, pieces: list[str], *, is_retry: bool = False) -> dict[str, Array]:
        """Leaves out a piece that the server refuses twice while it accepts others."""
        try:
            return dict(zip(pieces, await self._embedder.embed(model, pieces), strict=True))
        except EmbeddingError as error:
            if not error.may_be_input:
                raise
        await self._embedder.probe()
        if middle := len(pieces) // 2:
            return await self._embed(model, pieces[:middle]) | await self._embed(model, pieces[middle:])
        if not is_retry:
            return await self._embed(model, pieces, is_retry=True)
        self._refused += 1
        return {}

    async def _store(self, model: Model, work: Pending, records: list[bytes]) -> bool:
        """Returns whether the document is finished."""
        job = partial(_store, work, records)
        stored = await self._service.on_replica(work.key.partition, job, Phase.WRITE, Need(work.key, Selection()))
        if stored is None:
            return False
        self._embedded += sum(map(bool, stored))
        await self._cache.add(work.key, model, stored)
        return not work.has_more
