"""Moves names out of this cell. The owner of a name's partition does the work, and the record lets its successor resume.

1. COPYING: the source sends the documents, while requests go on.
2. FROZEN: writes wait. Once the backup region has stopped writing too, the source sends the documents that have changed.
3. LEFT: one transaction makes the target the home. The source removes its own copy once the home confirms that it has the data.

A failure before step 3 returns to step 1, so a target that is down does not keep the name frozen. At no time do two cells accept writes.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.core.backoff import Backoff
from agent.documents.cells.started import meet
from agent.documents.crdt.editor import EditError
from agent.documents.erasure.removal import scrub_log
from agent.documents.interface.jobs import Need, Replica, Write
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import NotOwnerError
from agent.documents.interface.subjects import erasure_state
from agent.documents.keys import DocumentKey, public
from agent.documents.replication.core.partitions import partition_of
from agent.documents.stored_names import SubjectPrefix
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.detached import send_detached_chats
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import OUTGOING, Home, Record, Stage
from agent.roleplay.cells.moves import scene_keys, target
from agent.roleplay.cells.moves.copy import Copy, Progress
from agent.roleplay.cells.moves.deliveries import wait_for_deletions
from agent.roleplay.cells.moves.late_writes import send_late_writes, send_role
from agent.roleplay.cells.moves.recent import RecentMoves
from agent.roleplay.cells.moves.recovery import RECORD, Recovery, data_lost, settle_if_erased
from agent.roleplay.cells.moves.removal import remove_documents
from agent.roleplay.cells.moves.target import SYNC_S, Attempt
from agent.roleplay.cells.names import has_prefix
from agent.roleplay.cells.responses import UserMove
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.ticks import next_tick

RESUME_INTERVAL_S: Final = 1.0
RETRY_S: Final = (0.2, 5.0)
COPIES_MAX: Final = 4
"""How many names an owner copies at a time."""


class MoveQuery(Struct, frozen=True, array_like=True):
    name: str
    to: str
    wait_s: float
    accepts_loss: bool = False
    precedes_owner: bool = False


MOVE: Final = Operation("cells.move", MoveQuery, UserMove)
"""Starts a move if the name is at home here, or cancels one if `to` is this cell. It reports this cell's part, and can be repeated."""


def check_unchanged(name: str, record: Record, replica: Replica) -> None:
    if records.read(replica, records.key_of(name)) != record:
        raise EditError("conflict", "another command has changed the move")


def _write(key: DocumentKey, write: Write, replica: Replica) -> None:
    if not replica.load(key).is_being_deleted:
        replica.write(key, write)


async def change_record(cell: Cell, name: str, record: Record, changed: Record) -> Record:
    def store(replica: Replica) -> Record:
        check_unchanged(name, record, replica)
        return records.store(replica, cell.name, name, changed)

    return await cell.commit(partition_of(name), store)


class MoveSource:
    def __init__(self, cell: Cell, homes: Homes, recent: RecentMoves, recovery: Recovery) -> None:
        self.running: dict[str, tuple[asyncio.Task[None], Progress]] = {}
        self.keep_private_chats: Callable[[str], Awaitable[bool]] | None = None
        """Detaches the chats that must not move with a prefix, and returns whether there were any."""
        self._cell = cell
        self._service = cell.service
        self._homes = homes
        self._recovery = recovery
        self._change = partial(change_record, cell)
        self._departures = recent.departures
        self._copies = asyncio.Semaphore(COPIES_MAX)
        self._searched: set[int] = set()
        """The partitions whose unfinished moves are running."""
        homes.resume_move = self.resume
        cell.forwarder.handle(MOVE, self._on_request)

    async def resume_all(self) -> None:
        """Continue the moves of each partition that this owner gains. Runs until cancelled."""
        scan = partial(id_scans.with_marker, subject=SubjectPrefix.MOVING)
        try:
            while True:
                await next_tick(RESUME_INTERVAL_S)
                may_move = self._cell.is_home_region and self._service.has_joined
                owned = set(self._service.state.owned if may_move else ())
                self._searched &= owned
                if gained := sorted(owned - self._searched):
                    with suppress(ApiError, NotOwnerError):  # the service logs storage failures
                        for found in await self._cell.scanner.run(gained, scan):
                            for document in found:
                                self.resume(public(document))
                        self._searched.update(gained)
        finally:
            for task, _ in self.running.values():
                task.cancel()

    async def _on_request(self, query: MoveQuery, peer: str) -> UserMove:
        self._cell.require_authority()
        name = query.name
        record = await self._order(query)
        progress = Progress()
        if record.stage in OUTGOING:
            task, progress = self.resume(name)
            await asyncio.wait([task], timeout=query.wait_s)
            record = await records.load(self._service, name) or record
        return UserMove(
            cell=record.home.cell,
            source=self._cell.name if record.stage in OUTGOING else "",
            complete=record.home.cell == query.to and record.stage not in OUTGOING,
            stage=record.stage.name.lower(),
            documents=progress.documents,
            copied=progress.copied,
            problem=progress.problem,
        )

    async def _order(self, query: MoveQuery) -> Record:
        """Store the request. A move to another cell is cancelled first."""
        name = query.name
        to = self._cell.check_member(query.to)
        record = await records.load(self._service, name)
        if record is None and has_prefix(name):
            raise bad("user", name, "a name without a slash, or a chat with a home of its own")
        if record is None:
            raise ApiError(503, "catching_up", f"cell {self._cell.name} has no record of {name} yet", NO)
        if record.lost_at and not await settle_if_erased(self._cell, name):
            if not query.accepts_loss:
                raise data_lost(name, self._cell.name)
            record = await self._change(name, record, Record(record.home))
        if record.stage == Stage.SETTLED and record.home.cell == self._cell.name != to:
            for key in await self._cell.documents_of(name):
                scene_keys.outgoing(key, self._cell.scene_group)
        return await self._cell.commit(partition_of(name), partial(self._store_order, query))

    def _store_order(self, query: MoveQuery, replica: Replica) -> Record:
        name, to = query.name, query.to
        own = self._cell.name
        record = records.read(replica, records.key_of(name))
        assert record is not None
        if record.stage == Stage.SETTLED and record.home.cell == own != to:
            return records.store(replica, own, name, replace(record, stage=Stage.COPYING, target=to, precedes_owner=query.precedes_owner))
        if record.stage in (Stage.COPYING, Stage.FROZEN) and record.target != to:
            return records.store(replica, own, name, replace(record, stage=Stage.CANCELLING))
        return record

    # -- the move

    def resume(self, name: str) -> tuple[asyncio.Task[None], Progress]:
        if name not in self.running:
            progress = Progress()
            self.running[name] = asyncio.create_task(self._run(name, progress)), progress
        return self.running[name]

    async def _run(self, name: str, progress: Progress) -> None:
        backoff = Backoff(*RETRY_S)
        try:
            while self._cell.is_home_region:
                try:
                    await self._recovery.check(name, SYNC_S)  # a backup may hold a move that has long ended
                    record = await records.load(self._service, name)
                    if record is None or record.stage not in OUTGOING:
                        return
                    await self._advance(name, record, progress)
                except ApiError as error:
                    if error.detail != progress.problem:
                        self._service.log.warning("cell_move_delayed", reason=error.detail)
                    progress.problem = error.detail
                    await asyncio.sleep(backoff.next_s())
        except NotOwnerError:
            self._searched.discard(partition_of(name))
        finally:
            del self.running[name]

    async def _advance(self, name: str, record: Record, progress: Progress) -> None:
        if record.stage == Stage.LEFT:
            await self._hand_over(name, record, progress)
        elif record.stage == Stage.FROZEN:
            await self._change(name, record, replace(record, stage=Stage.COPYING))
        elif record.target not in self._cell.config.members:
            await self._change(name, record, records.settled(record.home, record.copy_epoch))
        elif record.stage == Stage.CANCELLING:
            record, copy = await self._new_attempt(name, record, progress)
            await copy.tell(target.CANCEL)
            await self._change(name, record, records.settled(record.home, record.copy_epoch))
        else:
            async with self._copies:
                await self._copy(name, record, progress)

    async def _new_attempt(self, name: str, record: Record, progress: Progress) -> tuple[Record, Copy]:
        record = await self._change(name, record, record)
        erasure = await self._service.on_replica(partition_of(name), partial(erasure_state, subject=name))
        epoch = record.home.epoch - 1 if record.stage == Stage.LEFT else record.home.epoch
        source = Home(epoch, self._cell.name, erasure.requested_at)
        attempt = Attempt(name, source, record.step, record.is_duplicate, record.copy_epoch)
        return record, Copy(self._cell, attempt, record.target, progress)

    async def _sync(self, name: str) -> None:
        await self._cell.sync(partition_of(name), self._cell.now() + SYNC_S)

    async def _copy(self, name: str, record: Record, progress: Progress) -> None:
        self._cell.require_authority()
        record, copy = await self._new_attempt(name, record, progress)
        await copy.begin()
        if self.keep_private_chats and await self.keep_private_chats(name):
            await send_detached_chats(self._cell, name, record.target)
        await meet(self._cell, record.target)
        await asyncio.gather(self._sync(name), copy.tell(target.SYNC))  # a region that is down must not keep the name frozen
        keys = await self._cell.documents_of(name)
        await wait_for_deletions(self._cell, keys)  # nor must a destination that is down
        progress.problem = ""
        try:
            await copy.send_changed(keys)
            record = await self._change(name, record, replace(record, stage=Stage.FROZEN))
            await self._sync(name)
            keys = await self._cell.documents_of(name)
            await wait_for_deletions(self._cell, keys)
            await self._store_live_replies(keys)
            await copy.send_changed(keys)
            await copy.seal()
        except ApiError:
            await self._change(name, record, replace(record, stage=Stage.COPYING))
            raise
        self._departures.note(name)
        home = Home(record.home.epoch + 1, record.target)
        await self._change(name, record, replace(record, home=home, stage=Stage.LEFT, left_at=time.time()))

    async def _store_live_replies(self, keys: list[DocumentKey]) -> None:
        """Store the tokens since each reply's last checkpoint, although the name is frozen."""
        for key in keys:
            for write in self._service.writes_before_move(key):
                await self._cell.commit(key.partition, partial(_write, key, write), [Need(key, write.selection)])

    async def _record_at_target(self, name: str, record: Record) -> Record:
        cell = self._cell
        at_target = await cell.call(record.target, partition_of(name), RECORD, name, cell.now() + SYNC_S)
        if at_target is None or at_target.home.epoch < record.home.epoch:
            raise ApiError(503, "catching_up", f"cell {record.target} no longer confirms the move", NO)
        return at_target

    async def _follow_later_move(self, name: str, record: Record, at_target: Record) -> bool:
        """Point a restored source at the name's present home, since only that can confirm the data. False if the target is it."""
        cell = self._cell
        home = at_target.home
        if (home.epoch, home.cell) == (record.home.epoch, record.target):
            return False
        if home.cell == cell.name:
            if at_target.stage == Stage.LEFT and at_target.restored_epoch < 0:
                return False  # the target has a newer copy, and waits to replace this one
            await self._change(name, record, records.settled(home, record.copy_epoch))
        else:
            await self._change(name, record, replace(record, home=home, target=home.cell))
        return True

    async def _hand_over(self, name: str, record: Record, progress: Progress) -> None:
        self._departures.note(name)  # this owner may have taken the move over
        await self._sync(name)  # a backup region that takes over must know that the name has left
        record, copy = await self._new_attempt(name, record, progress)
        if not await copy.tell(target.ACTIVATE):
            await copy.begin()
            await copy.send_changed(await self._cell.documents_of(name))
            await copy.seal()
            return
        at_target = await self._record_at_target(name, record)
        was_restored = record.late_writer or at_target.home.cell == self._cell.name
        if was_restored and await self._follow_later_move(name, record, at_target):
            return
        progress.problem = ""
        await self._homes.announce(name, record.home)
        is_newer = 0 <= at_target.restored_epoch < record.copy_epoch
        merges_all = is_newer or record.is_duplicate
        if merges_all or record.late_writer:
            await send_detached_chats(self._cell, name, record.target)
            await send_late_writes(self._cell, name, replace(record, is_duplicate=merges_all))
            await send_role(self._cell, name, record)
        keys = await self._cell.documents_of(name)
        await remove_documents(self._cell, name, keys, partial(check_unchanged, name, record))
        if is_newer:
            await copy.tell(target.MERGED)
        if not has_prefix(name):  # for a user's memories that were forgotten earlier
            await self._cell.commit(partition_of(name), partial(scrub_log, subject=name))
        await self._change(name, record, Record(record.home, left_at=record.left_at, precedes_owner=record.precedes_owner))
