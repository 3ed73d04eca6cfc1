"""Format 2: a scene whose content is in documents. `records.py` explains how a change is committed."""

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final
from urllib.parse import quote

from msgspec import Raw
from msgspec.json import encode

from agent.consensus.machine import commands as c
from agent.consensus.state.writes import value_of
from agent.documents.interface.changes import ChangeStreams, Notice, Topic
from agent.documents.interface.owners import Forwarder
from agent.documents.keys import DocumentKey
from agent.roleplay.scenes.interfaces import View
from agent.roleplay.scenes.model import Change, ChangeKind, SceneEvent, SceneState
from agent.roleplay.scenes.ordering import PREFIX, Keys, Ordering, Pointer
from agent.roleplay.scenes.records import COLLECTION, Draft, Head
from agent.roleplay.scenes.retired import COPY_EVENTS, CopyRange, RetiredScene
from agent.roleplay.scenes.storage import Load, Loaded, SceneDocuments, Store, document_id
from agent.runtime.api.errors import NO, UNKNOWN, ApiError

HOME_KEY: Final = b"pilotfish/documents/_scenes/home"
GLOBAL_KEYS_MAX: Final = 30_000
LOCAL_KEYS_MAX: Final = 300_000
"""Below the store's limits, so that scenes cannot stop other writes."""
GLOBAL_GROUP: Final = "global"


def group_label(region: str, group: str) -> str:
    """How the IDs of its scenes name a region's consensus group."""
    return quote(f"{region}.{group}", safe="")


class DocumentScenes:
    """Documents replicate to every region, so their IDs also name the consensus group. `region` is empty for the global one."""

    def __init__(self, ordering: Ordering, forwarder: Forwarder, streams: ChangeStreams, group: str, region: str) -> None:
        self.ordering = ordering
        self.forwarder = forwarder
        self.streams = streams
        self._group = group
        self._region = region
        self._home: str | None = None if region else ""

    def open(self, name: str) -> DocumentScene:
        return DocumentScene(self, name)

    async def locate(self, name: str, deadline: float) -> tuple[str, str]:
        """The scene's document ID and the group's region. The agents of a group that spans regions agree on one through consensus."""
        if self._home is None:
            absent = c.Compare(HOME_KEY, c.Check(c.VERSION))
            command = c.Txn((absent,), (c.OpPut(HOME_KEY, self._region.encode()),), (c.OpGet(HOME_KEY),))
            is_first, (item,) = value_of(await self.ordering.store.submit(command, deadline))
            self._home = self._region if is_first else item[1].decode()
        return document_id(name, group_label(self._home, self._group) if self._home else GLOBAL_GROUP), self._home

    async def check_capacity(self, deadline: float) -> None:
        limit = LOCAL_KEYS_MAX if self._region else GLOBAL_KEYS_MAX
        if await self.ordering.store.count(PREFIX, deadline) >= limit:
            raise ApiError(507, "full", f"scenes hold {limit} keys in the consensus store; those of idle scenes expire by themselves", NO)


class DocumentScene:
    """Implements `DocumentAccess`."""

    documents: SceneDocuments

    def __init__(self, scenes: DocumentScenes, name: str) -> None:
        self._scenes = scenes
        self._ordering = scenes.ordering
        self._name = name
        self._region: str | None = None
        self._draft = ""
        self._content = b""
        self._renewed = ""
        self._copied = (0, 0)
        """The generation into which `take_over` has copied events, and the last one."""

    async def _load(self, pointer: Pointer | None, request: str, deadline: float, *, acknowledges: bool = False) -> Loaded:
        if self._region is None:
            document, self._region = await self._scenes.locate(self._name, deadline)
            self.documents = SceneDocuments(self._scenes.forwarder, document, self._ordering.store.now)
        is_renewed = pointer is not None and pointer.draft == self._renewed
        return await self.documents.load(Load(pointer, request, is_renewed, self._region, acknowledges), deadline)

    async def view(self, keys: Keys, request: str, deadline: float) -> View | None:
        pointer = keys.stored if isinstance(keys.stored, Pointer) else None
        loaded = await self._load(pointer, request, deadline)
        if loaded.inherited is not None:
            await self._inherit(keys, loaded.head, loaded.inherited, deadline)
            return None
        if pointer is None or not loaded.needs_renewal:
            return DocumentView(self, keys, loaded)
        if await self._ordering.commit(keys, [await self._ordering.point(keys, pointer, deadline)], None, deadline):
            self._renewed = pointer.draft
        return None

    async def _inherit(self, keys: Keys, head: Head, scene: RetiredScene, deadline: float) -> None:
        """Continue a retired region's scene. The current turn starts again."""
        state = scene.head.scene
        for first in range(scene.head.oldest, state.sequence + 1, COPY_EVENTS):
            await self.documents.copy(CopyRange(scene, first, head.generation + 1), deadline)
        timer_s = state.turn_s if state.players else None
        draft = Draft(state=state, oldest=scene.head.oldest, copied_from=scene.head.draft)
        if not await self.commit(keys, head, "move", draft, timer_s, deadline):
            await self.abandon(deadline)

    async def commit(self, keys: Keys, head: Head, kind: ChangeKind, draft: Draft, timer_s: float | None, deadline: float) -> bool:
        pointer = await self._propose(keys, head, kind, encode(draft), deadline)
        if not await self._ordering.commit(keys, [await self._ordering.point(keys, pointer, deadline)], timer_s, deadline):
            return False
        self._draft, self._content, self._renewed = "", b"", pointer.draft
        try:
            settled = await self._load(pointer, "", deadline, acknowledges=True)
        except ApiError as error:
            error.applied = UNKNOWN  # the next request settles it
            raise
        if settled.head.order < pointer.order:
            raise ApiError(503, "not_ready", "the scene's documents were erased or lost during the request", NO)
        return True

    async def _propose(self, keys: Keys, head: Head, kind: ChangeKind, content: bytes, deadline: float) -> Pointer:
        """A draft does not depend on its place in the order, so it is stored once for all attempts."""
        try:
            if keys.stored is None:
                await self._scenes.check_capacity(deadline)
            if content != self._content:
                self._draft, self._content = self._draft or secrets.token_urlsafe(9), content
                await self.documents.store(Store(self._draft, content, region=self._region or "", proposes=True), deadline)
        except ApiError as error:
            error.applied = NO
            raise
        order = max(head.order, keys.revision, keys.stored.order if isinstance(keys.stored, Pointer) else 0) + 1
        return Pointer(self._draft, kind, head.draft, order, self.documents.version)

    async def abandon(self, deadline: float) -> None:
        if self._draft:
            draft, self._draft, self._content = self._draft, "", b""
            with suppress(ApiError):  # a later change drops it
                await self.documents.store(Store(draft), deadline)

    async def has_events(self, deadline: float) -> bool:
        return (await self._load(None, "", deadline)).head.scene.sequence > 0

    async def take_over(self, inline: View, deadline: float) -> bool:
        head = (await self._load(None, "", deadline)).head
        generation, last = head.generation + 1, inline.state.sequence
        oldest = next((event.sequence for event in await inline.events(inline.oldest, last, deadline)), inline.oldest)
        first = max(oldest, self._copied[1] + 1 if self._copied[0] == generation else 0)
        while first <= last and (events := await inline.events(first, last, deadline)):
            await self.documents.store(Store(generation=generation, events=list(map(encode, events))), deadline)
            first, self._copied = events[-1].sequence + 1, (generation, events[-1].sequence)
        return await self.commit(inline.keys, head, "move", Draft(state=inline.state, oldest=oldest), None, deadline)

    async def purge(self, deadline: float) -> None:
        while await self.documents.store(Store(purge=True, region=self._region or ""), deadline):
            pass

    async def subscribe(self, on_change: Callable[[], None], deadline: float) -> HeadSubscription | None:
        subscription = HeadSubscription(self._scenes.streams, self.documents.document, on_change)
        is_confirmed = False
        try:
            is_confirmed = await subscription.confirm(deadline)
        finally:
            if not is_confirmed:
                subscription.close()
        return subscription if is_confirmed else None


class HeadSubscription:
    """Follows the document that holds a scene's state. Implements `Subscription`."""

    __slots__ = ("_on_change", "_stream", "_topic")

    def __init__(self, streams: ChangeStreams, document: str, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._topic = Topic(COLLECTION, document, is_prefix=False)
        self._stream = streams[DocumentKey(COLLECTION, document).partition]
        self._stream.add(self._topic, self._on_notice)

    async def confirm(self, deadline: float) -> bool:
        with suppress(ApiError, TimeoutError):
            async with asyncio.timeout_at(deadline):
                await self._stream.confirm(self._topic)
        return self.is_active

    @property
    def is_active(self) -> bool:
        return self._stream.is_confirmed(self._topic)

    def close(self) -> None:
        self._stream.remove(self._topic, self._on_notice)

    def _on_notice(self, partition: int, notice: Notice) -> None:
        self._on_change()


class DocumentView:
    def __init__(self, scene: DocumentScene, keys: Keys, loaded: Loaded) -> None:
        self.keys = keys
        self.state = loaded.head.scene
        self.oldest = loaded.head.oldest
        self.epoch = loaded.replica
        self._scene = scene
        self._loaded = loaded

    async def events(self, first: int, last: int, deadline: float) -> list[SceneEvent]:
        return await self._scene.documents.events(self._loaded.head.generation, first, last, deadline)

    async def earlier(self, change: Change, deadline: float) -> tuple[bytes, SceneState] | None:
        return self._loaded.earlier

    async def commit(self, change: Change, deadline: float) -> bool:
        state = change.apply(self.state) if change.kind == "turns" else None
        draft = Draft(
            change.author, Raw(change.data), state, request=change.request, fingerprint=change.fingerprint, started_ms=change.started_ms
        )
        return await self._scene.commit(self.keys, self._loaded.head, change.kind, draft, change.timer_s(self.state), deadline)

    def pushed_for_s(self) -> float:
        if not self.state.players:
            return inf
        if not self.keys.timer_lease:
            return 0.0
        elapsed_s = max(time.time() - self._loaded.head.turn_started_ms / 1000, 0.0)
        return max(self.state.turn_s - elapsed_s, 0.0)

    async def subscribe(self, on_change: Callable[[], None], deadline: float) -> HeadSubscription | None:
        return await self._scene.subscribe(on_change, deadline)
