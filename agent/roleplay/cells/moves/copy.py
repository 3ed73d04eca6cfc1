"""Sends a name's documents to the target of a move."""

from collections import deque
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from agent.core.clocks.vector import descends
from agent.documents.crdt.editor import EditError
from agent.documents.crdt.entries import EntryId
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.subjects import erasure_state
from agent.documents.keys import DocumentKey
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.detached import send_detached_chats
from agent.roleplay.cells.moves import memory_ids, parcels, scene_keys, target
from agent.roleplay.cells.moves.parcels import PARCEL_BYTES, PARCEL_ENTRIES, START, Parcel
from agent.roleplay.cells.moves.removal import STEP_DOCUMENTS, needs_of
from agent.roleplay.cells.moves.target import Attempt, Shipment
from agent.roleplay.cells.names import is_memory, logged_memories
from agent.roleplay.chat.conversations.changes import touched_between
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.personas import ids

CALL_S: Final = 60.0
Version = dict[str, int]


@dataclass
class Progress:
    documents: int = 0
    copied: int = 0
    problem: str = ""
    """Why the last attempt failed."""


class _Load(NamedTuple):
    parcels: list[Parcel]
    rest: EntryId | None
    """Of the last parcel's document."""
    clocks: dict[DocumentKey, Version]
    erasures: dict[str, float]
    log_end: int


def _load(name: str, keys: list[DocumentKey], after: EntryId, sent: dict[DocumentKey, int], replica: Replica) -> _Load:
    """Fill one shipment, starting in the first document."""
    loaded: list[Parcel] = []
    rest = None
    for key in keys:
        parcel, rest = parcels.pack(replica, name, key, START if loaded else after, sent.get(key, 0))
        loaded.append(parcel)
        rows = sum(max(len(one.entries), len(one.requests)) for one in loaded)
        is_full = rows >= PARCEL_ENTRIES or sum(map(Parcel.size, loaded)) >= PARCEL_BYTES
        if rest is not None or is_full:
            break
    clocks = {parcel.key: replica.clock(parcel.key.collection).seen for parcel in loaded if parcel.is_first}
    return _Load(loaded, rest, clocks, erasures_of(replica, name, loaded), replica.log_end)


def _load_update(name: str, key: DocumentKey, messages: list[str], since: int, replica: Replica) -> _Load:
    update = parcels.pack_update(replica, key, messages)
    loaded = [parcels.with_requests(replica, update, since)]
    return _Load(loaded, None, {}, erasures_of(replica, name, loaded), replica.log_end)


def erasures_of(replica: Replica, name: str, loaded: list[Parcel]) -> dict[str, float]:
    """Return when each subject of the parcels was last erased here. Raises EditError."""
    subjects = {name, *(subject for parcel in loaded for subject in parcel.oldest_stamps(name))}
    if not subjects.isdisjoint(replica.erasing):
        raise EditError("conflict", "an erasure has yet to complete")
    return {subject: erasure_state(replica, subject).requested_at for subject in subjects}


class Copy:
    """One attempt. Methods raise ApiError or NotOwnerError, after which it cannot go on."""

    def __init__(self, cell: Cell, attempt: Attempt, to: str, progress: Progress) -> None:
        self._cell = cell
        self._attempt = attempt
        self._to = to
        self._progress = progress
        self._shipments = 0
        self._clocks: dict[DocumentKey, Version] = {}
        """For each document, its partition's clock when its copy began."""
        self._requests_sent: dict[DocumentKey, int] = {}
        """For each document, the log position up to which the target has its idempotency keys."""

    async def tell(self, operation: Operation[Attempt, bool]) -> bool:
        return await self._call(operation, self._attempt)

    async def begin(self) -> None:
        await self.tell(target.RESET)
        await send_detached_chats(self._cell, self._attempt.name, self._to)
        await self._rename_memories()

    async def _rename_memories(self) -> None:
        """Rename the memories that would replace other users' at the target."""
        cell = self._cell
        name = self._attempt.name
        memories = list(filter(is_memory, await cell.documents_of(name)))
        for start in range(0, len(memories), PARCEL_ENTRIES):
            for key in await self._call(target.TAKEN, (name, memories[start : start + PARCEL_ENTRIES])):
                await cell.commit(key.partition, partial(memory_ids.rename, key=key, name=name), [Need(key)])

    async def _call[Q, R](self, operation: Operation[Q, R], query: Q) -> R:
        return await self._cell.call(self._to, self._attempt.partition, operation, query, self._cell.now() + CALL_S)

    async def _ship(self, loaded: list[Parcel], erasures: dict[str, float]) -> None:
        self._shipments += 1
        loaded = [replace(parcel, key=scene_keys.outgoing(parcel.key, self._cell.scene_group)) for parcel in loaded]
        await self._call(target.INSTALL, Shipment(self._attempt, self._shipments, loaded, erasures))

    async def _install(self, load: _Load) -> None:
        """Send a shipment, and then the remaining idempotency keys of the documents that it completes."""
        await self._ship(load.parcels, load.erasures)
        for parcel in load.parcels if load.rest is None else load.parcels[:-1]:
            since = self._requests_sent.get(parcel.key, 0)
            async for page in parcels.further_requests(self._cell.service, parcel, since):
                await self._ship([page], {})
            self._requests_sent[parcel.key] = load.log_end

    async def _send_keys_of_forgotten(self) -> None:
        """Send the idempotency keys of the user's former memories, which a retry would store again."""
        service = self._cell.service
        partition = self._attempt.partition
        (logged,) = await self._cell.scanner.run([partition], partial(logged_memories, user=self._attempt.name))
        for key in sorted(logged - self._clocks.keys()):
            read = partial(parcels.with_requests, parcel=Parcel(key, [], is_first=False), since=0)
            parcel = await service.on_replica(partition, read, fresh=True)
            await self._install(_Load([parcel], None, {}, {}, 0))

    async def seal(self) -> None:
        def last_shipment(replica: Replica) -> Shipment:
            tenancy = records.read_tenancy(replica, self._attempt.name)
            erasures = erasures_of(replica, tenancy.owner, []) if tenancy.owner else {}
            return Shipment(self._attempt, self._shipments + 1, [], erasures, tenancy)

        await self._send_keys_of_forgotten()
        await self._call(target.SEAL, await self._cell.service.on_replica(self._attempt.partition, last_shipment))

    async def send_changed(self, keys: list[DocumentKey]) -> None:
        """Send the documents that have changed since this attempt sent them."""
        service = self._cell.service
        keys = sorted({*keys, *self._clocks})
        current = await service.inspect_each(keys, lambda replica, key: replica.version(key), Selection())
        queue: deque[DocumentKey] = deque()
        for key, version in zip(keys, current.value, strict=True):
            is_current = key in self._clocks and (descends(self._clocks[key], version) or await self._send_update(key))
            if not is_current:
                queue.append(key)
        self._progress.documents = len(keys)
        after = START
        while queue:
            group = list(islice(queue, STEP_DOCUMENTS))
            job = partial(_load, self._attempt.name, group, after, self._requests_sent)
            load = await service.on_replica(self._attempt.partition, job, need=needs_of(group), fresh=True)
            await self._install(load)
            self._clocks |= load.clocks
            for _ in load.parcels:
                last = queue.popleft()
            if load.rest is not None:
                queue.appendleft(last)
            after = load.rest or START
            self._progress.copied = len(keys) - len(queue)

    async def _send_update(self, key: DocumentKey) -> bool:
        """Send only a conversation's changed messages, so that a long one does not keep its user frozen. False if it must go whole."""
        service = self._cell.service
        logs = await service.inspect(key, lambda document: list(document.event_counts), Selection())
        if not ids.conversation_name(key) or logs.value != [MESSAGES]:
            return False
        seen = service.state.clock(key.partition, key.collection).seen
        (touched,) = await self._cell.scanner.run([key.partition], partial(touched_between, key=key, after=self._clocks[key], seen=seen))
        if touched is None:
            return False
        job = partial(_load_update, self._attempt.name, key, sorted(touched.messages), self._requests_sent[key])
        load = await service.on_replica(key.partition, job, need=Need(key, Selection().add(MESSAGES, keys=touched.messages)), fresh=True)
        await self._install(load)
        return True
