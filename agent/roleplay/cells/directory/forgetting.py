"""Forgets the names whose data has expired or been deleted, once their idempotency keys have expired too.

1. The home notes the version of every other cell's record.
2. It drops its own record, unless a write has come in between.
3. The others drop theirs, if they still have that version.

No write waits for this. After step 2, the home must claim the name before it serves it again, which changes the
directory's version. Users, names that have moved and the prefixes of detached chats keep their records, and
only stop counting against capacity. A user stops once her private names are empty too, and a placed one only
after her erasure.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from agent.documents.cells.started import started_cells
from agent.documents.crdt.editor import EditError
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import Changed, NotOwnerError, State
from agent.documents.interface.subjects import erasure_state
from agent.documents.keys import DocumentKey, public
from agent.documents.replica import ERASURES
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.census import homes_in
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import Home, Stage
from agent.roleplay.cells.directory.tenancy import Role
from agent.roleplay.cells.moves.deliveries import wait_for_deletions
from agent.roleplay.cells.moves.removal import in_steps
from agent.roleplay.cells.ownership.private_names import PrivateNames
from agent.roleplay.cells.ownership.recording import replace_tenancy
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.roleplay.rooms.storage.entries import markers_of
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 5.0
CALL_S: Final = 10.0
PAUSE_S: Final = 0.02
PARALLEL_NAMES: Final = 16
CHANGES_MAX: Final = 256

_Version = dict[str, int]
_VERSION: Final = Operation("cells.record_version", str, _Version)
_FORGET: Final = Operation("cells.forget", tuple[str, Home, _Version], bool)
_CHECK_LATER: Final = Operation("cells.check_later", str, bool)


def _is_in_use(replica: Replica, key: DocumentKey) -> bool:
    """Return whether a document has content, or is a room that must go on refusing some tokens."""
    document = replica.load(key)
    refuses_tokens = key.collection != PERSONAS and bool(markers_of(document))
    return document.exists or document.is_being_deleted or refuses_tokens


def _name_concerned(key: DocumentKey) -> str:
    return public(key.id) if key.collection in (records.COLLECTION, ERASURES) else names.name_of(key)


def _may_have_changed(replica: Replica, name: str, revision: int) -> bool:
    for collection in replica.clocks if replica.revision > revision else ():
        keys = [DocumentKey(collection, one) for _, one in id_scans.changed(replica, collection, revision, CHANGES_MAX)]
        if len(keys) == CHANGES_MAX or any(name in (_name_concerned(key), names.stored_name(replica, key)) for key in keys):
            return True
    return False


class Forgetting:
    def __init__(self, cell: Cell, homes: Homes, private_names: PrivateNames) -> None:
        self._cell = cell
        self._service = cell.service
        self._homes = homes
        self._private_names = private_names
        self._changed_at: dict[str, float] = {}
        """The names to check, oldest first."""
        cell.service.change_listeners.append(self._on_changes)
        cell.forwarder.handle(_VERSION, self._version_here)
        cell.forwarder.handle(_FORGET, self._forget_here)
        cell.forwarder.handle(_CHECK_LATER, self._check_later_here)

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        for key in changed or ():
            if name := _name_concerned(key):
                self._check_later(name)

    def _check_later(self, name: str) -> None:
        self._changed_at.pop(name, None)
        self._changed_at[name] = self._cell.now()

    async def follow_changes(self) -> None:
        """Check each name once it has been idle for `documents.history`. Runs until cancelled."""
        while True:
            await next_tick(INTERVAL_S)
            while due := self._take_due():
                await asyncio.gather(*map(self._check, due))
                await asyncio.sleep(PAUSE_S)

    def _take_due(self) -> list[str]:
        idle_since = self._cell.now() - self._service.config.history
        due: list[str] = []
        for name, changed_at in self._changed_at.items():
            if changed_at > idle_since or len(due) == PARALLEL_NAMES:
                break
            due.append(name)
        for name in due:
            del self._changed_at[name]
        return due

    async def sweep(self) -> None:
        """Check each gained partition once, for the changes that its former owner saw. Runs until cancelled."""
        swept: set[int] = set()
        while True:
            await next_tick(INTERVAL_S)
            owned = set(self._service.state.owned if self._cell.is_home_region else ())
            swept &= owned
            if owned != swept:
                await asyncio.sleep(self._service.config.history)
            for partition in sorted(owned - swept):
                with suppress(ApiError, NotOwnerError):  # the next round tries again
                    await self._sweep(partition)
                    swept.add(partition)

    async def _sweep(self, partition: int) -> None:
        async for name, home in homes_in(self._cell, self._cell.name, partition):
            if home.cell == self._cell.name:
                await self._check(name)
                await asyncio.sleep(PAUSE_S)

    async def _check(self, name: str) -> None:
        try:
            if self._cell.is_home_region:
                await self._release_if_empty(name)
        except NotOwnerError:
            return
        except ApiError:
            self._check_later(name)

    async def _release_if_empty(self, name: str) -> None:
        cell = self._cell
        record = await records.load(self._service, name)
        if record is None or record.home.cell != cell.name or record.stage != Stage.SETTLED or record.lost_at:
            return
        tenancy = await records.load_tenancy(self._service, name)
        is_user = tenancy.role >= Role.USER
        if is_user and tenancy.is_empty:
            return
        if tenancy.is_placed and not await self._is_erased(name):
            return
        if await self._has_data(name) or (is_user and await self._owns_data(name)):
            return
        cell.require_authority()
        if tenancy.owner and not tenancy.is_empty:
            await self._check_owner_later(tenancy.owner)
        if name in self._changed_at:
            return
        if record.is_forgettable and not is_user and not await records.load_has_detached(self._service, name):
            await self._forget(name, record.home)
        else:
            await replace_tenancy(cell, name, tenancy, replace(tenancy, is_empty=True))

    async def _is_erased(self, user: str) -> bool:
        erasure = await self._service.on_replica(partition_of(user), partial(erasure_state, subject=user))
        return bool(erasure.requested_at)

    async def _owns_data(self, user: str) -> bool:
        """Return whether any cell has a private name of the user that is not empty. This cell is the likeliest."""
        cell = self._cell
        for one in sorted(await started_cells(cell), key=lambda one: one != cell.name):
            if await self._private_names.owns_data(one, user, cell.now() + CALL_S):
                return True
        return False

    async def _check_owner_later(self, user: str) -> None:
        """Have a user's home check her, since she may be about to lose her last private name."""
        cell = self._cell
        for one in await started_cells(cell):
            await cell.call(one, partition_of(user), _CHECK_LATER, user, cell.now() + CALL_S)

    async def _has_data(self, name: str) -> bool:
        for keys in in_steps(await self._cell.documents_of(name)):
            if any((await self._service.inspect_each(keys, _is_in_use, Selection())).value):
                return True
        return False

    async def _forget(self, name: str, home: Home) -> None:
        cell = self._cell
        partition = partition_of(name)
        await wait_for_deletions(cell, await cell.documents_of(name))
        others = await started_cells(cell) - {cell.name}
        deadline = cell.now() + CALL_S
        versions = {other: await cell.call(other, partition, _VERSION, name, deadline) for other in others}
        await cell.sync(partition, deadline)
        revision = await self._service.on_replica(partition, lambda replica: replica.revision, fresh=True)
        if await self._has_data(name) or name in self._changed_at:
            return

        def drop(replica: Replica) -> None:
            if _may_have_changed(replica, name, revision):
                raise EditError("conflict", "the name has been written again")
            records.drop(replica, cell.name, name, home)

        await cell.commit(partition, drop)
        await cell.sync(partition, deadline)
        if await self._has_data(name):  # the backup region wrote it before it learned of the drop
            await self._homes.claim(name, cell.name, deadline)
            return
        for other in sorted(others, key=lambda other: other != cell.config.directory):
            await cell.call(other, partition, _FORGET, (name, home, versions[other]), cell.now() + CALL_S)

    # -- in the other cells

    async def _check_later_here(self, name: str, peer: str) -> bool:
        self._check_later(name)
        return True

    async def _version_here(self, name: str, peer: str) -> _Version:
        self._cell.require_authority()
        return (await self._service.read(records.key_of(name))).version

    async def _forget_here(self, request: tuple[str, Home, _Version], peer: str) -> bool:
        name, home, version = request

        def drop(replica: Replica) -> None:
            if replica.version(records.key_of(name)) == version:
                records.drop(replica, self._cell.name, name, home)

        self._cell.require_authority()
        await self._cell.commit(partition_of(name), drop)
        return True
