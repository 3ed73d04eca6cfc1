"""Lists and watches a collection, by merging the change feeds of its partitions."""

import asyncio
from contextlib import suppress
from math import ceil
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from agent.core.clocks.vector import merge
from agent.documents.changes.feed import FeedItem, FeedPart, FeedQuery, read_part
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.forwarding.rpc import PeerLostError
from agent.documents.keys import DocumentKey
from agent.documents.partitions.former_ids import shared_revisions
from agent.documents.queries import PAGE_BYTES, Rendered
from agent.documents.replication.core.partitions import partition_of
from agent.documents.service import DocumentService, Versioned
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import NO, ApiError

FROM_START: Final = "start.0"
"""A cursor of no replica. It lists everything, deletions included, for a reader that may already hold documents."""
EXAMINED_MAX: Final = 1000
"""A page that skips deleted documents ends after this many, even if it is still empty."""
START_OFFSET: Final = 10**12
"""Added to a revision in a cursor, to tell a start from a baseline."""
_READ: Final = Operation("feed", FeedQuery, FeedPart)
_WAIT: Final = Operation("feed.wait", FeedQuery, bool)


class Page(NamedTuple):
    documents: list[Rendered]
    cursor: str
    more: bool
    restarted: bool
    """Part of the feed starts again, so the reader may know documents that this replica has no trace of."""
    reset: bool = False
    """With `restarted`: the feed lacks deletions that followed the cursor, or cannot rule that out."""


def _merge(items: list[FeedItem], parts: list[FeedPart], limit: int) -> int:
    """Sort the parts' items, and return how many of them make the page. One owner's part is already in order, and fits."""
    horizon = min((part.items[-1].order for part in parts if part.more), default=float("inf"))
    items.sort(key=attrgetter("order", "partition", "revision"))
    size = 0
    for count, item in enumerate(items):
        if count == limit or size > PAGE_BYTES or item.order > horizon:
            return count
        size += item.document.size()
    return len(items)


class Listing:
    """A cursor is the replica's ID and each partition's revision. A single revision holds for every partition.

    A reader that skips deleted documents must still learn of deletions between its pages. Until it has caught up, its cursor therefore
    ends with each partition's *baseline*: the revision at its first page. Only deletions up to that one are skipped.

    The tombstones of expired documents are removed, and a reader whose cursor precedes one is told to reset. That does not concern a reader
    who began after the deletion, so in place of a baseline, the cursor of any other reader has its *start*: the same revision, offset.
    """

    def __init__(self, service: DocumentService, forwarder: Forwarder) -> None:
        self._service = service
        self._forwarder = forwarder
        forwarder.handle(_READ, lambda query, peer: read_part(service, query))
        forwarder.handle(_WAIT, self._wait)

    def _parse(self, cursor: str, query: FeedQuery) -> tuple[str, dict[int, int]]:
        """The replica that issued the cursor, and its revisions of the query's partitions."""
        issuer, *numbers = cursor.split(".")
        are_numbers = all(number.isascii() and number.isdigit() and len(number) < 19 for number in numbers)
        if cursor and not (numbers and are_numbers):
            raise ApiError(400, "bad_request", "after: expected the cursor of an earlier response", NO)
        partitions = self._service.partitions
        if len(numbers) not in (1, len(partitions), 2 * len(partitions)):
            numbers = ["0"]
        named = query.only or (query.prefix if "/" in query.prefix else "")
        wanted = [partition_of(named)] if named else partitions
        return issuer, {partition: int(numbers[partition % len(numbers)]) for partition in wanted}

    def _revisions(self, cursor: str, query: FeedQuery) -> dict[int, int]:
        """Revisions are local to a replica, so another replica's cursor restarts the feed, as does one that has seen lost writes."""
        issuer, revisions = self._parse(cursor, query)
        state = self._service.state
        if issuer == state.id:
            return revisions
        shared = shared_revisions(state.flags, state.id).get(issuer) if cursor else None
        for partition, seen in revisions.items():
            if not shared or seen > shared[partition]:
                revisions[partition] = 0
        return revisions

    def _baselines(self, cursor: str, parts: list[FeedPart], *, skip_deleted: bool) -> dict[int, int]:
        """By partition, the revision up to which deletions are skipped. A feed that restarts skips none."""
        latest = {number: revision for part in parts for number, revision in part.latest.items()}
        if not cursor:
            return latest if skip_deleted else {}
        issuer, *numbers = cursor.split(".")
        count = len(self._service.partitions)
        if issuer != self._service.state.id or len(numbers) != 2 * count:
            return {}
        baselines = enumerate(map(int, numbers[count:]))
        return {number: baseline for number, baseline in baselines if baseline <= latest.get(number, 0)}

    def _starts(self, cursor: str) -> dict[int, int]:
        """By partition, a revision from before the reader's first page."""
        issuer, *numbers = cursor.split(".")
        if issuer != self._service.state.id:
            return {}
        return {number: int(start) % START_OFFSET for number, start in enumerate(numbers[len(self._service.partitions) :])}

    def _lacks_deletions(self, cursor: str, query: FeedQuery, parts: list[FeedPart]) -> bool:
        """Whether a document that the reader has received may be gone without a trace."""
        _, claimed = self._parse(cursor, query)
        revisions = self._revisions(cursor, query)
        starts = self._starts(cursor)
        collected = {number: revision for part in parts for number, revision in part.collected.items()}
        merged = {number for part in parts for number in part.merged}
        for number, revision in revisions.items():
            missed_tombstone = collected.get(number, 0) > max(revision, starts.get(number, 0))
            may_lack_tombstone = revision < claimed[number] and number in merged
            if claimed[number] and (missed_tombstone or may_lack_tombstone):
                return True
        return False

    def _next_starts(self, cursor: str, revisions: dict[int, int], parts: list[FeedPart], *, reset: bool) -> dict[int, int]:
        """Empty for a collection whose tombstones all remain."""
        if not any(part.collected for part in parts):
            return {}
        latest = {number: revision for part in parts for number, revision in part.latest.items()}
        starts = self._starts(cursor)
        for number in latest:
            if revisions[number] and not reset:
                latest[number] = starts.get(number, 0)
        return latest

    def _cursor(self, ends: dict[int, int], baselines: dict[int, int], starts: dict[int, int]) -> str:
        partitions = self._service.partitions
        numbers = [ends.get(number, 0) for number in partitions]
        marks = {number: baseline for number, baseline in baselines.items() if ends.get(number, baseline) < baseline}
        for number, start in starts.items():
            if start > max(ends[number], marks.get(number, 0)):
                marks[number] = start + START_OFFSET
        if marks:
            numbers += [marks.get(number, 0) for number in partitions]
        return ".".join([self._service.state.id, *map(str, numbers)])

    async def page(
        self, query: FeedQuery, cursor: str, deadline: float, *, skip_deleted: bool = False, examined: int = 0
    ) -> Versioned[Page]:
        """The documents that have changed after the cursor. It reads about `examined` documents, by default the query's limit."""
        examined = examined or query.limit
        issuer = self._service.state.id
        revisions = self._revisions(cursor, query)

        def share(numbers: list[int]) -> FeedQuery:
            limit = min(examined, ceil(examined * 1.5 * len(numbers) / len(revisions)) + 2)
            return replace(query, after={number: revisions[number] for number in numbers}, limit=limit)

        parts = await self._forwarder.scatter(revisions, _READ, share, deadline)
        if issuer != self._service.state.id:
            # The revisions meant something else before the failover.
            return await self.page(query, cursor, deadline, skip_deleted=skip_deleted)
        ends = {number: end for part in parts for number, end in part.ends.items()}
        baselines = self._baselines(cursor, parts, skip_deleted=skip_deleted)
        changed = [item for part in parts for item in part.items]
        items = [item for item in changed if item.document.value is not None or item.revision > baselines.get(item.partition, 0)]
        is_mostly_skipped = len(items) < min(len(changed), query.limit) / 2
        if is_mostly_skipped and examined < EXAMINED_MAX and any(part.more for part in parts):
            return await self.page(query, cursor, deadline, skip_deleted=skip_deleted, examined=min(examined * 10, EXAMINED_MAX))
        delivered = len(items) if len(parts) == 1 and len(items) <= query.limit else _merge(items, parts, query.limit)
        documents = [item.document for item in items[:delivered]]
        for item in items[delivered:]:
            ends[item.partition] = min(ends[item.partition], item.revision - 1)
        more = len(documents) < len(items) or any(part.more for part in parts)
        _, claimed = self._parse(cursor, query)
        restarted = any(min(revisions[number], end) < claimed[number] for number, end in ends.items())
        reset = self._lacks_deletions(cursor, query, parts)
        cursor = self._cursor(ends, baselines, self._next_starts(cursor, revisions, parts, reset=reset))
        if reset and query.only:  # the missing deletion is known
            page = Page(documents or [Rendered(query.collection, query.only, None, b"[]")], cursor, more, restarted)
        else:
            page = Page(documents, cursor, more, restarted or reset, reset)
        return Versioned(page, merge(*(part.version for part in parts)))

    async def wait(self, query: FeedQuery, cursor: str, wait_s: float) -> None:
        """Return once the page after the cursor may have documents, or after `wait_s`."""
        revisions = self._revisions(cursor, query)
        deadline = asyncio.get_running_loop().time() + wait_s

        async def wait_at(numbers: list[int]) -> None:
            share = replace(query, after={number: revisions[number] for number in numbers}, limit=0, wait_s=wait_s)
            with suppress(ApiError, NotOwnerError, PeerLostError):
                await self._forwarder.call(numbers[0], _WAIT, share, deadline)

        tasks = [asyncio.create_task(wait_at(numbers)) for numbers in self._forwarder.shares(revisions).values()]
        try:
            await asyncio.wait(tasks, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()

    async def _wait(self, query: FeedQuery, peer: str) -> bool:
        key = DocumentKey(query.collection, query.only or query.prefix)
        with suppress(TimeoutError, NotOwnerError):
            async with asyncio.timeout(query.wait_s):
                while True:
                    with self._service.watching(key, is_prefix=not query.only) as changed:
                        if (part := await read_part(self._service, query)).more:
                            break
                        query = replace(query, after=part.ends)
                        await changed.wait()
        return True
