"""Counts and lists each cell's users, and chooses the cell of a new one.

The count includes inactive users, and every other prefix of IDs like `NAME/…`. It leaves out chats, documents, rooms and scenes without a
slash in their name. A placed user counts until their erasure.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from agent.documents.erasure import intents
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import id_scans
from agent.documents.keys import PREFIXES, DocumentKey, public
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.residency import CELL_UNAVAILABLE
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Home
from agent.roleplay.cells.responses import CellStatus, CellUsers
from agent.runtime.api.errors import NO, ApiError, bad

FRESH_S: Final = 2.0
"""Placement reuses a count for this long, so a cell can exceed its capacity by the users who arrive meanwhile."""
COUNT_S: Final = 1.0
PAGE_RECORDS: Final = 500
PAGE_S: Final = 10.0
PAUSE_S: Final = 0.05
_COMPARING: Final = "it was restored, and has yet to learn the other cells' moves and erasures"
_STORAGE_FAILS: Final = "its storage is failing; see `pilotfish documents status` there"


class Count(Struct, frozen=True, array_like=True):
    users: int
    moving: int
    problem: str
    is_failing: bool
    """It cannot store a new user's data."""
    lost: int = 0
    uncounted: int = 0
    """The chats, documents and emptied names, which `users` leaves out."""
    has_erasures: bool = False
    """The cell is closed, and has accepted erasures that it has yet to distribute or repeat."""


class Cursor(Struct, frozen=True, array_like=True):
    partition: int
    after: str


class RecordPage(Struct, frozen=True, array_like=True):
    homes: dict[str, Home]
    last: str
    """The name after which the next page starts. Empty at the partition's end."""
    revocations: dict[str, float] = {}
    placed: list[str] = []


_COUNT_CELL: Final = Operation("cells.count", float, Count)
_COUNT_SHARE: Final = Operation("cells.count_share", list[int], Count)
RECORDS: Final = Operation("cells.records", Cursor, RecordPage)


async def homes_in(cell: Cell, other: str, partition: int) -> AsyncIterator[tuple[str, Home]]:
    """Yield the names and homes that another cell knows in one partition."""
    async for page in pages_in(cell, other, partition):
        for name, home in page.homes.items():
            yield name, home


async def pages_in(cell: Cell, other: str, partition: int, after: str = "") -> AsyncIterator[RecordPage]:
    while True:
        page = await cell.call(other, partition, RECORDS, Cursor(partition, after), cell.now() + PAGE_S)
        yield page
        if not page.last:
            return
        after = page.last
        await asyncio.sleep(PAUSE_S)


class _Listed(NamedTuple):
    name: str
    record: records.Record | None
    revoked_at: float
    is_placed: bool


def _read_listed(replica: Replica, key: DocumentKey) -> _Listed:
    name = public(key.id)
    is_placed = records.read_tenancy(replica, name).is_placed
    return _Listed(name, records.read(replica, key), records.read_revocation(replica, key), is_placed)


def _has_erasures(replica: Replica) -> bool:
    return bool(intents.read(replica.store))


class Census:
    """`moving` returns the number of this owner's outgoing moves."""

    def __init__(self, cell: Cell, moving: Callable[[], int]) -> None:
        self._cell = cell
        self._moving = moving
        self._users: dict[str, int] = {}
        self._failing: set[str] = set()
        """The other cells whose last count has shown that their storage fails."""
        self._counted_at: dict[str, float] = {}
        self._has_lost = False
        cell.forwarder.handle(_COUNT_CELL, self._count_cell)
        cell.forwarder.handle(_COUNT_SHARE, self._count_share)
        cell.forwarder.handle(RECORDS, self._list_here)

    async def choose(self, region: str = "") -> str:
        """The region's nearest working cell with room, or its nearest of all if none has any.

        The region is this cell's by default. Only if the operator has closed all its cells does a user go to another one.
        """
        cell = self._cell
        members = cell.config.members
        own_region = members[cell.name].region
        if not region and any(member.capacity for member in members.values() if member.region == own_region):
            region = own_region
        eligible = [name for name, member in members.items() if region in ("", member.region)]
        if not eligible:
            raise bad("region", region, "one of " + ", ".join(sorted({member.region for member in members.values()})))
        candidates = [name for name in eligible if members[name].capacity and (name == cell.name or cell.is_connected(name))]
        candidates.sort(key=self._distance)
        for name in candidates:
            if await self._recent_users(name) < members[name].capacity and name not in self._failing:
                return name
        if candidates:
            return min(candidates, key=lambda name: name in self._failing)
        if cell.name in eligible:
            return cell.name
        raise ApiError(503, CELL_UNAVAILABLE, f"no cell in {region} takes new users now; see `pilotfish cells status`", NO)

    def _distance(self, name: str) -> tuple[bool, bool, float]:
        cell = self._cell
        members = cell.config.members
        return name != cell.name, members[name].region != members[cell.name].region, cell.links.round_trip_s(name)

    async def _recent_users(self, name: str) -> int:
        """One request at a time waits for a new count. The others use the last one."""
        if self._cell.now() > self._counted_at.get(name, -inf) + FRESH_S:
            self._counted_at[name] = self._cell.now()
            with suppress(ApiError):
                await self._count(name, COUNT_S)
        return self._users.get(name, 0)

    async def _count(self, name: str, timeout_s: float) -> Count:
        cell = self._cell
        call = cell.call if cell.is_connected(name) else cell.call_nearest
        try:
            async with asyncio.timeout(timeout_s):
                count = await call(name, None, _COUNT_CELL, timeout_s, cell.now() + timeout_s)
        except TimeoutError:
            raise ApiError(503, CELL_UNAVAILABLE, f"cell {name} does not respond", NO) from None
        except ApiError as error:
            self._set_failing(name, is_failing=error.code == "storage_unavailable")
            raise
        self._users[name] = count.users
        if name == cell.name:
            self._has_lost = count.lost > 0
        self._set_failing(name, is_failing=count.is_failing)
        return count

    def _set_failing(self, name: str, *, is_failing: bool) -> None:
        """This cell's own outage must not send its new users to another region for good."""
        if is_failing and name != self._cell.name:
            self._failing.add(name)
        else:
            self._failing.discard(name)

    async def may_lack_data(self, timeout_s: float) -> bool:
        """Return whether a restore has lost any of this cell's names, or may turn out to have."""
        count = await self._count_cell(timeout_s, "")
        return count.lost > 0 or count.problem == _COMPARING

    async def has_recently_lost(self) -> bool:
        """Return whether this cell had lost names at a recent count."""
        await self._recent_users(self._cell.name)
        return self._has_lost

    async def statuses(self, timeout_s: float) -> list[CellStatus]:
        return list(await asyncio.gather(*(self._status_of(name, timeout_s) for name in self._cell.config.members)))

    async def _status_of(self, name: str, timeout_s: float) -> CellStatus:
        member = self._cell.config.members[name]
        status = CellStatus(name=name, region=member.region, capacity=member.capacity, users=None, headroom=None, moving=0, problem="")
        try:
            count = await self._count(name, timeout_s)
        except ApiError as error:
            status["problem"] = "it does not respond" if error.code == CELL_UNAVAILABLE else error.detail
            return status
        status["users"] = count.users
        status["names"] = count.users + count.uncounted
        status["headroom"] = max(member.capacity - count.users, 0)
        status["moving"] = count.moving
        status["problem"] = count.problem
        if count.has_erasures:
            status["pending_erasures"] = True
        if count.lost and count.problem in ("", _COMPARING):
            status["problem"] = f"it lacks the data of {count.lost:,} who moved in; see `cell_arrival_lost` in its log"
        return status

    async def users(self, name: str, cursor: str, deadline: float) -> CellUsers:
        """A page of the names that are at home in a cell."""
        number, _, after = (cursor or "0/").partition("/")
        if number not in map(str, range(PARTITIONS)) or "\0" in after:
            raise bad("after", cursor, "the cursor of an earlier response")
        partition = int(number)
        page = await self._cell.call(self._cell.check_member(name), partition, RECORDS, Cursor(partition, after), deadline)
        users = [user for user, home in page.homes.items() if home.cell == name]
        if page.last:
            return CellUsers(users=users, cursor=f"{partition}/{page.last}", more=True)
        return CellUsers(users=users, cursor=f"{partition + 1}/", more=partition + 1 < PARTITIONS)

    # -- in the counted cell

    async def _count_cell(self, timeout_s: float, peer: str) -> Count:
        shares = await self._cell.forwarder.scatter(range(PARTITIONS), _COUNT_SHARE, list, self._cell.now() + timeout_s)
        problem = max(share.problem for share in shares)
        is_failing = any(share.is_failing for share in shares)
        uncounted = sum(share.uncounted for share in shares)
        lost = sum(share.lost for share in shares)
        users = sum(share.users for share in shares)
        moving = sum(share.moving for share in shares)
        has_erasures = any(share.has_erasures for share in shares)
        return Count(users, moving, problem, is_failing, lost, uncounted, has_erasures)

    async def _count_share(self, partitions: list[int], peer: str) -> Count:
        summaries = await asyncio.gather(*(records.load_summary(self._cell.service, partition) for partition in partitions))
        service = self._cell.service
        is_failing = bool(service.state.down) or not service.health.works  # the summaries may come from memory
        problem = _STORAGE_FAILS if is_failing else self._cell.obstacle()
        is_restored = any(summary.compared not in ("", service.state.id) for summary in summaries)
        if is_restored and self._cell.others and not problem:
            problem = _COMPARING
        is_failing |= bool(self._cell.store_problem())
        uncounted = sum(summary.uncounted for summary in summaries)
        users = sum(summary.residents for summary in summaries) - uncounted
        lost = sum(summary.lost for summary in summaries)
        is_closed = not self._cell.config.members[self._cell.name].capacity
        has_erasures = is_closed and await service.on_replica(partitions[0], _has_erasures, fresh=True)
        return Count(users, self._moving(), problem, is_failing, lost, uncounted, has_erasures)

    async def _list_here(self, cursor: Cursor, peer: str) -> RecordPage:
        cell = self._cell
        await cell.service.wait_joined(cell.now())
        after = PREFIXES[cursor.partition] + cursor.after
        scan = partial(id_scans.following, collection=records.COLLECTION, after=after, limit=PAGE_RECORDS)
        (found,) = await cell.scanner.run([cursor.partition], scan)
        stored = await cell.service.inspect_each([DocumentKey(records.COLLECTION, one) for one in found], _read_listed)
        return RecordPage(
            homes={one.name: one.record.home for one in stored.value if one.record is not None},
            last=public(found[-1]) if len(found) == PAGE_RECORDS else "",
            revocations={one.name: one.revoked_at for one in stored.value if one.revoked_at},
            placed=[one.name for one in stored.value if one.is_placed],
        )
