"""Extends an operation for all partitions to all cells.

A request such as a query or an export already merges one part from each owner. It gets the parts of the other cells' owners too, and
needs no merge of its own.
"""

import asyncio
from collections.abc import Iterable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from msgspec import Raw, Struct
from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.documents.api.subjects import ErasurePart, SubjectQuery
from agent.documents.cells import restore_gate
from agent.documents.cells.started import started_cells
from agent.documents.erasure.records import is_replay, requests_of
from agent.documents.interface.jobs import Phase, Replica
from agent.documents.interface.owners import Operation
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES
from agent.documents.residency import CELL_UNAVAILABLE
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory.census import Census
from agent.roleplay.cells.directory.detached import has_detached_chats
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import Home
from agent.roleplay.cells.moves.recent import RecentMoves
from agent.roleplay.cells.names import name_in, narrowest_name
from agent.roleplay.cells.routing.router import CONFIRM, Routed, Router, Use
from agent.roleplay.cells.routing.spans import CHECK_ERASURE, EXPORT, INDEX_SCAN, SPANS, Span
from agent.roleplay.chat.memories.writes import FIND as FIND_MEMORY
from agent.roleplay.chat.memories.writes import Search
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.roleplay.chat.personas.routing import user_in
from agent.runtime.api.errors import ApiError

UNREACHABLE: Final[ContextVar[set[str]]] = ContextVar("unreachable_cells")
"""Collects the cells that the current request's result lacks."""


class _Gather(Struct, frozen=True, array_like=True):
    operation: str
    query: bytes
    names: set[str]
    """The response has their homes, besides those of its items."""
    timeout_s: float
    departures_s: float
    """The response lists the departures of this many seconds. 0 if only the moves of `names` matter."""


class _Gathered(Struct, frozen=True, array_like=True):
    parts: list[Raw]
    homes: dict[str, Home]
    is_behind: bool
    departures: set[tuple[str, Home]]
    has_detached: bool = False
    """Some chats below the name of a token's user may be in any cell."""
    has_lost: bool = False
    """A restore has lost some of the cell's names, which may be the private chats of any of its users."""


_GATHER: Final = Operation("cells.gather", _Gather, _Gathered)
_JOINED_LATER: Final = Operation("cells.erasures_precede_store", SubjectQuery, list[bool])
_CHAT_LISTS: Final = ("chats.recent", "chats.search")
_ByCell = dict[str, _Gathered | ApiError]


def _newest_homes(by_cell: _ByCell, homes: dict[str, Home]) -> dict[str, Home]:
    newest = dict(homes)
    for gathered in by_cell.values():
        if isinstance(gathered, _Gathered):
            for name, home in gathered.homes.items():
                newest[name] = max(home, newest.get(name, home))
    return newest


def _departures(by_cell: _ByCell) -> set[tuple[str, Home]]:
    return {one for gathered in by_cell.values() if isinstance(gathered, _Gathered) for one in gathered.departures}


def _unconfirmed(by_cell: _ByCell, homes: dict[str, Home], names: set[str]) -> set[str]:
    """Return the names that their supposed home has no record of."""
    answers = {name: by_cell[homes[name].cell] for name in names}
    return {name for name, gathered in answers.items() if isinstance(gathered, _Gathered) and name not in gathered.homes}


def _is_waiting_for_request(parts: list[ErasurePart]) -> bool:
    """Return whether a cell knows of an erasure and has nothing to remove, but cannot confirm it."""
    is_known = any(part.is_known for part in parts)
    is_removing = any(part.is_removing for part in parts)
    is_confirmed = all(part.is_done and not part.pending for part in parts)
    return is_known and not is_removing and not is_confirmed


def _precede_the_store(subject: str, replicas: list[Replica]) -> list[bool]:
    """Return, for each erasure of the subject in these partitions, whether it is known only because data has arrived since."""
    key = DocumentKey(ERASURES, subject)
    return [
        is_replay(entry) and request.time < replica.store.created
        for replica in replicas
        for entry, request in requests_of(replica.document(key))
    ]


class Gathering:
    def __init__(self, cell: Cell, homes: Homes, router: Router, recent: RecentMoves, census: Census) -> None:
        self._census = census
        self._recent = recent
        self._cell = cell
        self._homes = homes
        self._router = router
        cell.forwarder.handle(_GATHER, self._gather_here)
        cell.forwarder.handle(_JOINED_LATER, self._joined_later_here)

    async def gather(self, operation: Operation[Any, Any], query: Any, deadline: float) -> list[Any]:
        """One result from each owner. A user token names its group chats, so its requests involve only their cells and the user's."""
        user = name_in(getattr(query, "user", ""))
        exported = name_in(query.subject) if operation.name == EXPORT else ""
        group_chats = {narrowest_name(DocumentKey(PERSONAS, one)) for one in getattr(query, "group_chats", ())}
        named = {user, exported, *map(name_in, group_chats)} - {""}
        located = await self._locate(named, user, deadline)
        named |= group_chats - {""}  # a prefix's home reports those that are detached
        by_cell, homes = await self._ask_despite_moves(operation, query, named, located, deadline)
        needed: Iterable[str] = by_cell
        if user or SPANS[operation.name].may_be_partial:
            needed = [homes[user].cell] if user in homes else []
        for name in needed:
            if isinstance(failure := by_cell[name], ApiError):
                raise failure
        home = homes.get(user or exported)
        at_home = by_cell[home.cell] if home else None
        has_moved_in = home is not None and home.epoch > 0 and isinstance(at_home, _Gathered)
        may_lack_chats = isinstance(at_home, _Gathered) and at_home.has_lost
        if may_lack_chats or (has_moved_in and await self._may_be_lost(user or exported, deadline)):
            UNREACHABLE.get(set()).add(homes[user or exported].cell)
        if operation.name == CHECK_ERASURE:
            return self._erasure_parts(operation, by_cell)
        return [part for name, gathered in by_cell.items() for part in self._parts(operation, name, gathered, homes)]

    async def user_of_memory(self, persona: str, memory_id: str, deadline: float) -> str | None:
        """The user whom a memory is about. None for lore, and for an unknown ID."""
        cell = self._cell
        named = user_in(memory_id)
        homes = await self._locate({named} - {""}, named, deadline)
        likely = homes[named].cell if homes else cell.name
        failure = None
        for cells in ({likely}, await started_cells(cell) - {likely}):
            by_cell = await self._ask(cells, FIND_MEMORY, Search(persona, memory_id, []), set(), deadline)
            for gathered in by_cell.values():
                if isinstance(gathered, ApiError):
                    failure = gathered
                elif places := [place for part in gathered.parts for place in FIND_MEMORY.decode_result(part)]:
                    return max(places, key=lambda place: place.time).user
        if failure is not None:
            raise failure
        return None

    async def _may_be_lost(self, name: str, deadline: float) -> bool:
        """Return True unless a name's home confirms that no restore has lost its data."""
        try:
            await self._router.run(Routed(name, Use.READ, (deadline - self._cell.now()) / 2, CONFIRM))
        except ApiError:
            return True
        return False

    async def _locate(self, named: set[str], needed: str, deadline: float) -> dict[str, Home]:
        timeout_s = (deadline - self._cell.now()) / 2
        lookups = (self._router.run(Routed(name, Use.READ, timeout_s)) for name in named)
        homes = {}
        for name, answer in zip(named, await asyncio.gather(*lookups, return_exceptions=True), strict=True):
            if isinstance(answer, ApiError) and name != needed:
                UNREACHABLE.get(set()).add(self._cell.config.directory)
            elif isinstance(answer, BaseException):
                raise answer
            elif answer.home is not None:
                homes[name] = answer.home
        return homes

    async def _ask_despite_moves(
        self, operation: Operation[Any, Any], query: Any, named: set[str], homes: dict[str, Home], deadline: float
    ) -> tuple[_ByCell, dict[str, Home]]:
        """The cells' answers, and the homes that go with them. A move's target may have answered before the copy, so it is asked again."""
        cells = await started_cells(self._cell) if getattr(query, "scope", None) is None else set()
        if operation.name == INDEX_SCAN:
            cells = {cell for cell in cells if self._cell.may_store(cell, query.collection)}
        has_any_name = cells and SPANS[operation.name].has_items
        departures_s = deadline - self._cell.now() if has_any_name else 0.0
        by_cell: _ByCell = {}
        followed: set[tuple[str, Home]] = set()
        doubted: set[str] = set()
        while True:
            located = named & homes.keys()
            if any(homes[name].cell not in self._cell.config.members for name in located):
                cells = await started_cells(self._cell)  # the name has left a removed cell for one of them
            missing = cells.union(homes[name].cell for name in located) - by_cell.keys()
            if not missing:
                return by_cell, homes
            by_cell |= await self._ask(missing, operation, query, named, deadline, departures_s)
            if any(isinstance(gathered, _Gathered) and gathered.has_detached for gathered in by_cell.values()):
                cells = await started_cells(self._cell)
            unconfirmed = _unconfirmed(by_cell, homes, located) - doubted
            doubted |= unconfirmed
            if corrected := await self._correct(unconfirmed, homes, deadline):
                homes = homes | corrected
                by_cell.clear()
                continue
            newest = _newest_homes(by_cell, homes)
            departures = _departures(by_cell) - followed
            followed |= departures
            for _, home in departures:
                if isinstance(by_cell.get(home.cell), _Gathered):
                    del by_cell[home.cell]
            if any(newest[name].epoch > homes[name].epoch for name in located):
                by_cell.clear()
            homes = newest

    async def _correct(self, names: set[str], homes: dict[str, Home], deadline: float) -> dict[str, Home]:
        """Return the true homes of those names whose former home no longer knows them.

        That cell may have been restored or replaced, or have forgotten an emptied name.
        """
        timeout_s = (deadline - self._cell.now()) / 2
        requests = (Routed(name, Use.READ, timeout_s, CONFIRM, needs_data=False) for name in names)
        answers = await asyncio.gather(*map(self._router.run, requests), return_exceptions=True)
        corrected = {}
        for name, answer in zip(names, answers, strict=True):
            if isinstance(answer, ApiError):
                UNREACHABLE.get(set()).add(homes[name].cell)
            elif isinstance(answer, BaseException):
                raise answer
            elif answer.home is not None and not answer.home.is_same(homes[name]):
                corrected[name] = answer.home
        return corrected

    async def _ask(
        self, cells: set[str], operation: Operation[Any, Any], query: Any, named: set[str], deadline: float, departures_s: float = 0.0
    ) -> _ByCell:
        request = _Gather(operation.name, encode(query), named, deadline - self._cell.now(), departures_s)
        answers = await asyncio.gather(*(self._ask_one(name, request) for name in cells))
        return dict(zip(cells, answers, strict=True))

    async def _ask_one(self, name: str, request: _Gather) -> _Gathered | ApiError:
        """Another cell gets half of the remaining time, which leaves some to go on without it."""
        cell = self._cell
        if name != cell.name:
            request = replace(request, timeout_s=request.timeout_s / 2)
        try:
            return await cell.call_nearest(name, None, _GATHER, request, cell.now() + request.timeout_s)
        except ApiError as error:
            if name == cell.name or error.status < 500:
                raise
            if error.code == CELL_UNAVAILABLE:
                return error
            return ApiError(503, CELL_UNAVAILABLE, f"cell {name}: {error.detail}", error.applied)

    def _parts(self, operation: Operation[Any, Any], cell: str, gathered: _Gathered | ApiError, homes: dict[str, Home]) -> list[Any]:
        if isinstance(gathered, ApiError) or gathered.is_behind:
            UNREACHABLE.get(set()).add(cell)
        if isinstance(gathered, ApiError):
            return []
        is_own = cell == self._cell.name

        def counts(name: str) -> bool:
            if not name:
                return is_own
            home = homes.get(name) or homes.get(name_in(name))
            return home is None or home.cell == cell

        parts = [SPANS[operation.name].select(operation.decode_result(part), counts) for part in gathered.parts]
        if is_own or not hasattr(parts[0], "version"):
            return parts
        return [replace(part, version={}) for part in parts]  # only its own cell could keep a session token short

    def _erasure_parts(self, operation: Operation[Any, ErasurePart], by_cell: _ByCell) -> list[ErasurePart]:
        """A cell without the request may have joined later. The caller's check for remaining data covers it."""
        merged = []
        for cell, gathered in by_cell.items():
            label = f"cell {cell}"
            if isinstance(gathered, ApiError):
                merged.append(ErasurePart(is_known=False, is_done=True, pending=[label]))
                continue
            parts = list(map(operation.decode_result, gathered.parts))
            merged.append(_remnants_in(label, parts))
            if not any(part.is_known for part in parts):
                continue
            if cell == self._cell.name:
                merged += [replace(part, safety_copies=[], stale_destinations=[], replaced_stores=[]) for part in parts]
                continue
            is_done = all(part.is_done and not part.pending for part in parts)
            is_removing = any(part.is_removing for part in parts)
            pending = [] if is_done else [label]
            merged.append(ErasurePart(is_known=True, is_done=True, pending=pending, is_removing=is_removing))
        return merged

    # -- in each cell

    async def _gather_here(self, request: _Gather, peer: str) -> _Gathered:
        cell = self._cell
        began = cell.now()
        deadline = began + request.timeout_s
        await cell.service.wait_joined(deadline)
        cell.refuse_unusable_store()
        if SPANS.get(request.operation, Span()).has_items:
            await restore_gate.wait_until_open(cell, began + request.timeout_s / 2)
        is_behind = request.operation == EXPORT and not await self._has_all_data(request.timeout_s / 4)
        operation, _ = cell.forwarder.handler_of(request.operation)
        query = operation.decode_query(request.query)
        parts = await cell.forwarder.scatter(cell.service.partitions, operation, lambda share: replace(query, partitions=share), deadline)
        is_waiting = request.operation == CHECK_ERASURE and _is_waiting_for_request(parts)
        if is_waiting and await self._has_joined_later(query.subject, deadline):  # its other partitions never get the erasure
            parts = [replace(part, is_known=True, is_done=True, pending=[]) for part in parts]
        named = set(request.names)

        def note(name: str) -> bool:
            named.update((name, name_in(name)))
            return True

        for part in parts:
            SPANS.get(request.operation, Span()).select(part, note)
        homes = await self._homes.known(named - {""}, deadline)
        departures = {}
        if request.departures_s:
            moved = await self._recent.in_cell(request.departures_s, cell.now() - began, deadline)
            for name in moved.arrived - request.names:  # the scan may have met a part of its copy, so the source's counts
                homes.pop(name, None)
            departed = await self._homes.known(moved.departed, deadline)
            departures = {name: home for name, home in departed.items() if home.cell != cell.name}
        encoded = [Raw(encode(part)) for part in parts]
        has_token = getattr(query, "scope", None) is not None
        has_detached = has_token and await has_detached_chats(cell, cell.name, name_in(query.user), deadline)
        has_lost = request.operation in _CHAT_LISTS and await self._census.has_recently_lost()
        return _Gathered(encoded, homes | departures, is_behind, set(departures.items()), has_detached, has_lost)

    async def _has_joined_later(self, subject: str, deadline: float) -> bool:
        """A group chat brings its authors' erasures to its own partition, so all partitions are asked."""
        cell = self._cell
        try:
            shares = await cell.forwarder.scatter(cell.service.partitions, _JOINED_LATER, partial(SubjectQuery, subject=subject), deadline)
        except ApiError as error:
            if error.code != "not_implemented":
                raise
            return False  # an owner does not have `cells` yet, or runs 0.9
        verdicts = [verdict for share in shares for verdict in share]
        return bool(verdicts) and all(verdicts)

    async def _joined_later_here(self, query: SubjectQuery, peer: str) -> list[bool]:
        return await self._cell.service.on_replicas(query.partitions, partial(_precede_the_store, query.subject), Phase.READ)

    async def _has_all_data(self, timeout_s: float) -> bool:
        """Return whether this replica has what the cell's others have written so far, and no name is lost.

        No record tells who had written under a lost name, so it may hold any user's text.
        """
        cell = self._cell
        if await self._census.may_lack_data(timeout_s):
            return False
        since = cell.service.now()
        status = cell.requests.status
        return await cell.service.wait_for(lambda: not status.unsynced_in_any(since), cell.now() + timeout_s)


def _remnants_in(label: str, parts: list[ErasurePart]) -> ErasurePart:
    """Name the copies that a cell's erasures cannot reach. They count even if the cell has never got this erasure."""
    copies = [f"{text} in {label}" for part in parts for text in part.safety_copies]
    destinations = [f"{name} in {label}" for part in parts for name in part.stale_destinations]
    stores = [f"{name} in {label}" for part in parts for name in part.replaced_stores]
    remnants = ErasurePart(is_known=False, is_done=True, pending=[], undecided=[name for part in parts for name in part.undecided])
    return replace(remnants, safety_copies=copies, stale_destinations=destinations, replaced_stores=stores)
