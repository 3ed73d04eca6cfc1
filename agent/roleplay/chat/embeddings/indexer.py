"""Embeds messages and memories in the background, in batches. No write waits for it."""

import asyncio
import time
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from agent.core.backoff import Backoff
from agent.documents.crdt.entries import Entry, EntryId, Kind
from agent.documents.crdt.partial import Selection
from agent.documents.interface import terms
from agent.documents.interface.jobs import Need, Phase, Replica, decode_entry
from agent.documents.interface.scans import Scanner, id_scans
from agent.documents.interface.service import FORMAT, Changed, DocumentService, NotOwnerError, ReplicaStatus, State
from agent.documents.interface.terms import Rows, backfill
from agent.documents.keys import DocumentKey
from agent.documents.search import vectors
from agent.documents.search.meaning import Model
from agent.documents.search.relevance import Array, numpy
from agent.documents.stored_names import FlagPrefix
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.embeddings.embedder import Embedder, EmbeddingError
from agent.roleplay.chat.embeddings.pieces import pieces_of
from agent.roleplay.chat.embeddings.vector_cache import VectorCache
from agent.roleplay.chat.indexes import memory_model, vector_rows
from agent.roleplay.chat.indexes.memory_cache import Scope
from agent.roleplay.chat.indexes.memory_model import Memory
from agent.roleplay.chat.indexes.persona_index import persona_index
from agent.roleplay.chat.indexes.speech import passage_of
from agent.roleplay.chat.indexes.vector_rows import Progress
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.scoring.fingerprints import fingerprint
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
PAGE_DOCUMENTS: Final = 64
QUEUED_MAX: Final = 256
"""No further page is read while this many documents wait."""
LIVE_QUEUED_MAX: Final = 4096
"""Up to this length of the queue, a document that changes does not wait for the pages before it."""
SAVE_INTERVAL_S: Final = 30.0
MEMORY_FINGERPRINT: Final = 0
"""A memory's row names its document instead."""


# Finds the texts of a document that lack vectors, and stores their vectors unless the texts have gone meanwhile. All calls block.


class Text(NamedTuple):
    fingerprint: int
    pieces: list[str]


class PendingMessages(NamedTuple):
    key: DocumentKey
    texts: list[Text]
    has_more: bool
    messages: list[tuple[EntryId, str]]
    """The entry and the ID of each text's message."""
    stored: Progress
    progress: Progress

    def store(self, replica: Replica, records: list[bytes]) -> list[bytes] | None:
        """`records` follow the order of `texts`. Returns those that it has stored, or None if the document must be read again."""
        if replica.load(self.key).is_being_deleted:
            return []
        if vector_rows.read_progress(replica, [self.key]) != [self.stored]:
            return None
        existing = terms.existing_entries(replica, self.key, [entry_id for entry_id, _ in self.messages])
        by_message = {name: data for (entry_id, name), data in zip(self.messages, records, strict=True) if entry_id in existing}
        if self.messages and not existing:
            return None  # the conversation may be gone, and must not get a row again
        vector_rows.store_messages(replica, self.key, self.progress, by_message)
        return list(by_message.values())


class PendingMemory(NamedTuple):
    key: DocumentKey
    texts: list[Text]
    memory: Memory
    has_more: bool = False

    def store(self, replica: Replica, records: list[bytes]) -> list[bytes] | None:
        if not records[0] or _memory_in(replica, self.key) != self.memory:
            return []  # a change queues the document again
        persona = ids.parse(self.key.id).persona
        vector_rows.store_memory(replica, persona, self.key, self.memory.user, records[0])
        scope = Scope(persona, self.memory.user or "", vector_rows.model_tag(records[0]))
        persona_index(replica.store.indexes[COLLECTION]).memory_cache.on_embedded(replica, scope, self.key, records[0])
        return records


type Pending = PendingMessages | PendingMemory


def _text_of(key: DocumentKey, entry: Entry) -> Text | None:
    """None for a reply that is still being written. A message that no prompt may quote has no pieces."""
    if entry.kind != Kind.LOG or entry.path != MESSAGES:
        return None
    message = merge_versions([entry])
    if message.as_of(time.time()).is_streaming:
        return None
    passage = passage_of(ids.conversation_name(key), [entry])
    return Text(0, []) if passage is None else Text(fingerprint(message.content), pieces_of(passage.content))


def find_messages(rows: Rows, model: Model, keys: list[DocumentKey], limit: int) -> list[Pending]:
    """Reads up to `limit` entries of each conversation."""
    found: list[Pending] = []
    for key, stored in zip(keys, vector_rows.read_progress(rows, keys), strict=True):
        progress = stored if stored.tag == model.tag else Progress(model.tag)
        entries = list(map(decode_entry, terms.entries_beyond(rows, key, progress.last_entries, limit)))
        texts = {(entry.id, entry.key): text for entry in entries if (text := _text_of(key, entry)) is not None}
        has_more = len(entries) == limit
        if texts or has_more:
            found.append(
                PendingMessages(key, list(texts.values()), has_more, list(texts), stored, progress.after(one.id for one in entries))
            )
    return found


def _memory_in(replica: Replica, key: DocumentKey) -> Memory | None:
    return next((stored.memory for stored in memory_model.read(key, replica.document(key))), None)


def find_memory(model: Model, replica: Replica, key: DocumentKey) -> Pending | None:
    memory = _memory_in(replica, key)
    if memory is None or vector_rows.has_memory(replica, model, ids.parse(key.id).persona, key):
        return None
    return PendingMemory(key, [Text(MEMORY_FINGERPRINT, pieces_of(memory.content))], memory)


@dataclass(slots=True)
class Cursor:
    identity: str
    """Revisions and vectors count only while it stays the same."""
    revision: int
    saved_revision: int
    saved_at: float
    unread: int = 0
    """About how many documents follow the revision, if more than a page."""


class Page(NamedTuple):
    documents: list[tuple[int, str]]
    """Revisions and IDs."""
    unread: int
    is_last: bool


def _has_texts(key: DocumentKey) -> bool:
    return bool(ids.conversation_name(key)) or memory_model.is_memory(key)


def _flag(partition: int) -> str:
    return f"{FlagPrefix.EMBEDDED}{partition}"


def _start_cursor(partition: int, identity: str, replica: Replica) -> Cursor:
    store = replica.store
    store.load_flags()  # an earlier owner may have come further
    saved_identity, _, revision = store.flags.get(_flag(partition), "").rpartition(":")
    if saved_identity != identity:
        revision = "0"
        store.set_flag(_flag(partition), f"{identity}:0")
    return Cursor(identity, int(revision), int(revision), time.monotonic())


def _next_page(cursor: Cursor, replica: Replica) -> Page:
    """It ends before the documents that have yet to be indexed, since that would remove their vectors."""
    rows = id_scans.changed(replica, COLLECTION, cursor.revision, PAGE_DOCUMENTS)
    for _, _, indexed_up_to in backfill.pending([replica], COLLECTION):
        return Page([row for row in rows if row[0] <= indexed_up_to], 0, is_last=False)
    if len(rows) < PAGE_DOCUMENTS:
        return Page(rows, 0, is_last=True)
    if cursor.unread > PAGE_DOCUMENTS:
        return Page(rows, cursor.unread - PAGE_DOCUMENTS, is_last=False)
    return Page(rows, id_scans.count_changed(replica, COLLECTION, rows[-1][0]), is_last=False)


class Backlog:
    """Queues the conversations and memories that may lack vectors, by following each partition's changed documents.

    A flag records up to which revision a partition is done, so a restart or a new owner repeats little. The flag names the model, so
    another model starts again from the first document.
    """

    def __init__(self, service: DocumentService) -> None:
        self._service = service
        self._cursors: dict[int, Cursor] = {}
        self._settled: set[int] = set()
        """The partitions that have not changed since their cursors reached the end."""
        self._reading: set[int] = set()
        self._queue: OrderedDict[DocumentKey, int | None] = OrderedDict()
        """With the revision before each one's change. None if its cursor has yet to reach it."""
        self._taken: dict[DocumentKey, int | None] = {}
        service.change_listeners.append(self._on_commit)

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            self._settled.clear()
        for key in filter(_has_texts, changed or ()):
            partition = key.partition
            self._settled.discard(partition)
            is_far_behind = partition in self._cursors and self._cursors[partition].unread > 0
            if is_far_behind and len(self._queue) < LIVE_QUEUED_MAX:
                self._queue.setdefault(key, None)
                self._queue.move_to_end(key, last=False)

    def _served(self) -> list[int]:
        return sorted(filter(self._service.serves, self._service.state.owned))

    def __len__(self) -> int:
        """About how many documents are left. 0 only if none is."""
        unsettled = {partition for partition in self._served() if partition not in self._settled} | self._reading
        unread = sum(max(self._cursors[one].unread, 1) if one in self._cursors else 1 for one in unsettled)
        return len(self._queue) + len(self._taken) + unread

    @property
    def queued(self) -> int:
        return len(self._queue)

    @property
    def has_further_pages(self) -> bool:
        return any(cursor.unread for cursor in self._cursors.values())

    async def fill(self, model: Model) -> None:
        """Queue a page of each partition that has changed. Raises ApiError and NotOwnerError."""
        service = self._service
        served = self._served()
        index = persona_index(service.index_of(COLLECTION))
        index.keeps_vectors = True
        identity = f"{service.state.id}.{FORMAT}.{index.signature}.{model.tag:x}"
        self._cursors = {one: cursor for one, cursor in self._cursors.items() if one in served and cursor.identity == identity}
        self._settled.intersection_update(self._cursors)
        for key in [key for key in self._queue if key.partition not in self._cursors]:
            del self._queue[key]
        has_room = len(self._queue) < QUEUED_MAX
        for partition in served:
            if partition not in self._cursors:
                self._cursors[partition] = await service.on_replica(partition, partial(_start_cursor, partition, identity), Phase.WRITE)
            if partition not in self._settled and has_room:
                await self._read_page(partition)
            await self._save(partition)

    async def _read_page(self, partition: int) -> None:
        cursor = self._cursors[partition]
        page = Page([], cursor.unread, is_last=False)
        self._settled.add(partition)  # unless a commit comes in between
        self._reading.add(partition)
        try:
            page = await self._service.on_replica(partition, partial(_next_page, cursor))
        finally:
            self._reading.discard(partition)
            if not page.is_last:
                self._settled.discard(partition)
        cursor.unread = page.unread
        for revision, name in page.documents:
            key = DocumentKey(COLLECTION, name)
            if _has_texts(key) and self._queue.get(key) is None:
                self._queue[key] = cursor.revision
            cursor.revision = revision

    async def _save(self, partition: int) -> None:
        cursor = self._cursors[partition]
        if cursor.revision == cursor.saved_revision or time.monotonic() - cursor.saved_at < SAVE_INTERVAL_S:
            return
        waiting = [revision for key, revision in self._queue.items() if revision is not None and key.partition == partition]
        cursor.saved_revision = min(waiting, default=cursor.revision)
        cursor.saved_at = time.monotonic()
        value = f"{cursor.identity}:{cursor.saved_revision}"
        await self._service.on_replica(partition, lambda replica: replica.store.set_flag(_flag(partition), value), Phase.WRITE)

    def take(self, count: int) -> list[DocumentKey]:
        """Call `release` before the next `fill`."""
        self._taken = {key: self._queue.pop(key) for key in list(islice(self._queue, count))}
        return list(self._taken)

    def release(self, finished: set[DocumentKey]) -> None:
        """The other documents that were taken go to the end of the queue, so that a long chat delays no other."""
        self._queue |= {key: revision for key, revision in self._taken.items() if key not in finished}
        self._taken = {}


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
        read = await self._service.inspect_each(memories, partial(find_memory, model))
        found: list[Pending] = [work for work in read.value if work is not None]
        by_partition = defaultdict(list)
        for key in keys:
            if key not in memories:
                by_partition[key.partition].append(key)
        limit = max(ROUND_ENTRIES // len(keys), DOCUMENT_ENTRIES_MIN)
        for partition, some in by_partition.items():
            (works,) = await self._scanner.run([partition], partial(find_messages, model=model, keys=some, limit=limit), slow=True)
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
