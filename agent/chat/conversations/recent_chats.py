"""Reads a page of a user's most recent conversations from the list that `recency.py` maintains."""

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from agent.chat.conversations import recency
from agent.chat.conversations.conversation_model import LEASE_FIELD, MESSAGES
from agent.chat.conversations.listing import Summary, summarize
from agent.chat.personas import ids
from agent.chat.personas.layout import describe_layout
from agent.chat.personas.model import COLLECTION
from agent.core.clocks.vector import merge
from agent.core.crdt.partial import Selection
from agent.documents.interface import ranked
from agent.documents.interface.jobs import DocumentCache, Replica
from agent.documents.interface.ranked import Ranked
from agent.documents.interface.scans import Reader, Scanner
from agent.documents.interface.service import DocumentService, Versioned
from agent.documents.interface.terms import backfill
from agent.documents.keys import DocumentKey

SUMMARY_OVERHEAD_BYTES: Final = 800
Place = tuple[float, str]
"""Sorts the most recent conversation first: the negated time of its last message, and its public ID."""


def _wanted_rows(reader: Reader, user: str, after: Place | None, count: int, is_wanted: Callable[[str], bool]) -> list[Ranked]:
    start = b"", ""
    if after is not None:
        negated_time, public_id = after
        start = recency.rank_of(-negated_time), ids.spread(public_id, user).id
    found: list[Ranked] = []
    while len(found) < count and (rows := ranked.page(reader, COLLECTION, user, start, count)):
        found += [row for row in rows if is_wanted(row.id)]
        start = rows[-1].rank, rows[-1].id
    return found[:count]


def _summarize(replica: Replica, key: DocumentKey) -> Versioned[Summary | None]:
    return Versioned(summarize(replica, key), replica.version(key))


class RecentChats:
    """A page is asked for again after each turn, when only one of its conversations has changed. So the summaries are cached."""

    def __init__(self, service: DocumentService, scanner: Scanner) -> None:
        self._service = service
        self._scanner = scanner
        self._cache: DocumentCache[Versioned[Summary | None]] = DocumentCache(service.config.cache // 8)

    async def is_indexed(self, share: list[int]) -> bool:
        """False until the conversations of an earlier release have been spread and indexed."""
        worker = self._service.worker

        def is_backfilled() -> bool:
            replicas = map(worker.engine.store.replica, share)
            return not backfill.pending(replicas, COLLECTION)

        is_built = await worker.submit(is_backfilled, fresh=True)
        return is_built and describe_layout(self._service) == "by_user"

    async def joined(self, share: list[int], user: str) -> set[str]:
        """The stored IDs of the documents that hold the user's entries, except the user's own."""
        found = await self._scanner.run(share, partial(ranked.visited_by, collection=COLLECTION, subject=user))
        return {name for names in found for name in names}

    async def owned(
        self, share: list[int], user: str, after: Place | None, count: int, is_wanted: Callable[[str], bool]
    ) -> Versioned[list[Summary]]:
        found = await self._scanner.run(share, partial(_wanted_rows, user=user, after=after, count=count, is_wanted=is_wanted))
        rows = {DocumentKey(COLLECTION, row.id): row for some in found for row in some}
        known = {}
        for key, row in rows.items():
            cached = self._cache.get(key)
            if cached and cached.version == row.version:
                known[key] = cached
        missing = [key for key in rows if key not in known]
        read = await self._service.inspect_each(missing, _summarize, Selection().add(MESSAGES, newest=1))
        deleted = {key.id for key, result in zip(missing, read.value, strict=True) if result.value is None}
        if deleted:  # since the scan; a short page would look like the last
            return await self.owned(share, user, after, count, lambda name: name not in deleted and is_wanted(name))
        for key, result in zip(missing, read.value, strict=True):
            assert result.value is not None
            summary = replace(result.value, time=recency.time_of(rows[key].rank))
            known[key] = Versioned(summary, result.version)
            if result.version == rows[key].version and LEASE_FIELD not in summary.json:  # a lease runs out without a write
                self._cache.put(key, known[key], len(summary.json) + SUMMARY_OVERHEAD_BYTES)
        return Versioned([one.value for one in known.values() if one.value], merge(*(one.version for one in known.values())))
