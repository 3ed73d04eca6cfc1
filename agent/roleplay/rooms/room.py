"""One loaded room: its document, presence and clients."""

import asyncio
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate
from math import inf
from typing import Final, NamedTuple

from agent.documents.yjs import ranges
from agent.documents.yjs.admission import Admission
from agent.documents.yjs.awareness import Awareness, State, decode_states, encode_states
from agent.documents.yjs.encoding import MalformedError
from agent.documents.yjs.messages import Kind
from agent.documents.yjs.nesting import NestingBound, measure
from agent.documents.yjs.replica import Applied, Replica
from agent.documents.yjs.update import Update, combined, parse
from agent.roleplay.rooms.clock import SAVE_INTERVAL_S, RoomClock
from agent.roleplay.rooms.frames import frame, frame_pieces
from agent.roleplay.rooms.interfaces import Client, CloseCode, RoomError, RoomStore
from agent.runtime.log import Logger

INLINE_BYTES_MAX: Final = 16_384
"""Larger updates are parsed in a thread, so that proxied requests keep flowing."""
HISTORY_BYTES_MAX: Final = 128 * 1024 * 1024
"""Yjs keeps a tombstone for each overwritten value. This is about 10 million, for which each client would need gigabytes."""
SNAPSHOT_FACTOR: Final = 1.5
SNAPSHOT_BYTES_MIN: Final = 16_384
UNCONFIRMED_S: Final = 3.0
"""After this long, an agent saves another's relayed edit itself."""
PRESENCE_QUERY: Final = b""
PAUSE_PER_CLIENT_S: Final = 0.001
"""Socket writes dominate the cost, so larger rooms pause longer between broadcasts. An edit in a quiet room is sent at once."""
PAUSE_MAX_S: Final = 0.04
BATCH_BYTES: Final = 1024 * 1024
RETRY_S: Final = 1.0


@dataclass(slots=True)
class RoomStats:
    """Counters behind the room metrics."""

    updates: int = 0
    storage_errors: int = 0
    closes: Counter[int] = field(default_factory=Counter)


class Saver:
    """Writes a room's edits to storage in order and in batches, and keeps them in memory while storage fails."""

    def __init__(self, write: Callable[[bytes], Awaitable[None]], on_error: Callable[[RoomError], None], clock: RoomClock) -> None:
        self.unsaved_bytes = 0
        self.task: asyncio.Task[None] | None = None
        self._write = write
        self._on_error = on_error
        self._unsaved: list[Update] = []
        self._waiters: list[tuple[int, Callable[[], None]]] = []
        self._saved = 0
        self._clock = clock
        self._is_due = asyncio.Event()
        self._may_hurry_at = 0.0
        self._quiet_from = 0.0

    def add(self, update: Update) -> None:
        """The first edit after a pause is saved at once, and later ones together with the other rooms'."""
        self._unsaved.append(update)
        self.unsaved_bytes += update.size
        now = time.monotonic()
        if now >= self._quiet_from:
            self.hurry()
        self._quiet_from = now + SAVE_INTERVAL_S
        if self.task is None:
            self.task = asyncio.create_task(self._run())

    def when_saved(self, callback: Callable[[], None]) -> None:
        """Call back once every update added so far is durable."""
        if self._unsaved:
            self._waiters.append((self._saved + len(self._unsaved), callback))
            self.hurry()
        else:
            callback()

    def hurry(self) -> None:
        """Save without waiting for the other rooms, at most once in an interval."""
        now = time.monotonic()
        if self._unsaved and now >= self._may_hurry_at:
            self._may_hurry_at = now + SAVE_INTERVAL_S
            self._is_due.set()

    async def _run(self) -> None:
        while self._unsaved:
            self._clock.at_next_save(self._is_due.set)
            await self._is_due.wait()
            self._is_due = asyncio.Event()
            fitting = sum(size <= BATCH_BYTES for size in accumulate(update.size for update in self._unsaved))
            batch = self._unsaved[: max(fitting, 1)]
            try:
                await self._write(combined(batch).encode())
            except RoomError as error:
                self._on_error(error)
                await asyncio.sleep(RETRY_S)
                continue
            del self._unsaved[: len(batch)]
            self.unsaved_bytes -= sum(update.size for update in batch)
            self._saved += len(batch)
            while self._waiters and self._waiters[0][0] <= self._saved:
                self._waiters.pop(0)[1]()
        self.task = None


class _Edit(NamedTuple):
    update: Update
    received_at: float


class RelayedEdits:
    """Tracks the edits that other agents have relayed, until they appear in storage.

    Their agent may crash before it saves them. A client that then reconnects here does not send them again, because this agent has them.
    So this agent saves those that stay unconfirmed.
    """

    def __init__(self) -> None:
        self._edits: dict[bytes, _Edit] = {}
        """By their encoding."""

    def __bool__(self) -> bool:
        return bool(self._edits)

    def add(self, encoded: bytes, update: Update, now: float) -> None:
        self._edits[encoded] = _Edit(update, now)

    def confirm_identical(self, stored: bytes) -> bool:
        """Whether a stored update is one of the edits, and so needs no parsing."""
        return self._edits.pop(stored, None) is not None

    def confirm(self, stored: Update) -> None:
        self._edits = {encoded: edit for encoded, edit in self._edits.items() if not _includes(stored, edit.update)}

    def take(self, received_before: float) -> list[Update]:
        overdue = [encoded for encoded, edit in self._edits.items() if edit.received_at < received_before]
        return [self._edits.pop(encoded).update for encoded in overdue]


def _includes(whole: Update, part: Update) -> bool:
    for client, runs in part.runs.items():
        reached = runs[0].clock
        for run in whole.runs.get(client, ()):
            if run.clock <= reached < run.end:
                reached = run.end
        if reached < runs[-1].end:
            return False
    for client, deleted in part.deletions.items():
        stored = whole.deletions.get(client, ranges.empty())
        if any(ranges.total(ranges.within(stored, start, end)) < end - start for start, end in ranges.pairs(deleted)):
            return False
    return True


class Broadcaster:
    """Sends a room's edits and presence to its clients, in batches while the room is busy."""

    def __init__(self) -> None:
        self.clients: set[Client] = set()
        self._loop = asyncio.get_running_loop()
        self._updates: list[Update] = []
        self._states: dict[int, State] = {}
        self._paused_writers: list[Callable[[], None]] = []
        self._scheduled = False
        self._next_at = 0.0

    def send_update(self, update: Update) -> None:
        self._updates.append(update)
        self._schedule()

    def send_presence(self, states: list[State]) -> None:
        if states:
            self._states.update((state.client, state) for state in states)
            self._schedule()

    @property
    def pause_s(self) -> float:
        return min(PAUSE_PER_CLIENT_S * len(self.clients), PAUSE_MAX_S)

    def before_next(self, resume: Callable[[], None]) -> None:
        """Resume a paused writer just in time for its edits to make the next broadcast."""
        self._paused_writers.append(resume)
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_at(self._next_at, self._on_due)

    def _on_due(self) -> None:
        writers, self._paused_writers = self._paused_writers, []
        if writers:
            self._loop.call_soon(self._loop.call_soon, self._flush)  # two iterations, so that their sockets are polled first
        else:
            self._flush()
        for resume in writers:
            resume()

    def _flush(self) -> None:
        updates, self._updates = self._updates, []
        states, self._states = self._states, {}
        self._scheduled = False
        frames = b"".join(frame_pieces(Kind.UPDATE, combined(updates).pieces())) if updates else b""
        if states:
            frames += frame(Kind.AWARENESS, encode_states(states.values()))
        if frames:
            self._next_at = self._loop.time() + self.pause_s
            for client in tuple(self.clients):
                client.write(frames)
        if self._paused_writers:
            self._schedule()


class Room:
    """One room's replica on this agent, with its local clients.

    A client's `edit` is applied, broadcast to the local clients, relayed to the other agents and given to the `Saver`. Other agents' edits
    arrive twice: quickly but unreliably in `on_relayed`, and reliably in `on_stored`, which queues them in the inbox. A relayed edit that
    storage does not confirm is saved here. The periodic `sweep` does that, expires presence, drops deleted content and takes snapshots.
    """

    def __init__(
        self,
        name: str,
        store: RoomStore,
        size_max: int,
        stats: RoomStats,
        log: Logger,
        has_memory_for: Callable[[int], bool],
        clock: RoomClock,
    ) -> None:
        self.name = name
        self.replica = Replica()
        self.awareness = Awareness()
        self.admission = Admission()
        self.saver = Saver(partial(store.append, name), self._on_storage_error, clock)
        self.broadcaster = Broadcaster()
        self.clients: set[Client] = set()
        self.nesting = NestingBound()
        self.analyzing = asyncio.Lock()
        """Held from reading the content in a thread until the resulting edit, which two readers must not both make."""
        self.loaded = False
        self.closed = False
        self._loop = asyncio.get_running_loop()
        self.last_left_at = self._loop.time()
        self._store = store
        self._clock = clock
        self._size_max = size_max
        self._stats = stats
        self._log = log
        self._has_memory_for = has_memory_for
        self._inbox: deque[bytes] = deque()
        self._to_relay: list[Update] = []
        self._relayed = RelayedEdits()
        self._snapshots_allowed = 0
        self._compaction: asyncio.Task[None] | None = None
        self._unsubscribe: Callable[[], None] = lambda: None
        self._task = self._loop.create_task(self._load())

    # -- local clients

    def join(self, client: Client) -> None:
        self.clients.add(client)
        if self.loaded:
            client.on_loaded()

    def leave(self, client: Client) -> None:
        self.clients.discard(client)
        self.broadcaster.clients.discard(client)
        self.last_left_at = self._loop.time()
        self._share_presence(self.awareness.disconnect(client, self.last_left_at))

    def edit(self, update: Update) -> bool:
        """Apply, broadcast and save a client's update. Returns whether all of it applied. Raises RoomError."""
        if self.saver.unsaved_bytes > self._size_max:
            raise RoomError(CloseCode.UNAVAILABLE, "storage is not accepting edits")
        if self.admission.erased_clients:
            self.refuse_erased_copy(update.clients())
        self._check_size(update)
        change, complete = self._apply(update, keep=False)
        if change:
            self._stats.updates += 1
            self._snapshots_allowed = 2  # the first cannot replace an edit that is still being saved
            self.saver.add(change)
            if not self._to_relay:
                self._clock.at_next_relay(self._relay)
            self._to_relay.append(change)
        return complete

    def when_saved(self, callback: Callable[[], None]) -> None:
        """Call back once the room's present content is durable. Local edits may depend on relayed ones."""
        self.save_relayed()
        self.saver.when_saved(callback)

    async def edit_measured(self, update: Update) -> bool:
        """Like `edit`, for an update that `nesting` does not allow unmeasured. Also raises MalformedError."""
        async with self.analyzing:
            if self.closed:
                return False
            nested, depth = self.replica.nested, await asyncio.to_thread(measure, self.replica.applied(), update)
            if depth is None or self.closed:
                return False
            self.nesting.record(nested, depth)
            return self.edit(update)

    def refuse_erased_copy(self, clients: Iterable[int]) -> None:
        if not self.admission.erased_clients.isdisjoint(clients):
            raise RoomError(CloseCode.DELETED, "the room was erased: discard this copy of it")

    def _apply(self, update: Update, *, keep: bool) -> Applied:
        splits = self.replica.splits
        applied = self.replica.apply(update, keep=keep)
        if self.replica.splits != splits:
            for client in tuple(self.broadcaster.clients):
                client.on_surrogate_split()
        if applied.change and self.loaded:
            self.broadcaster.send_update(applied.change)
        return applied

    def _check_size(self, update: Update) -> None:
        """A full room still accepts deletions. An update that deletes may overshoot, since it may replace as much as it adds."""
        replica, size_max = self.replica, self._size_max
        if replica.size + update.size > size_max:
            added = update.content_bytes_after(replica.clocks)
            while replica.content_bytes + added > size_max and replica.collect():
                pass
            overshoots = added > size_max or replica.content_bytes > size_max or not replica.loses_content_to(update)
            if added and replica.content_bytes + added > size_max and overshoots:
                raise RoomError(CloseCode.TOO_LARGE, f"the room would exceed rooms.size_max ({size_max} bytes)")
            if replica.size - replica.content_bytes > HISTORY_BYTES_MAX and update.inserts_after(replica.clocks):
                raise RoomError(CloseCode.TOO_LARGE, "the room has more history than a Yjs client can load")

    def set_presence(self, client: Client, states: list[State], user: str | None) -> None:
        self._share_presence(self.awareness.apply(states, client, self._loop.time(), user))

    def _share_presence(self, states: list[State]) -> None:
        if states:
            self.broadcaster.send_presence(states)
            self._store.publish_presence(self.name, encode_states(states))

    def sweep(self, now: float, collecting: asyncio.Lock) -> None:
        """Expire presence, drop deleted content, and store a snapshot if that frees enough.

        Rooms take turns under `collecting`. Otherwise one iteration of the event loop would hold a slice of each.
        """
        self.broadcaster.send_presence(self.awareness.expire(now))
        self.save_relayed(now - UNCONFIRMED_S)
        if self.loaded and not self.closed and self._compaction is None and (self.replica.untidy_runs or self._is_snapshot_due()):
            self._compaction = self._loop.create_task(self._compact(collecting))

    @property
    def is_busy(self) -> bool:
        return bool(self.saver.unsaved_bytes or self._relayed) or self._compaction is not None

    # -- garbage collection

    async def collect(self) -> None:
        """Drop the content that has been deleted so far, in slices."""
        for _ in range(2 * self.replica.untidy_runs):
            if self.closed or not self.replica.collect():
                return
            await asyncio.sleep(0)

    def _is_snapshot_due(self) -> bool:
        """Only agents that write take snapshots, so that concurrent ones cannot go on replacing each other's."""
        if self.closed or not self._snapshots_allowed or not self._task.done():
            return False
        return self._store.stored_bytes(self.name) > SNAPSHOT_FACTOR * self.replica.size + SNAPSHOT_BYTES_MIN

    async def _compact(self, collecting: asyncio.Lock) -> None:
        try:
            async with collecting:
                await self.collect()
            if self._is_snapshot_due():
                self._snapshots_allowed -= 1
                await self._store.replace(self.name, self.replica.snapshot().encode())
        except RoomError as error:
            self._on_storage_error(error)
        finally:
            self._compaction = None

    # -- storage and other agents

    async def _load(self) -> None:
        try:
            self._unsubscribe = self._store.subscribe(self.name, self)
            self._inbox.extendleft(reversed(await self._store.load(self.name)))
        except RoomError as error:
            self._on_storage_error(error)
            self.close(error.code, error.reason)
            return
        if not self._has_memory_for(sum(map(len, self._inbox))):
            self.close(CloseCode.UNAVAILABLE, "the agent is short of memory")
            return
        await self._apply_inbox()
        self.loaded = True
        self._store.publish_presence(self.name, PRESENCE_QUERY)
        for client in tuple(self.clients):
            client.on_loaded()

    def _relay(self) -> None:
        """Send the local edits to the room's other agents. Those that cannot go from memory go through storage."""
        updates, self._to_relay = self._to_relay, []
        if self.closed:
            return
        merged = combined(updates)
        is_relayed = merged.size <= INLINE_BYTES_MAX and self._store.relay(self.name, merged.encode())
        if not is_relayed:
            self.saver.hurry()

    def on_relayed(self, update: bytes) -> None:
        """Storage brings whatever this drops, such as an edit that has overtaken one that it depends on."""
        if not self.loaded or self.saver.unsaved_bytes > self._size_max:
            return
        with suppress(MalformedError):
            parsed = parse(update)
            change, is_complete = self._apply(parsed, keep=False)
            if change and is_complete:
                self._relayed.add(update, parsed, self._loop.time())
            elif change:
                self._relayed.add(change.encode(), change, self._loop.time())

    def save_relayed(self, received_before: float = inf) -> None:
        if self._relayed and not self.closed:
            for update in self._relayed.take(received_before):
                self.saver.add(update)

    def on_stored(self, update: bytes) -> None:
        if self._relayed and self._relayed.confirm_identical(update):
            return
        self._inbox.append(update)
        if self._task.done():
            self._task = self._loop.create_task(self._apply_inbox())

    async def _apply_inbox(self) -> None:
        while self._inbox:
            data = self._inbox.popleft()
            try:
                update = parse(data) if len(data) <= INLINE_BYTES_MAX else await asyncio.to_thread(parse, data)
                if update.deletions or update.inserts_after(self.replica.clocks):
                    self._apply(update, keep=True)
                self._relayed.confirm(update)
            except MalformedError as error:
                self._stats.storage_errors += 1
                self._log.warning("room_update_invalid", room=self.name, error=str(error))
            await asyncio.sleep(0)

    def on_admission(self, admission: Admission) -> None:
        self.admission = admission
        for client in tuple(self.clients):
            client.on_admission()

    def on_presence(self, payload: bytes) -> None:
        if payload != PRESENCE_QUERY:
            with suppress(MalformedError):
                self.broadcaster.send_presence(self.awareness.apply(decode_states(payload), None, self._loop.time()))
        elif states := self.awareness.present(local_only=True):
            self._store.publish_presence(self.name, encode_states(states))

    def on_deleted(self) -> None:
        self.close(CloseCode.DELETED, "the room was deleted")

    def _on_storage_error(self, error: RoomError) -> None:
        self._stats.storage_errors += 1
        self._log.warning("room_storage_failed", room=self.name, error=error.reason)
        if error.code != CloseCode.UNAVAILABLE:  # retrying cannot help
            self.close(error.code, error.reason)

    def close(self, code: CloseCode, reason: str) -> None:
        """Disconnect the clients and discard unsaved edits."""
        if self.closed:
            return
        self.closed = True
        for client in tuple(self.clients):
            client.close(code, reason)
        self._unsubscribe()
        self._task.cancel()
        self._inbox.clear()
        if self._compaction is not None:
            self._compaction.cancel()
        del self.replica  # frees its memory now, instead of at a full garbage collection
        if self.saver.task is not None:
            self.saver.task.cancel()
