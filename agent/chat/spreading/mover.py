"""Moves a spread cluster's documents out of the personas' own partitions.

A move copies entries, and drops them at the source once the copy is durable. A request moves what it needs first. A sweep moves the rest
in the background, and keeps following the change feed, since a replica that was cut off may still have written in the first layout.
"""

from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.json import encode
from msgspec.structs import replace

from agent.chat.indexes import memory_model
from agent.chat.memories.writes import move_shared
from agent.chat.personas import ids
from agent.chat.personas.layout import MOVE, ChatRequests, MoveRequest
from agent.chat.personas.model import COLLECTION
from agent.chat.personas.ownership import MoveProgress, move_progress, progress_flag
from agent.chat.spreading import parcels
from agent.chat.spreading.parcels import Parcel
from agent.documents.interface.jobs import PREFETCH_DOCUMENTS, Need, Phase, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, Scanner, id_scans
from agent.documents.interface.service import Changed, NotOwnerError, State
from agent.documents.keys import DocumentKey
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

SWEEP_INTERVAL_S: Final = 1.0
INSTALL_S: Final = 30.0
CATCH_UP_S: Final = 5.0
SAVE_AFTER_REVISIONS: Final = 2000


class Shipment(Struct, frozen=True, array_like=True):
    parcels: list[Parcel]


_INSTALL: Final = Operation("personas.install", Shipment, bool)


class Mover:
    """Moves the documents that a request needs at once, and sweeps this agent's partitions for the rest."""

    def __init__(self, requests: ChatRequests, scanner: Scanner) -> None:
        self._requests = requests
        self._service = requests.service
        self._scanner = scanner
        self._progress: dict[int, MoveProgress] = {}
        """Of the partitions that this agent owns."""
        self._saved: dict[int, MoveProgress] = {}
        self._has_caught_up = False
        self._untouched: set[int] = set()
        """The partitions in which no document of the first layout has changed since a sweep began that reached the end."""
        self._service.change_listeners.append(self._on_changes)
        requests.forwarder.handle(MOVE, self._move_requested)
        requests.forwarder.handle(_INSTALL, self._install)

    # -- moving

    async def _move_requested(self, request: MoveRequest, peer: str) -> bool:
        if not self._service.serves(request.partition):
            raise NotOwnerError
        if self._progress.get(request.partition, MoveProgress()).is_complete:
            return True
        if request.documents:
            await self._move(request.partition, [DocumentKey(COLLECTION, name) for name in request.documents], request.user)
        return False

    async def _move(self, partition: int, sources: list[DocumentKey], user: str = "") -> None:
        """Returns once the sources hold nothing that belongs elsewhere."""
        service = self._service
        needs = [Need(source) for source in sources]
        pack = partial(parcels.pack, sources=sources, user=user, others=service.replicas)
        while packed := await service.on_replica(partition, pack, need=needs, fresh=True):
            if not self._has_caught_up:
                await self._catch_up()
                continue
            targets = {parcel.partition for parcel in packed}
            deadline = self._requests.loop.time() + INSTALL_S
            await self._requests.forwarder.scatter(targets, _INSTALL, partial(_share, packed), deadline)
            await service.transact(sources[0], partial(parcels.drop, parcels=packed), needs)

    async def _catch_up(self) -> None:
        """A replica that learns of spreading late first receives what the others have moved. Its own copy would undo their deletions."""
        service = self._service
        status = self._requests.status
        since = service.now()
        if service.replicas:
            await service.wait_for(lambda: not status.unsynced(COLLECTION, since), self._requests.loop.time() + CATCH_UP_S)
        self._has_caught_up = True

    async def _install(self, shipment: Shipment, peer: str) -> bool:
        await self._service.wait_verified()
        targets = [DocumentKey(COLLECTION, parcel.target) for parcel in shipment.parcels]
        install = partial(_install_all, shipment)
        await self._service.on_replicas([key.partition for key in targets], install, Phase.WRITE, list(map(Need, targets)), fresh=True)
        return True

    # -- the sweep

    async def run(self) -> None:
        """Sweep until cancelled."""
        service = self._service
        while True:
            await next_tick(SWEEP_INTERVAL_S)
            self._progress = {partition: progress for partition, progress in self._progress.items() if service.serves(partition)}
            if service.has_joined and self._requests.layout.is_spread:
                for partition in sorted(service.state.owned):
                    with suppress(ApiError, NotOwnerError):  # the service logs storage failures
                        await self.sweep(partition)

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            self._untouched.clear()
            return
        for key in changed:
            if key.collection == COLLECTION and not ids.is_spread(key.id):
                self._untouched.discard(key.partition)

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
        if partition in self._untouched and self._progress[partition].is_complete:
            end = service.state.positions[partition].revision
            await self._advance(partition, replace(self._progress[partition], revision=end))
            return
        self._untouched.add(partition)
        has_reached_end = False
        try:
            has_reached_end = await self._follow_feed(partition)
        finally:
            if not has_reached_end:
                self._untouched.discard(partition)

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

    async def _clear(self, partition: int, keys: list[DocumentKey]) -> bool:
        """Returns whether the documents now hold nothing that belongs elsewhere."""
        service = self._service
        shared = [key for key in keys if key == memory_model.shared_key(ids.parse(key.id).persona)]
        if not self._is_sweeper():
            found = await service.inspect_each(keys, partial(_has_work, shared=shared))
            return not any(found.value)
        for key in shared:
            split = partial(_split_shared, persona=ids.parse(key.id).persona)
            await service.wait_verified()
            while created := await service.on_replica(partition, split, Phase.WRITE, Need(key), fresh=True):
                await self._move(partition, created)
        await self._move(partition, keys)
        return True

    async def _advance(self, partition: int, progress: MoveProgress) -> None:
        saved = self._saved[partition]
        has_news = progress.is_complete and replace(progress, revision=0) != replace(saved, revision=0)
        if has_news or abs(progress.revision - saved.revision) >= SAVE_AFTER_REVISIONS:
            flag = progress_flag(partition)
            value = encode(progress).decode()
            await self._service.on_replica(partition, lambda replica: replica.store.set_flag(flag, value), Phase.WRITE)
            self._saved[partition] = progress
        self._progress[partition] = progress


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


def _has_work(replica: Replica, key: DocumentKey, shared: list[DocumentKey]) -> bool:
    document = replica.document(key)
    if key in shared:
        return bool(memory_model.read(key, document))
    return next(parcels.misplaced(key, document), None) is not None


def _split_shared(replica: Replica, persona: str) -> list[DocumentKey]:
    """Give some of the memories that version 0.2 wrote their own documents, and return those."""
    shared = memory_model.shared_key(persona)
    before = {stored.memory.id for stored in memory_model.read(shared, replica.document(shared))}
    move_shared(replica, persona)
    after = {stored.memory.id for stored in memory_model.read(shared, replica.document(shared))}
    return [memory_model.own_key(persona, memory_id) for memory_id in sorted(before - after)]
