"""Queues the conversations and memories that may lack vectors, by following each partition's changed documents.

A flag records up to which revision a partition is done, so a restart or a new owner repeats little. The flag names the model, so another
model starts again from the first document.
"""

import time
from collections import OrderedDict
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from agent.documents.interface.jobs import Phase, Replica
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import FORMAT, Changed, DocumentService, State
from agent.documents.interface.terms import backfill
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import FlagPrefix
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.indexes.persona_index import PersonaIndex
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.scoring.meaning import Model

PAGE_DOCUMENTS: Final = 64
QUEUED_MAX: Final = 256
"""No further page is read while this many documents wait."""
LIVE_QUEUED_MAX: Final = 4096
"""Up to this length of the queue, a document that changes does not wait for the pages before it."""
SAVE_INTERVAL_S: Final = 30.0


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
        index = service.worker.engine.store.indexes[COLLECTION]
        assert isinstance(index, PersonaIndex)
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
