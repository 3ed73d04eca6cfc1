"""Finds and decides the homes of names.

One cell, the *directory*, decides the first home of every name, in a transaction of the name's partition. After that only the home cell
changes it, by a move. Every cell keeps the homes that it has learned. They may be outdated, but a former home knows the next one.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.documents.cells.started import meet
from agent.documents.crdt.editor import EditError
from agent.documents.crdt.partial import Selection
from agent.documents.erasure.records import erasure_state, repeat_erasure
from agent.documents.interface.jobs import Need, Replica, Write
from agent.documents.interface.owners import Operation
from agent.documents.interface.service import NotOwnerError
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.roleplay.cells.names import has_prefix, name_in
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.runtime.api.errors import ApiError

SEARCH_S: Final = 1.0
"""How long a search waits for a cell that hangs."""


class _Placed(Struct, frozen=True, array_like=True):
    name: str
    home: Home


_FIND: Final[Operation[str, Home | None]] = Operation("cells.find", str, Home | None)  # type: ignore[arg-type]
_AWAIT: Final = Operation("cells.await_home", tuple[str, float], bool)
_CLAIM: Final = Operation("cells.claim", _Placed, Home)
_LEARN: Final = Operation("cells.learn", _Placed, bool)
_KNOWN: Final = Operation("cells.known", list[str], dict[str, Home])


class Homes:
    def __init__(self, cell: Cell) -> None:
        self.resume_move: Callable[[str], object] = lambda name: None
        """Continues the move that a name's record describes."""
        self._cell = cell
        self._service = cell.service
        cell.forwarder.handle(_FIND, self._find_here)
        cell.forwarder.handle(_AWAIT, self._await_here)
        cell.forwarder.handle(_CLAIM, self._claim_here)
        cell.forwarder.handle(_LEARN, self._learn_here)
        cell.forwarder.handle(_KNOWN, self._known_here)

    async def find(self, name: str, deadline: float) -> Home | None:
        """The home of a name that this cell has no record of. None if it has none yet."""
        cell = self._cell
        directory = cell.config.directory
        if not cell.is_directory and not cell.is_connected(directory) and (home := await self.search(name)):
            return home
        try:
            return await cell.call_nearest(directory, partition_of(name), _FIND, name, (cell.now() + deadline) / 2)
        except ApiError:
            if home := await self.search(name):
                return home
            raise

    async def search(self, name: str, beyond: Home | None = None) -> Home | None:
        """Ask every cell that responds, and return the first home that is newer than `beyond`."""
        cell = self._cell
        deadline = cell.now() + SEARCH_S
        reachable = [cell.name, *filter(cell.is_connected, cell.others)]
        lookups = [asyncio.create_task(cell.call_nearest(one, partition_of(name), _FIND, name, deadline)) for one in reachable]
        try:
            for lookup in asyncio.as_completed(lookups):
                with suppress(ApiError):
                    home = await lookup
                    if home is not None and (beyond is None or home.epoch > beyond.epoch):
                        return home
            return None
        finally:
            for task in lookups:
                task.cancel()
            await asyncio.gather(*lookups, return_exceptions=True)

    async def await_first(self, name: str, wait_s: float) -> None:
        """Learn a name's first home as soon as the directory has decided it. Runs until then, or until cancelled."""
        cell = self._cell
        while not cell.is_directory:
            with suppress(ApiError):  # the search below polls a directory that has failed
                deadline = cell.now() + wait_s + SEARCH_S
                await cell.call(cell.config.directory, partition_of(name), _AWAIT, (name, wait_s), deadline)
            with suppress(ApiError, NotOwnerError):
                deadline = cell.now() + 2 * SEARCH_S
                if home := await self.find(name, deadline):
                    await self.accept(name, home, deadline, may_place=False)
                    return
            await asyncio.sleep(SEARCH_S)

    async def claim(self, name: str, wanted: str, deadline: float) -> Home:
        """Give a name its first home, and return the one that it has then. Call it at the name's owner."""
        claim = _Placed(name, Home(0, wanted))
        home = await self._cell.call(self._cell.config.directory, partition_of(name), _CLAIM, claim, deadline)
        await self.learn(name, home)
        return home

    async def accept(self, name: str, home: Home, deadline: float, *, may_place: bool) -> Home | None:
        """Learn a reported home, and return the true one.

        Only the directory makes this cell a first home, since the name may have been forgotten.
        """
        cell = self._cell
        record = await records.load(self._service, name)
        if record is not None and home.is_same(record.home):
            return home
        if home.epoch or home.cell != cell.name or cell.is_directory:
            await self.learn(name, home)
            return home
        if may_place or await self.find(name, deadline):
            return await self.claim(name, cell.name, deadline)
        return None

    async def unlearn(self, name: str, home: Home) -> None:
        """Drop the record of another cell's name, which has been forgotten."""
        if not self._cell.is_directory:
            await self._cell.commit(partition_of(name), partial(records.drop, cell=self._cell.name, name=name, home=home))

    async def learn(self, name: str, home: Home) -> None:
        """Keep a home that another cell has reported. Call it at the name's owner. A read must not fail because the disk is full."""
        with suppress(ApiError):
            if home.epoch and await self.give_up(name, home):
                return
            await self._cell.commit(partition_of(name), partial(self._store_if_newer, name, home), [Need(records.key_of(name))])

    async def give_up(self, name: str, home: Home, *, is_duplicate: bool = False) -> bool:
        """Hand a resident over to a newer home. Returns False if the name is no such resident.

        A home is the first to know of the next one. So unless it has just been restored, it is a second home.
        """
        cell = self._cell
        if not cell.is_home_region or home.cell not in cell.others:
            return False
        store = self._service.state.id
        summary = await records.load_summary(self._service, partition_of(name))
        merges_all = is_duplicate or summary.compared == store

        def leave(replica: Replica) -> bool:
            record = records.read(replica, records.key_of(name))
            if record is None and is_duplicate:  # the directory chose this cell, but no write has followed
                record = Record(Home(0, cell.name))
            if record is None or record.lost_at or record.home.cell != cell.name or record.home.epoch >= home.epoch:
                return False
            left = records.departed(home, store, record.copy_epoch)
            records.store(replica, cell.name, name, replace(left, is_duplicate=merges_all))
            return True

        if not await cell.commit(partition_of(name), leave, [Need(records.key_of(name))]):
            return False
        event = "cell_second_home" if merges_all else "cell_departure_repeated"
        self._service.log.warning(event, user=name, cell=home.cell)
        self.resume_move(name)
        return True

    async def return_strays(self, name: str, home: Home) -> bool:
        """Merge documents that this cell stores without a record of them into their name's home.

        A prefix's home accepts such writes if a restore has kept it from knowing of a detached chat.
        Returns False if there are none. Call it at the name's owner.
        """
        cell = self._cell
        partition = partition_of(name)
        record = await records.load(self._service, name)
        if record is not None and (record.stage != Stage.SETTLED or record.home.cell == cell.name):
            return False
        keys = await cell.documents_of(name)
        found = await self._service.inspect_each(keys, lambda replica, key: replica.load(key).exists, Selection())
        if not any(found.value):
            return False
        store = self._service.state.id
        summary = await records.load_summary(self._service, partition)
        left = replace(records.departed(home, store, 0), is_duplicate=summary.compared == store)

        def leave(replica: Replica) -> None:
            if records.is_part_of_move(replica, name):
                raise EditError("conflict", f"{name_in(name)} is moving")
            is_outdated = record is not None and record.home.epoch > home.epoch
            if is_outdated or records.read(replica, records.key_of(name)) != record:
                raise EditError("conflict", f"the home of {name} has changed")
            records.store(replica, cell.name, name, left)

        await cell.commit(partition, leave)
        self._service.log.warning("cell_second_home", user=name, cell=home.cell)
        self.resume_move(name)
        return True

    async def announce(self, name: str, home: Home) -> None:
        """Tell the directory of a move, which saves others a step. Best effort."""
        cell = self._cell
        with suppress(ApiError):
            await cell.call(cell.config.directory, partition_of(name), _LEARN, _Placed(name, home), cell.now() + SEARCH_S)

    async def known(self, names: set[str], deadline: float) -> dict[str, Home]:
        """The homes that this cell has records of."""
        parts = await self._cell.call_owners_of(names, _KNOWN, deadline)
        return {name: home for part in parts for name, home in part.items()}

    async def known_to_directory(self, names: set[str], deadline: float) -> dict[str, Home]:
        """Return the homes that the directory has records of, as far as it responds."""
        cell = self._cell
        shares: dict[int, list[str]] = {}
        for name in names:
            shares.setdefault(partition_of(name), []).append(name)
        calls = (cell.call_nearest(cell.config.directory, number, _KNOWN, share, deadline) for number, share in shares.items())
        parts = await asyncio.gather(*calls, return_exceptions=True)
        return {name: home for part in parts if isinstance(part, dict) for name, home in part.items()}

    # -- at the name's owner

    async def _await_here(self, request: tuple[str, float], peer: str) -> bool:
        await self.await_record(*request)
        return True

    async def await_record(self, name: str, wait_s: float) -> None:
        with self._service.watching(records.key_of(name)) as changed, suppress(TimeoutError):
            if await records.load(self._service, name) is None:
                await asyncio.wait_for(changed.wait(), wait_s)

    async def _known_here(self, names: list[str], peer: str) -> dict[str, Home]:
        segments = [name for name in names if not has_prefix(name)]
        found = await asyncio.gather(*(records.load(self._service, name) for name in segments))
        homes = {name: record.home for name, record in zip(segments, found, strict=True) if record is not None}
        return homes | await records.load_detached(self._service, names)

    async def _find_here(self, name: str, peer: str) -> Home | None:
        """The directory's cell is also the home of all that it stored before there were cells."""
        cell = self._cell
        await self._service.wait_joined(cell.now())
        summary = await records.load_summary(self._service, partition_of(name))
        if record := await records.load(self._service, name):
            return record.home
        if not cell.is_directory or summary.is_adopted or has_prefix(name):
            return None
        await cell.requests.wait_migrated(PERSONAS, cell.now() + SEARCH_S)
        return Home(0, cell.name) if await cell.documents_of(name) else None

    async def _claim_here(self, claim: _Placed, peer: str) -> Home:
        home = await self._find_here(claim.name, peer)
        is_renewal = claim.home.is_same(home) and claim.home.cell != self._cell.name and self._cell.is_home_region
        if home is not None and not is_renewal:
            return home
        self._cell.require_authority()
        await meet(self._cell, self._cell.check_member(claim.home.cell))
        return await self._cell.commit(partition_of(claim.name), partial(self._store_first, claim), [Need(records.key_of(claim.name))])

    def _store_first(self, claim: _Placed, replica: Replica) -> Home:
        record = records.read(replica, records.key_of(claim.name))
        if record is None:
            home = Home(0, claim.home.cell, erasure_state(replica, claim.name).requested_at)
            record = records.store(replica, self._cell.name, claim.name, self._new_record(home))
        elif claim.home.is_same(record.home):
            replica.write(records.key_of(claim.name), Write(lambda editor: None))  # see `forgetting`
        return record.home

    async def _learn_here(self, placed: _Placed, peer: str) -> bool:
        await self.learn(placed.name, placed.home)
        return True

    def _store_if_newer(self, name: str, home: Home, replica: Replica) -> None:
        record = records.read(replica, records.key_of(name))
        if record is not None and (record.home.epoch >= home.epoch or record.stage != Stage.SETTLED):
            return
        if records.is_part_of_move(replica, name):
            return
        if home.cell == self._cell.name:
            if home.epoch:
                return  # only the move itself knows that the data has arrived
            repeat_erasure(replica, name, home.erased_at)
        records.store(replica, self._cell.name, name, self._new_record(home))

    def _new_record(self, home: Home) -> Record:
        return Record(home, is_forgettable=home.cell == self._cell.name)
