"""The HTTP API for queries. Each owner scans the index for its partitions, and the agent that received the request merges their pages."""

import asyncio
from functools import partial
from operator import itemgetter
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder

from agent.core.clocks.vector import merge
from agent.documents.api.requests import Requests, Response, envelope, path_name
from agent.documents.engine import backfill
from agent.documents.engine.jobs import Phase
from agent.documents.forwarding.forwarder import Operation
from agent.documents.indexes.planner import DocumentQuery, IndexRange, Place, encode_cursor, plan_query
from agent.documents.keys import DocumentKey
from agent.documents.queries import PAGE_BYTES, Rendered, responses_of
from agent.documents.renderings import Rendering, Wanted
from agent.documents.replication.core.positions import IndexState
from agent.documents.scanner import Reader, Scanner
from agent.documents.service import Versioned
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError


class IndexScan(Struct, frozen=True, array_like=True):
    partitions: list[int]
    collection: str
    range: IndexRange
    limit: int
    timeout_s: float


class Matches(Struct, frozen=True, array_like=True):
    documents: list[tuple[Place, Rendered]]
    horizon: Place | None
    """The last place that was examined, if more may follow."""
    version: dict[str, int]


_QUERY: Final = Decoder(DocumentQuery)
_SCAN: Final = Operation("index.scan", IndexScan, Matches)


def _places(reader: Reader, name: int, wanted: IndexRange, limit: int) -> list[Place]:
    start, end, order, follows = wanted.start, wanted.end, *((" DESC", "<") if wanted.descending else ("", ">"))
    select = "SELECT key, document FROM $terms WHERE name = ? AND {scope} AND key >= ? AND key < ?"
    if wanted.after:
        select += f" AND (key, document) {follows} (?, ?)"
        start, end = (start, min(end, wanted.after[0] + b"\0")) if wanted.descending else (max(start, wanted.after[0]), end)
    return reader.query(f"{select} ORDER BY key{order}, document{order} LIMIT ?", name, start, end, *(wanted.after or ()), limit)


def _first_key(keys: list[bytes], wanted: IndexRange) -> bytes | None:
    """Only a document's first key in the range counts."""
    in_range = [key for key in keys if wanted.start <= key < wanted.end]
    return in_range[-1 if wanted.descending else 0] if in_range else None


def _precedes(first: Place, second: Place, wanted: IndexRange) -> bool:
    return first > second if wanted.descending else first < second


def _matches(places: list[Place], renderings: list[Rendering | None], wanted: IndexRange) -> Matches:
    """The page of the first places, whose documents have been rendered.

    A document may have changed since the scan. It then takes its current place, as if the scan had seen the change.
    """
    examined = len(renderings)
    next_place = places[examined] if examined < len(places) else None
    found: dict[str, tuple[Place, Rendered]] = {}
    for place, rendering in zip(places, renderings, strict=False):
        if rendering is None:
            continue
        scanned_key, name = place
        keys = rendering.index_keys[wanted.fields]
        if keys != [scanned_key]:
            key = _first_key(keys, wanted)
            if key is None:
                continue
            place = (key, name)
            is_on_earlier_page = wanted.after is not None and not _precedes(wanted.after, place, wanted)
            is_on_later_page = next_place is not None and not _precedes(place, next_place, wanted)
            if is_on_earlier_page or is_on_later_page:
                continue
        found[name] = place, rendering.document
    documents = sorted(found.values(), key=itemgetter(0), reverse=wanted.descending)
    horizon = None
    if next_place is not None:
        horizon = places[examined - 1]
        if documents and _precedes(horizon, documents[-1][0], wanted):
            horizon = documents[-1][0]
    version = merge(*[rendering.version for rendering in renderings if rendering is not None])
    return Matches(documents, horizon, version)


def _merge(parts: list[Matches], limit: int, *, descending: bool) -> tuple[list[Rendered], Place | None]:
    """A page of the owners' matches, and its last place if more may follow."""
    if len(parts) == 1:
        return [document for _, document in parts[0].documents], parts[0].horizon
    horizons = sorted((part.horizon for part in parts if part.horizon), reverse=descending)
    matches = sorted((match for part in parts for match in part.documents), key=itemgetter(0), reverse=descending)
    end = horizons[0] if horizons else None
    size = 0
    last = None
    documents: list[Rendered] = []
    for place, document in matches:
        if end and (place < end if descending else place > end):
            break
        if len(documents) == limit or size > PAGE_BYTES:
            return documents, last
        documents.append(document)
        size += document.size()
        last = place
    return documents, end


class QueryApi:
    """Answers a query from every owner's share of an index."""

    def __init__(self, requests: Requests, scanner: Scanner) -> None:
        self._requests = requests
        self._service = requests.service
        self._scanner = scanner
        requests.forwarder.handle(_SCAN, self._scan)

    async def query(self, call: Call) -> Response:
        query = call.read_body(_QUERY)
        collection = self._service.check_collection(path_name(call))
        wanted = plan_query(query, collection, self._service.config.policy(collection).index_fields)
        required = self._requests.listing_requirement(call, collection)._replace(lists_collection=True)
        read = partial(self._page, collection, wanted, query.limit, required.deadline)
        served = await self._requests.consistency.read(DocumentKey(collection, ""), required, read)
        return {**served.value, **envelope(served, required)}

    async def _page(self, collection: str, wanted: IndexRange, limit: int, deadline: float) -> Versioned[Response]:
        timeout_s = (deadline - self._requests.loop.time()) / 2
        parts = await self._requests.scatter(_SCAN, lambda share: IndexScan(share, collection, wanted, limit, timeout_s), deadline)
        matches, end = _merge(parts, limit, descending=wanted.descending)
        documents = [item for item in responses_of(matches) if item.value is not None]
        page: Response = {"documents": documents, "cursor": encode_cursor(end) if end else "", "more": end is not None}
        return Versioned(page, merge(*(part.version for part in parts)))

    def _is_up_to_date(self, scan: IndexScan, signature: str) -> bool:
        """Whether the index is built, and no received change waits. Owners that share a database must ask it."""
        service = self._service
        if service.database.shared or not service.state.is_open:
            return False
        built = IndexState(signature, None)
        for partition in scan.partitions:
            position = service.state.positions[partition]
            is_building = scan.collection in position.applied and position.indexes.get(scan.collection) != built
            if is_building or position.inbox_start or position.snapshots:
                return False
        return True

    async def _wait_built(self, scan: IndexScan) -> None:
        """Also applies the received changes that are ready."""
        on_replicas = self._service.on_replicas
        loop = asyncio.get_running_loop()
        deadline = loop.time() + scan.timeout_s
        is_due = await on_replicas(scan.partitions, lambda replicas: bool(backfill.pending(replicas, scan.collection)), fresh=True)
        while is_due:
            if loop.time() > deadline:
                raise ApiError(503, "index_building", f"the indexes of collection {scan.collection} are still being built", NO)
            is_due = await on_replicas(scan.partitions, lambda replicas: backfill.step(replicas, scan.collection), Phase.WRITE)

    async def _scan(self, scan: IndexScan, peer: str) -> Matches:
        wanted = scan.range
        index = self._service.index_of(scan.collection)
        if index is None or wanted.fields not in index.declared:
            raise ApiError(503, "index_building", f"agent {self._service.agent} does not have the index {list(wanted.fields)} yet", NO)
        if not self._is_up_to_date(scan, index.signature):
            await self._wait_built(scan)
        read_places = partial(_places, name=index.name(wanted.fields), wanted=wanted, limit=scan.limit + 1)
        found = await self._scanner.run(scan.partitions, read_places)
        places = sorted((place for server in found for place in server), reverse=wanted.descending)
        ids = [name for _, name in places[: scan.limit]]
        renderings = await self._service.renderings.read_page(Wanted(scan.collection, ids, fields=wanted.fields))
        return _matches(places, renderings, wanted)
