"""Documents as JSON, for reads, listings and queries. The event loop caches them, so that it need not ask the storage thread again."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from agent.documents import damage
from agent.documents.cache import DocumentCache
from agent.documents.crdt.document import Document
from agent.documents.engine.worker import StorageWorker
from agent.documents.keys import DocumentKey
from agent.documents.queries import PAGE_BYTES, PREFETCH_DOCUMENTS, Rendered, render
from agent.documents.replica import Replica
from agent.documents.replication.core.partitions import partition_of
from agent.documents.store import Need, Store

STEP_BYTES: Final = 128 * 1024
STEP_DOCUMENTS: Final = 4 * PREFETCH_DOCUMENTS
RENDERS_MAX: Final = 64
"""Reads from storage at a time. Each holds a copy of its document, whose size the byte budget learns only afterwards."""
INDEX_KEY_OVERHEAD: Final = 64
IndexFields = tuple[str, ...]


class Step(NamedTuple):
    """The documents that one job renders."""

    keys: list[DocumentKey]
    fields: IndexFields
    """The index in which each rendering must have its keys."""
    load_count: int
    """How many are loaded at a time, which bounds memory. The batch has loaded the first ones."""
    skips_damaged: bool


class Rendering(Struct, gc=False):
    document: Rendered
    version: dict[str, int]
    size: int
    is_settled: bool
    """The document can change only through a later batch of this agent."""
    index_keys: dict[IndexFields, list[bytes]]
    """Its keys in the indexes through which it has been queried."""

    def memory_size(self) -> int:
        size = self.size
        for keys in self.index_keys.values():
            for key in keys:
                size += len(key) + INDEX_KEY_OVERHEAD
        return size


class Wanted(NamedTuple):
    collection: str
    ids: list[str]
    sizes: Sequence[int] = ()
    """The documents' stored sizes, if those are known."""
    fields: IndexFields = ()
    """The index in which each rendering must have its keys."""

    def key(self, position: int) -> DocumentKey:
        return DocumentKey(self.collection, self.ids[position])


class Renderings:
    """Call `invalidate` for the documents that a batch has changed, before the batch's futures resolve."""

    def __init__(self, worker: StorageWorker, capacity: int, may_use_memory: Callable[[], bool]) -> None:
        self._worker = worker
        self._may_use_memory = may_use_memory
        self._cache: DocumentCache[Rendering] = DocumentCache(capacity)
        self._turns = asyncio.Semaphore(RENDERS_MAX)
        self._in_flight: dict[DocumentKey, asyncio.Event] = {}
        """The documents that have not changed since a step began to render them, with the event that ends that step."""

    def invalidate(self, keys: Collection[DocumentKey] | None) -> None:
        """None: all."""
        if keys is None:
            self._cache.clear()
            self._in_flight.clear()
        for key in keys or ():
            self._cache.discard(key)
            self._in_flight.pop(key, None)

    async def read(self, key: DocumentKey) -> Rendering:
        """Fails if the document is damaged."""
        if (cached := self._cached(key)) is not None:
            return cached
        async with self._turns:
            await self._wait_for_others(key)
            rendering = self._cached(key)
            if rendering is None:
                (rendering,) = await self._step(Step([key], (), load_count=1, skips_damaged=False))
        assert rendering is not None
        return rendering

    async def read_page(self, wanted: Wanted) -> list[Rendering | None]:
        """The first of the documents, and as many more as fit into a page. A damaged one is None.

        Documents are rendered in steps, between which other requests run, so they may be from different points in time.
        """
        page = self._all_cached(wanted)
        rendered_until = 0
        size = 0
        for position, rendering in enumerate(page):
            if size > PAGE_BYTES:
                return page[:position]
            if rendering is None and position >= rendered_until:
                rendered_until = await self._fill(page, wanted, position)
                rendering = page[position]
            if rendering is not None:
                size += rendering.size
        return page

    def _cached(self, key: DocumentKey) -> Rendering | None:
        return self._cache.get(key) if self._may_use_memory() else None

    def _all_cached(self, wanted: Wanted, start: int = 0) -> list[Rendering | None]:
        ids = wanted.ids[start:]
        if not self._may_use_memory():
            return [None] * len(ids)
        found = self._cache.get_each(wanted.collection, ids)
        if fields := wanted.fields:
            return [rendering if rendering is not None and fields in rendering.index_keys else None for rendering in found]
        return found

    async def _wait_for_others(self, key: DocumentKey) -> bool:
        """Let all watchers of a change share one rendering. Returns whether it has waited."""
        step_ended = self._in_flight.get(key)
        if step_ended is not None:
            await step_ended.wait()
        return step_ended is not None

    async def _fill(self, page: list[Rendering | None], wanted: Wanted, start: int) -> int:
        """Render the page's next missing documents in one step. Returns the position after the last of them."""
        if await self._wait_for_others(wanted.key(start)):
            page[start:] = self._all_cached(wanted, start)
            if page[start] is not None:
                return start + 1
        missing = _next_missing(page, start, wanted.sizes)
        keys = list(map(wanted.key, missing))
        load_count = len(keys) if wanted.sizes else PREFETCH_DOCUMENTS
        renderings = await self._step(Step(keys, wanted.fields, load_count, skips_damaged=True))
        for position, rendering in zip(missing, renderings, strict=False):
            page[position] = rendering
        return missing[len(renderings) - 1] + 1

    async def _step(self, step: Step) -> list[Rendering | None]:
        """Render the first of the documents, and as many more as fit into a step."""
        keys = step.keys
        ended = asyncio.Event()
        in_flight = self._in_flight
        for key in keys:
            in_flight.setdefault(key, ended)
        try:
            job = partial(_render_some, self._worker.engine.store, step)
            needs = [Need(key) for key in keys[: step.load_count]]
            # A batch first applies the received changes to the documents that it is told about. With `fresh`, it applies all.
            renderings = await self._worker.submit(job, need=needs, fresh=len(needs) < len(keys))
            for key, rendering in zip(keys, renderings, strict=False):
                if rendering is not None and rendering.is_settled and in_flight.get(key) is ended:
                    self._keep(key, rendering)
            return renderings
        finally:
            for key in keys:
                if in_flight.get(key) is ended:
                    del in_flight[key]
            ended.set()

    def _keep(self, key: DocumentKey, rendering: Rendering) -> None:
        earlier = self._cache.get(key)
        if earlier is not None:
            rendering.index_keys |= earlier.index_keys
        self._cache.put(key, rendering, rendering.memory_size())


def _next_missing(page: list[Rendering | None], start: int, sizes: Sequence[int]) -> list[int]:
    """The positions of the documents that one step may render."""
    missing: list[int] = []
    stored_bytes = 0
    for position in range(start, len(page)):
        if page[position] is None:
            stored_bytes += sizes[position] if sizes else 0
            if missing and (stored_bytes > STEP_BYTES or len(missing) == STEP_DOCUMENTS):
                break
            missing.append(position)
    return missing


def _render_some(store: Store, step: Step) -> list[Rendering | None]:
    """Runs on the storage thread. A damaged document is None."""
    renderings: list[Rendering | None] = []
    replicas = [store.replica(partition_of(key.id)) for key in step.keys]
    size = 0
    for position, (key, replica) in enumerate(zip(step.keys, replicas, strict=True)):
        if position and position % step.load_count == 0:
            store.prefetch(step.keys[position : position + step.load_count])
        try:
            document = replica.document(key)
            rendering = _rendering(replica, key, document, step.fields)
        except damage.DAMAGE as error:
            damage.report(replica, key, error)
            if not step.skips_damaged:
                raise
            renderings.append(None)
            continue
        renderings.append(rendering)
        size += max(rendering.size, document.size)
        if size > STEP_BYTES:
            break
    return renderings


def _rendering(replica: Replica, key: DocumentKey, document: Document, fields: IndexFields) -> Rendering:
    rendered = render(replica, key, document)
    index_keys = {fields: replica.store.indexes[key.collection].keys(fields, document)} if fields else {}
    return Rendering(rendered, replica.version(key), rendered.size(), replica.is_settled(key), index_keys)
