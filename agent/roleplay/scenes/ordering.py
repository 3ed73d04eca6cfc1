"""A scene's keys in the consensus store, under `scenes/NAME/`.

`state` is a format 1 scene's state, or a format 2 scene's pointer to its last change. `timer` has a lease that expires with the turn, so
no clock matters. Every change is one transaction conditional on both.
"""

import asyncio
import time
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple
from urllib.parse import quote

import msgspec
from msgspec import Struct

from agent.consensus.machine import commands as c
from agent.consensus.state.client import Page, StateClient
from agent.consensus.state.writes import value_of
from agent.roleplay.scenes.model import ChangeKind, SceneState
from agent.runtime.api.errors import NO, ApiError

PREFIX: Final = b"scenes/"
POINTER_TTL_S: Final = 900.0
LEASE_KEYS_MAX: Final = 2000
RESOLUTION_S: Final = 1.0
MARKS_MAX: Final = 2048
SPACING_SHARE: Final = 0.02
"""Thinning opens no gap wider than this share of its age. About 1,500 marks then cover a year."""


class _Mark(NamedTuple):
    """Every change beyond the revision was made after the Unix time."""

    time: float
    revision: int


class Timeline:
    """Relates a consensus group's revisions to the clock, so that a late erasure can spare the events that followed its time.

    A format 1 event does not hold its own time. Remembers the revisions that this process has read.
    """

    def __init__(self) -> None:
        self._marks: list[_Mark] = []

    def note(self, began_at: float, revision: int) -> None:
        """Record the store's revision, from a linearizable read that began at this Unix time."""
        marks = self._marks
        if marks and began_at < marks[-1].time + RESOLUTION_S:
            return
        if marks and revision < marks[-1].revision:  # another group has replaced this one
            marks.clear()
        if marks and revision == marks[-1].revision:
            marks.pop()
        marks.append(_Mark(began_at, revision))
        if len(marks) > MARKS_MAX:
            self._thin(began_at)

    def _thin(self, now: float) -> None:
        kept = self._marks[:1]
        for mark, following in pairwise(self._marks[1:]):
            gap_s = following.time - kept[-1].time
            if gap_s > (now - following.time) * SPACING_SHARE:
                kept.append(mark)
        self._marks = [*kept, self._marks[-1]]

    def revision_at(self, time: float) -> int | None:
        """Return a revision that covers every change up to a Unix time, or None if none is known."""
        return next((mark.revision for mark in self._marks if mark.time > time), None)


class InlineState(SceneState, frozen=True, tag_field="format", tag=1):
    """Format 1: the events are keys too."""


class Pointer(Struct, frozen=True, tag_field="format", tag=2):
    """Format 2. It expires when the scene is idle, and the scene's documents then stand alone."""

    draft: str
    kind: ChangeKind
    previous: str
    """The draft before this one."""
    order: int
    """Grows with every change, also across deletions."""
    version: str
    """A replica that has this version has the draft and all earlier events."""


class Keys(NamedTuple):
    """One linearizable read."""

    prefix: bytes
    stored: InlineState | Pointer | None
    state_revision: int
    timer_lease: int
    revision: int
    """The store's."""


_decode_state = msgspec.json.Decoder(InlineState | Pointer).decode


def prefix_of(name: bytes) -> bytes:
    """The name is percent-encoded like a segment of a URL's path."""
    segment = quote(name, safe="")
    return b"%b%b/" % (PREFIX, (segment.replace(".", "%2E") if name in (b".", b"..") else segment).encode())


class SharedLease:
    """One lease for many keys, so that a key that should expire costs no further commit. Keys live for 1 to 1.25 times `ttl_s`."""

    def __init__(self, store: StateClient, ttl_s: float) -> None:
        self._store = store
        self._ttl_s = ttl_s
        self._lease = self._uses = 0
        self._until = 0.0
        self._lock = asyncio.Lock()

    async def get(self, deadline: float) -> int:
        async with self._lock:
            now = asyncio.get_running_loop().time()
            if now >= self._until or self._uses >= LEASE_KEYS_MAX:
                self._lease = await grant(self._store, 1.25 * self._ttl_s, deadline)
                self._until, self._uses = now + self._ttl_s / 4, 0
            self._uses += 1
            return self._lease

    def forget(self) -> None:
        self._until = 0.0


async def grant(store: StateClient, ttl_s: float, deadline: float) -> int:
    return int(value_of(await store.submit(c.LeaseGrant(int(ttl_s * 1000)), deadline)))


class Ordering:
    def __init__(self, store: StateClient) -> None:
        self.store = store
        self._pointer_lease = SharedLease(store, POINTER_TTL_S)
        self.request_lease = SharedLease(store, 120.0)
        self.timeline = Timeline()

    async def page(self, start: bytes, end: bytes, deadline: float) -> Page:
        """Read a range of keys, and note the store's revision in the timeline."""
        began_at = time.time()
        page = await self.store.page(start, end, deadline)
        self.timeline.note(began_at, page.revision)
        return page

    async def read(self, prefix: bytes, deadline: float) -> Keys:
        page = await self.page(prefix + b"state", prefix + b"timer\0", deadline)
        items = {item.key.removeprefix(prefix): item for item in page.items}
        state, timer = items.get(b"state"), items.get(b"timer")
        try:
            stored = _decode_state(state.value) if state else None
        except (msgspec.MsgspecError, ValueError) as error:
            raise ApiError(409, "conflict", f"the key {prefix.decode()}state does not hold a scene: {error}", NO) from None
        return Keys(prefix, stored, state.revision if state else 0, timer.lease if timer else 0, page.revision)

    async def wait_for_change(self, keys: Keys, deadline: float) -> None:
        await self.store.wait_for_change([keys.prefix + b"state", keys.prefix + b"timer"], keys.revision, deadline)

    async def point(self, keys: Keys, pointer: Pointer, deadline: float) -> c.OpPut:
        return c.OpPut(keys.prefix + b"state", msgspec.json.encode(pointer), await self._pointer_lease.get(deadline))

    async def commit(self, keys: Keys, writes: Sequence[c.Op], turn_s: float | None, deadline: float) -> bool:
        """Returns False if the scene changed, or the turn expired, after `keys` was read.

        `turn_s` starts a turn. With 0, the timer is removed; with None, it keeps running.
        """
        timer, lease = keys.prefix + b"timer", await grant(self.store, turn_s, deadline) if turn_s else 0
        if turn_s is not None:
            writes = [*writes, c.OpPut(timer, b"", lease) if lease else c.OpDelete(timer)]
        compares = (
            c.Compare(keys.prefix + b"state", c.Check(c.MOD_REVISION, number=keys.state_revision)),
            c.Compare(timer, c.Check(c.LEASE, number=keys.timer_lease)),
        )
        try:
            succeeded = bool(value_of(await self.store.submit(c.Txn(compares, tuple(writes)), deadline))[0])
        except ApiError as error:
            if error.code != "lease_not_found":
                raise
            self._pointer_lease.forget()
            self.request_lease.forget()
            return False
        if turn_s is not None and (unused := keys.timer_lease if succeeded else lease):
            self.store.submit_unawaited(c.LeaseRevoke(unused))
        return succeeded
