"""Lists and watches a whole collection, by merging the cells' change feeds. A cursor has one part for each cell: `eu:CURSOR~us:CURSOR`."""

import asyncio
from typing import Final

from msgspec import Raw, Struct, json
from msgspec.structs import replace

from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.clocks.vector import merge
from agent.documents.api.documents import PAGE_MAX
from agent.documents.api.routes import ForwardedRequest, Reply, Routes
from agent.documents.api.watch_pages import Listed
from agent.documents.cells.started import started_cells
from agent.documents.changes.listing import FROM_START
from agent.documents.config import LEVELS, Level
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import wait_time
from agent.documents.keys import DocumentKey
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.names import name_in, narrowest_name
from agent.runtime.api.call import Call


class _Page(Struct, frozen=True, omit_defaults=True):
    documents: list[Raw]
    cursor: str
    more: bool
    consistency: Level
    degraded: bool
    session: str
    restarted: bool = False
    reset: bool = False
    writes_lost: bool = False


_LIST: Final = Operation("cells.list", ForwardedRequest, bytes)
_decode_page = json.Decoder(_Page).decode
_decode_listed = json.Decoder(Listed).decode


def _parse_cursor(cursor: str, directory: str) -> dict[str, str]:
    """A cursor from before there were cells is one of the directory's cell."""
    parts = (part.rpartition(":") for part in cursor.split("~"))
    return {cell or directory: own for cell, _, own in parts}


def _merged_session(collection: str, sent: str, pages: list[_Page]) -> str:
    """Each cell replaces its own part of the token, and repeats the rest."""
    earlier = decode_token(collection, sent)
    versions = [decode_token(collection, page.session) for page in pages]
    replaced = {origin for version in versions for origin in earlier.keys() - version.keys()}
    return encode_token(collection, {origin: number for origin, number in merge(*versions).items() if origin not in replaced})


class Listings:
    def __init__(self, cell: Cell, routes: Routes, homes: Homes) -> None:
        self._cell = cell
        self._routes = routes
        self._homes = homes
        cell.forwarder.handle(_LIST, self._list_here)

    async def page(self, request: ForwardedRequest, call: Call) -> Reply:
        """Fails while a cell is down, since a part would pass for the whole."""
        config = self._cell.config
        given = _parse_cursor(call.plan.text("after"), config.directory)
        unread = FROM_START if call.plan.text("after") else ""  # a new cell may have deleted what the reader got from another
        started = await started_cells(self._cell)
        cells = [cell for cell in config.members if cell in started and self._cell.may_store(cell, request.name.decode())]
        cursors = {cell: given.get(cell, unread) for cell in cells}
        end = self._cell.now() + wait_time(call)
        while True:
            page = await self._read_all(request, cursors, max(call.plan.number("limit", 100, PAGE_MAX), 1))
            if page.documents or page.more or page.restarted or self._cell.now() >= end:
                return Reply(json.encode(page))
            await self._wait(request, cursors, end - self._cell.now())

    async def _read_all(self, request: ForwardedRequest, cursors: dict[str, str], limit: int) -> _Page:
        """Take the cells' pages that fit into one, and advance their `cursors`."""
        pages = await asyncio.gather(*(self._read(request, cell, cursor, 0.0) for cell, cursor in cursors.items()))
        documents: list[Raw] = []
        more = restarted = reset = False
        # The shortest come first, so that a busy cell cannot keep the others waiting.
        for cell, page in sorted(zip(cursors, pages, strict=True), key=lambda pair: len(pair[1].documents)):
            if documents and len(documents) + len(page.documents) > limit:
                if len(documents) == limit:
                    more = True
                    continue
                shorter = replace(request, parameters={**request.parameters, "limit": b"%d" % (limit - len(documents))})
                page = await self._read(shorter, cell, cursors[cell], 0.0)
            documents += page.documents
            cursors[cell] = page.cursor
            more |= page.more
            restarted |= page.restarted
            reset |= page.reset
        if restarted:  # the reader starts again, and needs the other cells' documents again too
            cursors.update(dict.fromkeys(cursors, FROM_START))
            return replace(await self._read_all(request, cursors, limit), restarted=True, reset=reset)
        return _Page(
            documents,
            cursor="~".join(f"{cell}:{cursor}" for cell, cursor in cursors.items()),
            more=more,
            consistency=min((page.consistency for page in pages), key=LEVELS.index),
            degraded=any(page.degraded for page in pages),
            session=_merged_session(request.name.decode(), request.parameters.get("session", b"").decode(), pages),
            writes_lost=any(page.writes_lost for page in pages),
        )

    async def _wait(self, request: ForwardedRequest, cursors: dict[str, str], wait_s: float) -> None:
        polls = [asyncio.create_task(self._read(request, cell, cursor, wait_s)) for cell, cursor in cursors.items()]
        try:
            await asyncio.wait(polls, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for poll in polls:
                poll.cancel()
            await asyncio.gather(*polls, return_exceptions=True)

    async def _read(self, request: ForwardedRequest, cell: str, cursor: str, wait_s: float) -> _Page:
        parameters = {**request.parameters, "after": cursor.encode(), "wait": b"%.3fs" % max(wait_s, 0.0)}
        deadline = self._cell.now() + request.timeout_s + wait_s
        body = await self._cell.call_nearest(cell, None, _LIST, replace(request, parameters=parameters), deadline)
        return _decode_page(body)

    async def _list_here(self, request: ForwardedRequest, peer: str) -> bytes:
        """Leaves out the names that are not at home. A move would otherwise look like a deletion."""
        page = _decode_page((await self._routes.run_request(request)).body)
        self._cell.refuse_unusable_store()
        named = [narrowest_name(DocumentKey(request.name.decode(), _decode_listed(one).id)) for one in page.documents]
        deadline = self._cell.now() + request.timeout_s
        segments = set(map(name_in, named))
        homes = await self._homes.known({*named, *segments} - {""}, deadline)
        if not self._cell.is_directory:  # a name that was deleted and forgotten here may live elsewhere now
            homes |= await self._homes.known_to_directory(segments - {"", *homes}, deadline)
        named = [name if name in homes else name_in(name) for name in named]
        away = {name for name, home in homes.items() if home.cell != self._cell.name}
        documents = [one for one, name in zip(page.documents, named, strict=True) if name not in away]
        return json.encode(replace(page, documents=documents))
