"""The HTTP API for queries. Each owner scans the index for its partitions, and the agent that received the request merges their pages."""

import asyncio
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder

from agent.core.clocks.vector import merge
from agent.documents import queries
from agent.documents.api.requests import Requests, Response, envelope, path_name
from agent.documents.engine import backfill
from agent.documents.engine.jobs import Phase
from agent.documents.forwarding.forwarder import Operation
from agent.documents.indexes.definitions import CollectionIndex
from agent.documents.indexes.planner import DocumentQuery, IndexRange, Place, encode_cursor, plan_query
from agent.documents.keys import DocumentKey
from agent.documents.queries import PAGE_BYTES, PREFETCH_DOCUMENTS, Rendered
from agent.documents.replica import Replica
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


def _view(index: CollectionIndex[Replica], wanted: IndexRange, replica: Replica, key: DocumentKey) -> tuple[list[bytes], Rendered]:
    """Only a document's first key in the range counts. It may have changed since the scan."""
    document = replica.document(key)
    keys = [key for key in index.keys(wanted.fields, document) if wanted.start <= key < wanted.end]
    first = keys[-1:] if wanted.descending else keys[:1]
    return first, queries.render(replica, key, document)


def _no_match(key: DocumentKey) -> tuple[list[bytes], Rendered]:
    return [], Rendered(key.collection, key.id, None, b"[]")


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
        horizons = sorted((part.horizon for part in parts if part.horizon), reverse=wanted.descending)
        matches = [match for part in parts for match in part.documents]
        matches.sort(key=lambda match: match[0], reverse=wanted.descending)
        end = horizons[0] if horizons else None
        size = 0
        last = None
        documents: list[dict[str, object]] = []
        for place, document in matches:
            if end and (place < end if wanted.descending else place > end):
                break
            if len(documents) == limit or size > PAGE_BYTES:
                end = last
                break
            if (response := document.response())["value"] is not None:
                documents.append(response)
            size = size + document.size()
            last = place
        page: Response = {"documents": documents, "cursor": encode_cursor(end) if end else "", "more": end is not None}
        return Versioned(page, merge(*(part.version for part in parts)))

    async def _wait_built(self, scan: IndexScan) -> None:
        worker = self._service.worker
        loop = asyncio.get_running_loop()

        def replicas() -> list[Replica]:
            return [worker.engine.store.replica(partition) for partition in scan.partitions]

        deadline = loop.time() + scan.timeout_s
        is_due = await worker.submit(lambda: bool(backfill.pending(replicas(), scan.collection)), fresh=True)
        while is_due:
            if loop.time() > deadline:
                raise ApiError(503, "index_building", f"the indexes of collection {scan.collection} are still being built", NO)
            is_due = await worker.submit(lambda: backfill.step(replicas(), scan.collection), Phase.WRITE)

    async def _scan(self, scan: IndexScan, peer: str) -> Matches:
        wanted = scan.range
        index = self._service.index_of(scan.collection)
        if index is None or wanted.fields not in index.declared:
            raise ApiError(503, "index_building", f"agent {self._service.agent} does not have the index {list(wanted.fields)} yet", NO)
        await self._wait_built(scan)
        read_places = partial(_places, name=index.name(wanted.fields), wanted=wanted, limit=scan.limit + 1)
        found = await self._scanner.run(scan.partitions, read_places)
        places = sorted((place for server in found for place in server), reverse=wanted.descending)
        view = partial(_view, index, wanted)
        documents: list[tuple[Place, Rendered]] = []
        examined = 0
        size = 0
        version: dict[str, int] = {}
        while examined < min(len(places), scan.limit) and size < PAGE_BYTES:
            chunk = places[examined : min(examined + PREFETCH_DOCUMENTS, scan.limit)]
            read = await self._service.inspect_each([DocumentKey(scan.collection, name) for _, name in chunk], view, if_damaged=_no_match)
            for place, (keys, document) in zip(chunk, read.value, strict=True):
                scanned_key, _ = place
                if keys == [scanned_key]:
                    documents.append((place, document))
                    size += document.size()
            examined += len(chunk)
            version = merge(version, read.version)
        return Matches(documents, places[examined - 1] if examined < len(places) else None, version)
