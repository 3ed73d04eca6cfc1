"""Scene operations, in either format. Failures raise ApiError, and deadlines are in event loop time."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final
from weakref import WeakValueDictionary

from agent.roleplay.scenes.inline import InlineView
from agent.roleplay.scenes.interfaces import DocumentAccess, View
from agent.roleplay.scenes.model import Change, SceneEvent, SceneState
from agent.roleplay.scenes.ordering import InlineState, Ordering, Pointer, prefix_of
from agent.runtime.api.errors import NO, ApiError

RECHECK_S: Final = 60.0
"""Less than a pointer's lifetime, so a scene cannot become hidden between two checks."""
CHECK_TIMEOUT_S: Final = 1.0


class RecentChecks:
    """The format 1 scenes that were recently found to hide no scene in documents."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._prefixes: set[bytes] = set()
        self._clear_at = 0.0

    def __contains__(self, prefix: bytes) -> bool:
        if self._now() >= self._clear_at:
            self._prefixes.clear()
            self._clear_at = self._now() + RECHECK_S
        return prefix in self._prefixes

    def add(self, prefix: bytes) -> None:
        self._prefixes.add(prefix)


class Scenes:
    """The scenes of one consensus group. A scene keeps its format; a new one uses documents, if any, unless `starts_inline`."""

    def __init__(self, ordering: Ordering, open_documents: Callable[[str], DocumentAccess] | None, starts_inline: bool = False) -> None:
        self.now = ordering.store.now
        self._ordering = ordering
        self._open_documents = open_documents
        self._starts_inline = starts_inline
        self._writers: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()
        self._checked = RecentChecks(self.now)

    def open(self, name: bytes) -> Scene:
        text, lock = name.decode(errors="surrogateescape"), self._writers.setdefault(name, asyncio.Lock())
        documents = self._open_documents(text) if self._open_documents else None
        return Scene(text, prefix_of(name), self._ordering, documents, lock, self._starts_inline, self._checked)


class Scene:
    """One request's handle. `lock` queues this agent's writers, which would otherwise defeat each other's transactions."""

    def __init__(
        self,
        name: str,
        prefix: bytes,
        ordering: Ordering,
        documents: DocumentAccess | None,
        lock: asyncio.Lock,
        starts_inline: bool,
        checked: RecentChecks,
    ) -> None:
        self._name = name
        self._prefix = prefix
        self._ordering = ordering
        self._now = ordering.store.now
        self._documents = documents
        self._lock = lock
        self._starts_inline = starts_inline
        self._checked = checked

    async def read(self, deadline: float) -> View:
        """The first request to see that a turn has expired records the timeout."""
        view = await self._view(deadline)
        if not _has_expired(view):
            return view
        async with self._writing(deadline):
            return await self._expire_turn(await self._view(deadline), "", deadline)

    @property
    def identity(self) -> tuple[Ordering, bytes]:
        """Equal for all handles of one scene."""
        return self._ordering, self._prefix

    async def wait_for_keys(self, view: View, deadline: float) -> None:
        """Return when the scene's keys in the consensus store may differ from the view's, or at the deadline."""
        if not _has_expired(view):
            await self._ordering.wait_for_change(view.keys, deadline)

    async def append(self, change: Change, deadline: float) -> SceneEvent:
        async with self._writing(deadline):
            return change.event(await self._commit(change, deadline))

    async def delete(self, change: Change, deadline: float) -> bool:
        store = self._ordering.store
        async with self._writing(deadline):
            existed = isinstance((await self._ordering.read(self._prefix, deadline)).stored, InlineState)
            await store.delete_prefix(self._prefix if existed else self._prefix + b"events/", deadline)
            view = await self._view(deadline, change.request)
            if self._documents is None or isinstance(view, InlineView):
                return existed
            if view.state.sequence or await view.earlier(change, deadline):
                await self._commit(change, deadline)
                existed = True
        await self._documents.purge(deadline)
        return existed

    async def upgrade(self, deadline: float) -> bool:
        """Move a format 1 scene to documents."""
        if self._documents is None:
            raise ApiError(400, "bad_request", "upgrading a scene needs `documents` in the agent's configuration", NO)
        moved = False
        async with self._writing(deadline):
            while not moved and isinstance(view := await self._view(deadline), InlineView) and view.keys.stored:
                if await self._hides_scene(self._documents, deadline):  # the move would replace it
                    raise self._hidden()
                moved = await self._documents.take_over(view, deadline)
            await self._ordering.store.delete_prefix(self._prefix + b"events/", deadline)
        return moved

    async def _commit(self, change: Change, deadline: float) -> SceneState:
        while True:
            view = await self._view(deadline, change.request)
            if change.kind != "delete":
                view = await self._expire_turn(view, change.request, deadline)
            if earlier := await view.earlier(change, deadline):
                await self._abandon(deadline)
                if earlier[0] != change.fingerprint:
                    raise ApiError(422, "idempotency_mismatch", "this Idempotency-Key was already used for a different request", NO)
                return earlier[1]
            if refusal := change.refusal(self._name, view.state):
                await self._abandon(deadline)
                raise refusal
            if not (change.kind == "act" and _has_expired(view)) and await view.commit(change, deadline):
                return change.apply(view.state)
            if self._now() > deadline:
                await self._abandon(deadline)
                raise self._busy()

    async def _expire_turn(self, view: View, request: str, deadline: float) -> View:
        if not _has_expired(view):
            return view
        if not await view.commit(Change("timeout", view.state.player), deadline):
            await self._abandon(deadline)
        return await self._view(deadline, request)

    async def _abandon(self, deadline: float) -> None:
        if self._documents is not None:
            await self._documents.abandon(deadline)

    async def _view(self, deadline: float, request: str = "") -> View:
        try:
            while True:
                keys = await self._ordering.read(self._prefix, deadline)
                if isinstance(keys.stored, InlineState) or (self._documents is None and keys.stored is None):
                    await self._reject_hidden_scene(deadline)
                    return InlineView(self._ordering, keys)
                if self._documents is None:
                    assert isinstance(keys.stored, Pointer)
                    detail = f"scene {self._name!r} is stored in documents: add `documents` to this agent's configuration"
                    raise ApiError(409, "conflict", detail)
                if view := await self._documents.view(keys, request, deadline):
                    is_new = keys.stored is None and not view.state.sequence
                    return InlineView(self._ordering, keys) if is_new and self._starts_inline else view
        except ApiError as error:
            error.applied = NO
            raise

    async def _reject_hidden_scene(self, deadline: float) -> None:
        """An agent without documents cannot see an idle scene there, and may have started another of the same name."""
        if self._documents is None or self._prefix in self._checked:
            return
        is_hidden = False
        timeout_s = min(CHECK_TIMEOUT_S, (deadline - self._now()) / 2)
        with suppress(ApiError):  # a scene in format 1 must work while documents are unavailable
            is_hidden = await self._hides_scene(self._documents, self._now() + timeout_s)
        if is_hidden:
            raise self._hidden()
        self._checked.add(self._prefix)

    async def _hides_scene(self, documents: DocumentAccess, deadline: float) -> bool:
        if not await documents.has_events(deadline):
            return False
        keys = await self._ordering.read(self._prefix, deadline)  # another agent may just have moved the scene
        return isinstance(keys.stored, InlineState)

    def _hidden(self) -> ApiError:
        detail = (
            f"scene {self._name!r} exists twice: an agent without `documents` started it again in consensus. "
            f"Save the keys under {self._prefix.decode()} and delete them to continue the scene in documents"
        )
        return ApiError(409, "conflict", detail, NO)

    @asynccontextmanager
    async def _writing(self, deadline: float) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout_at(deadline):
                await self._lock.acquire()
        except TimeoutError:
            raise self._busy() from None
        try:
            yield
        finally:
            self._lock.release()

    def _busy(self) -> ApiError:
        return ApiError(429, "busy", f"scene {self._name!r} has too many concurrent writers", NO)


def _has_expired(view: View) -> bool:
    return bool(view.state.players) and not view.keys.timer_lease
