"""Moves documents out of the personas' own partitions.

A sweep follows a partition's change feed to its end. The partition is then left alone until it opens again, or old data may have
arrived: a replica that was cut off, restored or is still migrating can bring writes in the first layout at any time.
"""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import compress
from typing import Final

from msgspec import Struct
from msgspec.json import encode
from msgspec.structs import replace

from agent.documents.interface.jobs import PREFETCH_DOCUMENTS, Need, Phase, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import Requests
from agent.documents.interface.scans import Reader, Scanner, id_scans
from agent.documents.interface.service import Changed, NotOwnerError, State
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.migrations import parcels
from agent.roleplay.chat.migrations.first_layout import MoveProgress, is_vacated, move_progress, progress_flag
from agent.roleplay.chat.migrations.parcels import Parcel
from agent.roleplay.chat.migrations.shared_memories import is_shared_document, split_some
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api.errors import ApiError

INSTALL_S: Final = 30.0
CATCH_UP_S: Final = 5.0
SAVE_AFTER_REVISIONS: Final = 2000


class Shipment(Struct, frozen=True, array_like=True):
    parcels: list[Parcel]


_INSTALL: Final = Operation("personas.install", Shipment, bool)


class Mover:
    """Sweeps this agent's partitions."""

    def __init__(self, requests: Requests, scanner: Scanner) -> None:
        self.moved_documents = 0
        self._requests = requests
        self._service = requests.service
        self._scanner = scanner
        self._progress: dict[int, MoveProgress] = {}
        """Of the partitions that this agent owns."""
        self._saved: dict[int, MoveProgress] = {}
        self._has_caught_up = False
        self._swept: set[int] = set()
        """The partitions that no old data can have reached since a sweep began that came to the end."""
        self._became_due = asyncio.Event()
        self._service.change_listeners.append(self._on_changes)
        requests.forwarder.handle(_INSTALL, self._install)

    # -- moving

    async def _move(self, partition: int, sources: list[DocumentKey]) -> None:
        """Returns once the sources hold nothing that belongs elsewhere."""
        service = self._service
        needs = [Need(source) for source in sources]
        pack = partial(parcels.pack, sources=sources, others=service.replicas)
        while packed := await service.on_replica(partition, pack, need=needs, fresh=True):
            targets = {parcel.partition for parcel in packed}
            deadline = self._requests.loop.time() + INSTALL_S
            await self._requests.forwarder.scatter(targets, _INSTALL, partial(_share, packed), deadline)
            await service.transact(sources[0], partial(parcels.drop, parcels=packed), needs)

    async def _catch_up(self) -> None:
        """Receive what the other replicas have moved, once. A second copy would undo their deletions."""
        service = self._service
        status = self._requests.status
        since = service.now()
        if service.replicas and not self._has_caught_up:
            await service.wait_for(lambda: not status.unsynced(COLLECTION, since), self._requests.loop.time() + CATCH_UP_S)
        self._has_caught_up = True

    async def _install(self, shipment: Shipment, peer: str) -> bool:
        await self._service.wait_verified()
        targets = [DocumentKey(COLLECTION, parcel.target) for parcel in shipment.parcels]
        install = partial(_install_all, shipment)
        await self._service.on_replicas([key.partition for key in targets], install, Phase.WRITE, list(map(Need, targets)), fresh=True)
        return True

    # -- the sweep

    def _is_due(self) -> bool:
        state = self._service.state
        return not self._swept.issuperset(state.owned) and state.has_received(COLLECTION) and self._service.has_joined

    async def wait_until_due(self) -> None:
        """Sleep until a partition needs a sweep."""
        while not self._is_due():
            self._became_due.clear()
            await self._became_due.wait()

    async def sweep_all(self) -> None:
        self._progress = {partition: progress for partition, progress in self._progress.items() if self._service.serves(partition)}
        if not self._is_due():
            return
        for partition in sorted(self._service.state.owned - self._swept):
            with suppress(ApiError, NotOwnerError):  # the service logs storage failures
                await self.sweep(partition)

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        state = self._service.state
        if changed is None or state.owned != before.owned:
            self._swept.clear()
        for key in changed or ():
            if key.collection == COLLECTION and _may_be_old(key, before, state):
                self._swept.discard(key.partition)
        if self._is_due():
            self._became_due.set()

    def _is_sweeper(self) -> bool:
        """Two replicas would store everything twice, so the others wait for the reachable one with the lowest ID."""
        service = self._service
        reachable = [known.progress for known in service.replicas if self._requests.status.is_reachable(known)]
        eligible = [other for other in reachable if service.config.allows(COLLECTION, other.region) and not other.joining]
        return all(service.state.id < other.replica for other in eligible)

    async def sweep(self, partition: int) -> None:
        """Follow the partition's change feed to its end, or to a document that another replica has yet to move."""
        service = self._service
        if partition not in self._progress:
            self._progress[partition] = self._saved[partition] = await service.on_replica(partition, _load_progress)
        self._swept.add(partition)
        has_reached_end = False
        try:
            has_reached_end = await self._follow_feed(partition)
        finally:
            if not has_reached_end:
                self._swept.discard(partition)

    async def _follow_feed(self, partition: int) -> bool:
        """Returns whether it has reached the end."""
        service = self._service
        while True:
            progress = self._progress[partition]
            end = service.state.positions[partition].revision
            if progress.is_complete and progress.revision == end:
                return True
            after = progress.revision if progress.revision <= end else 0  # otherwise a failover has lost writes
            (rows,) = await self._scanner.run([partition], partial(_changed, after=after))
            keys = [DocumentKey(COLLECTION, name) for _, name in rows]
            if keys and not await self._clear(partition, keys):
                return False
            if any(map(ids.conversation_name, keys)):
                progress = replace(progress, conversations_at=service.now())
            is_last = len(rows) < PREFETCH_DOCUMENTS
            revision = end if is_last else rows[-1][0]
            await self._advance(partition, replace(progress, revision=revision, is_complete=progress.is_complete or is_last))
            if is_last:
                return True

    async def has_work(self, partitions: list[int]) -> bool:
        """Whether anything in these partitions must move. It only reads."""
        for partition in partitions:
            after = 0
            while rows := (await self._scanner.run([partition], partial(_changed, after=after)))[0]:
                if await self._misplaced([DocumentKey(COLLECTION, name) for _, name in rows]):
                    return True
                after = rows[-1][0]
        return False

    async def _misplaced(self, keys: list[DocumentKey]) -> list[DocumentKey]:
        found = await self._service.inspect_each(keys, _has_work, if_damaged=lambda _: False)  # a repair puts it into the feed again
        return list(compress(keys, found.value))

    async def _clear(self, partition: int, keys: list[DocumentKey]) -> bool:
        """Returns whether the documents now hold nothing that belongs elsewhere."""
        service = self._service
        keys = await self._misplaced(keys)
        if not keys:
            return True
        await self._catch_up()
        if not self._is_sweeper():
            return False
        for key in filter(is_shared_document, keys):
            await service.wait_verified()
            while created := await service.on_replica(partition, partial(split_some, shared=key), Phase.WRITE, Need(key), fresh=True):
                await self._move(partition, created)
        await self._move(partition, keys)
        self.moved_documents += len(keys)
        return True

    async def _advance(self, partition: int, progress: MoveProgress) -> None:
        saved = self._saved[partition]
        has_news = progress.is_complete and replace(progress, revision=0) != replace(saved, revision=0)
        if has_news or abs(progress.revision - saved.revision) >= SAVE_AFTER_REVISIONS:
            await self._service.wait_verified()
            await self._service.on_replica(partition, partial(_save_progress, progress), Phase.WRITE, fresh=True)
            self._saved[partition] = progress
        self._progress[partition] = progress


def _may_be_old(key: DocumentKey, before: State, after: State) -> bool:
    """Whether a commit may have left data of the first layout in this document."""
    if ids.is_spread(key.id):
        return False
    if is_vacated(key) or is_shared_document(key):
        return True
    # This replica writes only emotions and lore to the other documents, but another one may send relationships and users' memories.
    earlier = before.clock(key.partition, COLLECTION).seen
    later = after.clock(key.partition, COLLECTION).seen
    return any(sequence != earlier.get(origin) for origin, sequence in later.items() if not origin.startswith(after.id))


def _changed(reader: Reader, after: int) -> list[tuple[int, str]]:
    return id_scans.changed(reader, COLLECTION, after, PREFETCH_DOCUMENTS, first=ids.FIRST_PUBLIC)


def _share(packed: list[Parcel], partitions: list[int]) -> Shipment:
    return Shipment([parcel for parcel in packed if parcel.partition in partitions])


def _install_all(shipment: Shipment, replicas: list[Replica]) -> None:
    for replica, parcel in zip(replicas, shipment.parcels, strict=True):
        parcels.install(replica, parcel)


def _load_progress(replica: Replica) -> MoveProgress:
    replica.store.load_flags()  # an earlier owner may have come further
    return move_progress(replica.store.flags, replica.partition)


def _save_progress(progress: MoveProgress, replica: Replica) -> None:
    replica.store.set_flag(progress_flag(replica.partition), encode(progress).decode())


def _has_work(replica: Replica, key: DocumentKey) -> bool:
    document = replica.document(key)
    if is_shared_document(key):
        return bool(memory_model.read(key, document))
    return next(parcels.misplaced(key, document), None) is not None
