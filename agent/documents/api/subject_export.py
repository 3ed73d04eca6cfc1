"""Reads a subject's data in this agent's partitions. Each job of the storage thread reads a few hundred entries at most."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from functools import partial
from itertools import batched, islice
from typing import Final

from msgspec.structs import replace

from agent.documents.api.extension import Extension
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.crdt.partial import Selection
from agent.documents.erasure.deletion import STEP_EVENTS, events_per_step, needs_steps
from agent.documents.erasure.ownership import is_content, owned_documents, share_of
from agent.documents.keys import DocumentKey, public
from agent.documents.queries import Rendered, render
from agent.documents.replica import Replica
from agent.documents.scanner import Reader, Scanner
from agent.documents.service import DocumentService
from agent.documents.store import Need
from agent.documents.stored_names import InternalCollection

STEP_DOCUMENTS: Final = 16
STEP_PARTITIONS: Final = 4
# The concatenations leave the engine only the index of subjects.
_TAGGED: Final = "SELECT DISTINCT collection || '', document || '' FROM $entries WHERE {scope} AND subject = ?"


def _public_key(key: DocumentKey) -> DocumentKey:
    return DocumentKey(key.collection, public(key.id))


class DocumentExport:
    """Collects the subject's part of one document. Call `step` on the storage thread until it `is_complete`."""

    def __init__(self, key: DocumentKey, subject: str, *, user_only: bool) -> None:
        self.key = key
        self.entries: list[Entry] = []
        self.rendered: Rendered | None = None
        """None if the subject has no part in the document."""
        self.is_complete = False
        self._subject = subject
        self._user_only = user_only
        self._cursors: list[Entry] | None = None
        """For each long log that has more to read, the last event so far."""

    def step(self, replica: Replica) -> int:
        """Returns the number of entries that it has read."""
        read = self._begin(replica) if self._cursors is None else self._read_events(replica, self._cursors)
        if not self._cursors:
            self.is_complete = True
            if self.entries:
                self.rendered = replace(render(replica, _public_key(self.key), Document(self.entries)), etag="")
        return read

    def _begin(self, replica: Replica) -> int:
        document = replica.load(self.key)
        if needs_steps(replica, document):
            self._cursors = [Entry(("", 0, 0), Kind.LOG, path, "", b"", 0, 0) for path in document.event_counts]
            entries = [entry for entry in document.entries.values() if entry.kind != Kind.LOG]
        else:
            entries = list(replica.document(self.key).entries.values())
        self.entries = self._own(replica, entries)
        return len(entries)

    def _read_events(self, replica: Replica, cursors: list[Entry]) -> int:
        """A page becomes one event whose value is their JSON with commas between, which renders like all of them."""
        count = events_per_step(replica.load(self.key))
        page = [min(versions, key=Entry.order) for versions in replica.events_after(self.key, cursors.pop(), count)]
        if len(page) == count:
            cursors.append(page[-1])
        if own := self._own(replica, page):
            self.entries.append(replace(own[0], value=b",".join(event.value for event in own)))
        return STEP_EVENTS

    def _own(self, replica: Replica, entries: list[Entry]) -> list[Entry]:
        share = share_of(replica, self._subject, self.key, user_only=self._user_only)
        return [entry for entry in entries if is_content(entry) and share.includes(self._subject, entry.subject)]


def _owned(subject: str, replicas: list[Replica], *, user_only: bool) -> list[DocumentKey]:
    return [key for replica in replicas for key in owned_documents(replica, subject, user_only=user_only)]


def _tagged(subject: str, reader: Reader) -> list[DocumentKey]:
    """Find the documents with the subject's entries. A cell's record of an owner is tagged only for her erasure."""
    keys = (DocumentKey(*row) for row in reader.query(_TAGGED, subject))
    return [key for key in keys if key.collection != InternalCollection.CELLS]


def _in_order(groups: list[list[DocumentKey]], after: tuple[str, ...]) -> list[DocumentKey]:
    return sorted({key for keys in groups for key in keys if _public_key(key) > after}, key=_public_key)


class Exporter:
    """Renders the pages of a subject's export from this agent's partitions."""

    def __init__(self, service: DocumentService, scanner: Scanner, extensions: Sequence[Extension]) -> None:
        self._service = service
        self._scanner = scanner
        self._extensions = extensions

    async def documents(
        self, partitions: list[int], subject: str, cursor: str = "", *, user_only: bool = False
    ) -> AsyncGenerator[Rendered]:
        """Those whose public keys follow the cursor, in their order."""
        keys = await self._keys(partitions, subject, cursor, user_only=user_only)
        exports = (DocumentExport(key, subject, user_only=user_only) for key in keys)
        while queue := deque(islice(exports, STEP_DOCUMENTS)):
            needs = [Need(export.key, Selection()) for export in queue]
            while queue:
                for export in await self._service.worker.submit(partial(self._step, queue), need=needs):
                    if export.rendered is not None:
                        yield await self._readable(export.rendered, export.entries)
                needs = [Need(export.key, Selection()) for export in islice(queue, 1)]

    async def _keys(self, partitions: list[int], subject: str, cursor: str, *, user_only: bool) -> list[DocumentKey]:
        after = tuple(cursor.split("/", 1))
        found = []
        for share in batched(partitions, STEP_PARTITIONS, strict=False):
            found.append(await self._service.on_replicas(share, partial(_owned, subject, user_only=user_only), fresh=True))
        found += await self._scanner.run(partitions, partial(_tagged, subject), slow=True)
        return await asyncio.to_thread(_in_order, found, after)

    def _step(self, queue: deque[DocumentExport]) -> list[DocumentExport]:
        """Returns the exports that it has completed and taken from the queue."""
        store = self._service.worker.engine.store
        completed = []
        read = 0
        while queue and read < STEP_EVENTS:
            read += queue[0].step(store.replica(queue[0].key.partition))
            if queue[0].is_complete:
                completed.append(queue.popleft())
        return completed

    async def _readable(self, document: Rendered, entries: list[Entry]) -> Rendered:
        if binary := [entry for entry in entries if entry.kind == Kind.YJS]:
            for extension in self._extensions:
                document = await asyncio.to_thread(extension.make_readable, document, binary)
        return document
