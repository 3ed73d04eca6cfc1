"""Export and erasure of the scenes that are kept in the consensus store. Those in documents need nothing of their own."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final
from urllib.parse import unquote

from msgspec import MsgspecError
from msgspec.json import decode, encode
from msgspec.structs import replace

from agent.consensus.machine import commands as c
from agent.consensus.machine.machine import Machine
from agent.consensus.state.client import Item
from agent.documents.interface.service import Rendered
from agent.documents.interface.subjects import Checkpoint, Due, ExternalStore, ExternalStores, Report
from agent.roleplay.scenes.inline import decode_event
from agent.roleplay.scenes.model import SceneEvent, erased_event
from agent.roleplay.scenes.ordering import PREFIX, InlineState, Ordering
from agent.roleplay.scenes.records import COLLECTION
from agent.runtime.api.errors import ApiError

SCAN_S: Final = 30.0
POLL_S: Final = 1.0
ROUND_S: Final = 60.0
DIRECT_S_MAX: Final = 2.0
"""A request must not wait longer for a group that has no quorum."""
CONCURRENT_WRITES: Final = 32
CHECKPOINT: Final = b"pilotfish/documents/_scenes/checkpoint"


def mark_restored(machine: Machine, saved_at: float) -> None:
    """Have the keeper repeat the erasures that followed a backup. A full store is restored without the mark."""
    if any(key.startswith(PREFIX) and b"/events/" in key for key in machine.kv.records):
        record = machine.kv.records.get(CHECKPOINT)
        earlier = _decode_checkpoint(record.value).restores() if record else []
        checkpoint = Checkpoint(time.time(), saved_at, machine.revision, earlier)
        machine.kv.on_put(c.Put(CHECKPOINT, encode(checkpoint)))


def _decode_checkpoint(value: bytes) -> Checkpoint:
    try:
        return decode(value, type=Checkpoint)
    except MsgspecError:
        return Checkpoint()


class InlineSubjects:
    """One consensus group's format 1 scenes. Failures raise ApiError."""

    def __init__(self, ordering: Ordering, identity: ExternalStore) -> None:
        self.identity = identity
        self._ordering = ordering
        self._store = ordering.store

    async def _events(self, deadline: float) -> AsyncIterator[tuple[str, SceneEvent, Item]]:
        async for item in self._store.scan(PREFIX, deadline):
            segments = item.key.split(b"/")
            if len(segments) == 4 and segments[2] == b"events":
                try:
                    event = decode_event(item)
                except ApiError:  # an application's own key
                    continue
                yield unquote(segments[1]), event, item

    async def holds_data(self, deadline: float) -> bool:
        async for _ in self._events(deadline):
            return True
        return False

    async def export(self, subject: str, deadline: float) -> list[Rendered]:
        return [
            Rendered(COLLECTION, f"{name}/@consensus.{self.identity.region or 'global'}/{event.sequence}", encode({"event": event}), b"[]")
            async for name, event, _ in self._events(deadline)
            if event.author == subject or _owns(subject, name)
        ]

    async def erase(self, subject: str, deadline: float, last_revision: int | None = None) -> None:
        """Delete the subject's own scenes, and blank its events in others. Events beyond `last_revision` stay."""
        continued: set[str] = set()
        due: list[tuple[str, int, Item]] = []
        async for name, event, item in self._events(deadline):
            if last_revision is not None and item.revision > last_revision:
                continued.add(name)
            elif event.author == subject or _owns(subject, name):
                due.append((name, event.sequence, item))
        owned = {name: _scene_prefix(item) for name, _, item in due if _owns(subject, name)}
        deleted = set()
        for name in owned.keys() - continued:
            if await self._delete_scene(owned[name], last_revision, deadline):
                deleted.add(name)
        blanks = [
            c.Put(item.key, encode(erased_event(sequence)), checks=_unchanged(item)) for name, sequence, item in due if name not in deleted
        ]
        await self._overwrite_all(blanks, deadline)

    async def _delete_scene(self, prefix: bytes, last_revision: int | None, deadline: float) -> bool:
        """Delete a scene's keys. Return False instead if it has gone on after `last_revision`.

        A post may arrive at any point. Once the state is deleted, that post starts a new scene.
        """
        keys = await self._ordering.read(prefix, deadline)
        scope = prefix if isinstance(keys.stored, InlineState) else prefix + b"events/"
        if last_revision is None:
            await self._store.delete_prefix(scope, deadline)
            return True
        while isinstance(keys.stored, InlineState):
            if keys.state_revision > last_revision:
                return False
            if await self._ordering.commit(keys, [c.OpDelete(prefix + b"state")], 0, deadline):
                break
            keys = await self._ordering.read(prefix, deadline)
        items = self._store.scan(scope, deadline)
        old = [item async for item in items if item.revision <= last_revision]
        await self._overwrite_all([c.Delete(item.key, _unchanged(item)) for item in old], deadline)
        return True

    async def _overwrite_all(self, writes: Sequence[c.Put | c.Delete], deadline: float) -> None:
        for batch in batched(writes, CONCURRENT_WRITES, strict=False):
            await asyncio.gather(*(self._overwrite(write, deadline) for write in batch))

    async def _overwrite(self, write: c.Put | c.Delete, deadline: float) -> None:
        try:
            await self._store.submit(write, deadline)
        except ApiError as error:
            if error.code != "compare_failed":  # otherwise the event is gone, or another agent has erased it
                raise

    async def keep(self, external: ExternalStores, is_keeper: Callable[[], bool], *, starts_inline: bool) -> None:
        """Until cancelled, register the group while it has such scenes, and carry out the erasures that any region has received.

        With `starts_inline`, it also registers an empty group. A late registration would erase returned users again.
        """
        now, holds_data, scan_at = self._store.now, False, 0.0
        erased: list[Due] = []
        while True:
            await asyncio.sleep(0 if erased else POLL_S)
            if not is_keeper() or not (holds_data or now() >= scan_at):
                continue
            with suppress(ApiError):
                done, erased, scans = erased, [], now() >= scan_at
                if scans:
                    holds_data = starts_inline or await self.holds_data(now() + ROUND_S)
                latest = max((due.time for due in done), default=0.0)
                checkpoint = await self._checkpoint(latest, now() + ROUND_S)
                reported_at = time.time()
                owed = await external.report(Report(self.identity, holds_data, done, checkpoint), now() + ROUND_S)
                scan_at = now() + SCAN_S if scans else scan_at
                if scans and holds_data and not owed and not checkpoint.erased_until:
                    await self._checkpoint(reported_at, now() + ROUND_S)  # the group's first checkpoint
                present = await self._first_segments(now() + ROUND_S) if owed else set()
                for due in owed:
                    if due.subject.partition("/")[0] in present:
                        await self.erase(due.subject, now() + ROUND_S, self._last_revision(due))
                    erased.append(due)

    def _last_revision(self, due: Due) -> int | None:
        """Return the revision beyond which the erasure spares events, or None if it spares none."""
        if due.last_revision is not None or not due.until:
            return due.last_revision
        return self._ordering.timeline.revision_at(due.until)

    async def _first_segments(self, deadline: float) -> set[str]:
        """Return how the scenes' and authors' names begin, which saves a scan for any other subject."""
        names: set[str] = set()
        async for scene, event, _ in self._events(deadline):
            names.update((scene, str(event.author)))
        return {name.partition("/")[0] for name in names}

    async def _checkpoint(self, latest: float, deadline: float) -> Checkpoint:
        """Read the group's checkpoint, and move it up to the time of the latest erasure."""
        checkpoint = Checkpoint()
        for item in (await self._ordering.page(CHECKPOINT, CHECKPOINT + b"\0", deadline)).items:
            checkpoint = _decode_checkpoint(item.value)
        if latest > checkpoint.erased_until:
            checkpoint = replace(checkpoint, erased_until=latest)
            with suppress(ApiError):  # a full store must still acknowledge erasures
                await self._store.submit(c.Put(CHECKPOINT, encode(checkpoint)), deadline)
        return checkpoint


class LocalInlineSubjects:
    """Implements `LocalStores` for the consensus groups that `groups` returns."""

    def __init__(self, groups: Callable[[], list[InlineSubjects]]) -> None:
        self._groups = groups
        self._now = asyncio.get_running_loop().time

    async def export(self, subject: str, timeout_s: float) -> tuple[list[Rendered], set[str]]:
        documents: list[Rendered] = []
        read: set[str] = set()

        async def export_group(group: InlineSubjects) -> None:
            with suppress(ApiError):
                documents.extend(await group.export(subject, self._now() + min(timeout_s, DIRECT_S_MAX)))
                read.add(group.identity.name)

        await asyncio.gather(*map(export_group, self._groups()))
        return documents, read

    async def erase(self, subject: str, timeout_s: float) -> None:
        async def erase_group(group: InlineSubjects) -> None:
            with suppress(ApiError):
                await group.erase(subject, self._now() + min(timeout_s, DIRECT_S_MAX))

        await asyncio.gather(*map(erase_group, self._groups()))


def _scene_prefix(event: Item) -> bytes:
    return event.key.rsplit(b"/", 2)[0] + b"/"


def _unchanged(item: Item) -> tuple[c.Check]:
    return (c.Check(c.MOD_REVISION, number=item.revision),)


def _owns(subject: str, scene: str) -> bool:
    return scene.startswith(f"{subject}/") or (scene == subject and not subject.isdecimal())
