"""Reaches a format 2 scene's documents at the owner of their partition. Failures raise ApiError."""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder

from agent.core.clocks.session_token import decode_token
from agent.documents.crdt.editor import EditError
from agent.documents.interface.jobs import Need, Phase, Replica
from agent.documents.interface.owners import Forwarder, Operation
from agent.documents.interface.routes import LevelUnavailable, Requests, Requirement
from agent.documents.interface.service import DISCOVERING, NotOwnerError, Versioned
from agent.documents.interface.subjects import Fence, Start
from agent.documents.keys import DocumentKey
from agent.roleplay.scenes import records, retired
from agent.roleplay.scenes.model import SceneEvent, SceneState
from agent.roleplay.scenes.ordering import POINTER_TTL_S, Pointer
from agent.roleplay.scenes.records import COLLECTION, Head
from agent.roleplay.scenes.retired import CopyRange, RetiredScene
from agent.runtime.api.errors import NO, UNKNOWN, ApiError

NAME_LENGTH_MAX: Final = 400
RENEW_AFTER_S: Final = 60.0
"""A pointer that has been unsettled for this long is renewed first. Otherwise it could expire before other replicas have its event."""
_decode_event = Decoder(SceneEvent).decode


class Load(Struct, frozen=True, array_like=True):
    pointer: Pointer | None
    request: str = ""
    is_renewed: bool = False
    region: str = ""
    """The region of the consensus group. Empty for the global one."""
    acknowledges: bool = False
    """The caller is about to report the pointer's change as done."""


class Loaded(Struct, frozen=True, array_like=True):
    head: Head
    earlier: tuple[bytes, SceneState] | None
    needs_renewal: bool
    """The pointer is not settled yet."""
    replica: str = ""
    inherited: RetiredScene | None = None
    """What a scene that has not begun here should continue from."""


class Store(Struct, frozen=True, array_like=True):
    draft: str = ""
    content: bytes = b""
    """Empty: drop the draft."""
    generation: int = 0
    events: list[bytes] = []
    purge: bool = False
    region: str = ""
    """With `purge` or `proposes`, as in `Load`."""
    proposes: bool = False
    """The caller is about to commit the draft."""


class EventRange(Struct, frozen=True, array_like=True):
    generation: int
    first: int
    last: int


class Query[T](Struct, frozen=True, array_like=True):
    document: str
    version: str
    """The replica first catches up with it."""
    timeout_s: float
    argument: T


_LOAD: Final = Operation("scene.load", Query[Load], tuple[Loaded, str])
_STORE: Final = Operation("scene.store", Query[Store], tuple[bool, str])
_COPY: Final = Operation("scene.copy", Query[CopyRange], tuple[None, str])
_EVENTS: Final = Operation("scene.events", Query[EventRange], tuple[list[bytes], str])


def document_id(name: str, group: str) -> str:
    """The ID of a scene's document.

    It starts with the name, so that a subject owns the scenes `SUBJECT` and `SUBJECT/…` like any document.
    """
    if len(name) > NAME_LENGTH_MAX or not records.subject_of(name):
        name = blake2b(name.encode(errors="surrogateescape"), digest_size=16).hexdigest()
    return f"{name}/@{group}"


def _inspect(load: Load, replica: Replica, key: DocumentKey, living: set[str] | None = None) -> tuple[Loaded, bool]:
    """The scene, and whether its pointer has yet to be settled. It may inherit from the regions that are not `living`."""
    pointer = load.pointer
    document = replica.document(key)
    is_unsettled = pointer is not None and records.is_unsettled(document, pointer)
    is_old = pointer is not None and is_unsettled and records.draft_age_s(document, pointer.draft, time.time()) > RENEW_AFTER_S
    earlier = records.earlier_outcome(replica, key, load.request)
    head = records.head_of(document)
    inherited = retired.find(replica, key, load.region, living) if living and not head.order else None
    return Loaded(head, earlier, is_old and not load.is_renewed, replica.store.id, inherited), is_unsettled


def _settle(load: Load, replica: Replica, key: DocumentKey) -> Loaded:
    assert load.pointer is not None
    records.settle(replica, key, load.pointer)
    loaded, _ = _inspect(load, replica, key)
    return loaded


class SceneDocuments:
    """One request's access to one scene. Each call sees what the earlier ones saw or wrote."""

    def __init__(self, forwarder: Forwarder, document: str, now: Callable[[], float]) -> None:
        self.version = ""
        self._forwarder = forwarder
        self.document = document
        self._now = now

    async def load(self, load: Load, deadline: float) -> Loaded:
        if load.pointer is not None:
            self.version += f",{load.pointer.version}"
        return await self._call(_LOAD, load, deadline)

    async def store(self, store: Store, deadline: float) -> bool:
        """Write to the scene's documents. Returns whether deleted events remain to be purged."""
        return await self._call(_STORE, store, deadline)

    async def copy(self, events: CopyRange, deadline: float) -> None:
        await self._call(_COPY, events, deadline)

    async def events(self, generation: int, first: int, last: int, deadline: float) -> list[SceneEvent]:
        events = await self._call(_EVENTS, EventRange(generation, first, last), deadline)
        return [_decode_event(event) for event in events]

    async def _call[T, R](self, operation: Operation[Query[T], tuple[R, str]], argument: T, deadline: float) -> R:
        query = Query(self.document, self.version, max(deadline - self._now(), 0.0), argument)
        result, self.version = await self._forwarder.call(DocumentKey(COLLECTION, self.document).partition, operation, query, deadline)
        return result


class SceneStorage:
    """Serves `SceneDocuments` on an agent with a store, which itself needs no consensus."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._service = requests.service
        requests.forwarder.handle(_LOAD, self._load)
        requests.forwarder.handle(_STORE, self._store)
        requests.forwarder.handle(_COPY, self._copy)
        requests.forwarder.handle(_EVENTS, self._events)

    async def _run[T, R](self, query: Query[T], job: Callable[[Replica, DocumentKey], R], phase: Phase, request: str = "") -> tuple[R, str]:
        service, deadline = self._service, self._requests.loop.time() + query.timeout_s
        key = service.key(COLLECTION, query.document)
        partition = key.partition
        try:
            session = decode_token(COLLECTION, query.version)
        except ValueError:
            raise ApiError(409, "conflict", "the scene's key in the consensus store holds a foreign value", NO) from None

        def run(replica: Replica) -> Versioned[R]:
            self._check_home(replica, key, phase)
            result = job(replica, key)
            version = replica.version(key) if phase is Phase.READ else dict(replica.clock(COLLECTION).heads)
            return Versioned(result, version)

        await service.wait_joined(deadline)
        if phase is Phase.WRITE:
            await service.wait_verified()
        served = await self._requests.consistency.read(
            key,
            Requirement("causal", "causal", session, 0.0, deadline, partition),
            lambda: service.on_replica(partition, run, phase, Need(key, None, request), fresh=phase is Phase.WRITE),
        )
        return served.value, served.session

    def _check_home(self, replica: Replica, key: DocumentKey, phase: Phase) -> None:
        """Refuse a request that a move between cells has overtaken. Its client's retry goes to the new cell."""
        residency = self._service.residency
        if residency is None:
            return
        with suppress(NotOwnerError):
            if phase is Phase.WRITE:
                residency.check_write(replica, key)
            if not residency.is_away(replica, key):
                return
        raise EditError("moving", "the scene is moving to another cell")

    async def _load(self, query: Query[Load], peer: str) -> tuple[Loaded, str]:
        load = query.argument
        deadline = self._requests.loop.time() + query.timeout_s
        if load.pointer is None:
            await self._wait_until_current(load.region, deadline)
        living = self._living_regions() if load.pointer is None and load.region else None
        (loaded, is_unsettled), version = await self._run(query, partial(_inspect, load, living=living), Phase.READ, load.request)
        if is_unsettled and not loaded.needs_renewal:
            loaded, version = await self._run(query, partial(_settle, load), Phase.WRITE, load.request)
        if load.acknowledges or loaded.earlier is not None:
            await self._wait_copied(query.document, load.region, deadline)
        return loaded, version

    async def _wait_copied(self, document: str, region: str, deadline: float) -> None:
        """An acknowledged change must survive the loss of this replica's volume."""
        partition = DocumentKey(COLLECTION, document).partition
        version = self._service.state.clock(partition, COLLECTION).heads
        try:
            await self._requests.consistency.durability.wait_copied(partition, COLLECTION, version, deadline, region)
        except LevelUnavailable as error:
            raise ApiError(503, "consistency_unavailable", str(error), UNKNOWN) from None

    async def _wait_until_copyable(self, region: str, deadline: float) -> None:
        try:
            await self._requests.consistency.durability.wait_possible(COLLECTION, deadline, region)
        except LevelUnavailable as error:
            raise ApiError(503, "consistency_unavailable", str(error), NO) from None

    def _living_regions(self) -> set[str] | None:
        """Those with a replica, even an unreachable one. None while that is unknown."""
        service = self._service
        if service.state.replicas is None:
            return None
        gossiped = service.network.regions if service.network is not None else set()
        return service.regions | gossiped

    async def _wait_until_current(self, region: str, deadline: float) -> None:
        """Without a pointer, a scene's last change is at least as old as a pointer's lifetime, so replicas in sync since then have it.

        Replicas that stay unreachable are given up, or they would stop every new scene, provided that the others are a majority.
        """
        service, status = self._service, self._requests.status
        since = service.now() - POINTER_TTL_S / 2

        def is_current() -> bool:
            unsynced = set(status.unsynced(COLLECTION, since))
            if not unsynced:
                return True
            others = [known for known in service.replicas if service.config.allows(COLLECTION, known.progress.region)]
            if any(status.is_reachable(known) for known in others if known.label() in unsynced):
                return False
            if region == service.region:
                others = [known for known in others if known.progress.region == region]
                unsynced = {label for label in unsynced if label.startswith((f"{region}/", DISCOVERING))}
            return len(unsynced) < 1 + sum(known.label() not in unsynced for known in others)

        await service.wait_joined(deadline)
        if not await service.wait_for(is_current, deadline):
            lacking = ", ".join(status.unsynced(COLLECTION, since))
            raise ApiError(
                503, "consistency_unavailable", f"this replica may lack the scene's events: it is not in sync with {lacking}", NO
            )

    async def _store(self, query: Query[Store], peer: str) -> tuple[bool, str]:
        store = query.argument
        deadline = self._requests.loop.time() + query.timeout_s
        if store.proposes:
            await self._wait_until_copyable(store.region, deadline)
        draft = records.decode_draft(store.content or b"{}")
        fence = Fence(self._requests, Start(draft.started_ms, draft.started_ms), [draft.author or ""])
        living = self._living_regions() if store.region else None

        def write(replica: Replica, key: DocumentKey) -> bool:
            for event in store.events:
                records.store_event(replica, key, store.generation, _decode_event(event))
            if store.content:
                records.store_draft(replica, key, store.draft, store.content, fence)
            elif store.draft:
                records.drop_draft(replica, key, store.draft)
            if store.purge:
                records.purge(replica, key)
                if living and retired.purge_originals(replica, key, store.region, living):
                    return True
            return records.has_deleted_events(replica.document(key))

        return await fence.run(partial(self._run, query, write, Phase.WRITE), deadline)

    async def _copy(self, query: Query[CopyRange], peer: str) -> tuple[None, str]:
        return await self._run(query, partial(retired.copy_events, query.argument), Phase.WRITE)

    async def _events(self, query: Query[EventRange], peer: str) -> tuple[list[bytes], str]:
        wanted = query.argument
        return await self._run(
            query, lambda replica, key: records.read_events(replica, key, wanted.generation, wanted.first, wanted.last), Phase.READ
        )
