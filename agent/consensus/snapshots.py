"""Takes state machine snapshots incrementally and installs those received from other members."""

import asyncio
import time
import traceback
from collections.abc import Callable, Iterator
from typing import Final

from agent.consensus.applier import account
from agent.consensus.host import Host
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.snapshot import read_snapshot
from agent.consensus.modes.core.epoch import BYZANTINE
from agent.consensus.replica.io import Chunk, ReadChunk, SnapshotStored, SnapshotTaken, StoreChunk
from agent.consensus.replica.log import SnapshotMeta
from agent.consensus.wal.interfaces import LogStore, SnapshotSink
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

SLICE_S: Final = 0.0005
"""How long to serialize before yielding to the event loop."""
PAUSE_S: Final = 0.005
"""Pause between slices."""
BACKLOG_BYTES_MAX: Final = 4 << 20
"""Serialization waits while more than this is queued for the disk. Otherwise a snapshot could double the state's memory."""
URGENT_SLICE_S: Final = 0.002
"""The slice, with no pause, once writes outpace the snapshot: the log stays in memory until the snapshot is complete."""


class Snapshots:
    """One replica's snapshots. A new one is due after `entries` entries or `size` bytes."""

    def __init__(self, host: Host, store: LogStore, machine: Machine, entries: int, size: int, log: Logger) -> None:
        self._host = host
        self._store = store
        self._machine = machine
        self._entries = entries
        self._size = size
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._sink: SnapshotSink | None = None
        self._timer: asyncio.Handle | None = None
        self._incoming: tuple[SnapshotMeta, SnapshotSink] | None = None
        self._tasks = TaskSet()
        self.newest = SnapshotMeta()
        self.waiters: list[Callable[[str, int], None]] = []
        host.applier.on_mark = self.take_exactly
        host.applier.watchers.append(self._on_applied)
        host.read_chunk = self.read_chunk
        host.store_chunk = self.store_chunk

    @property
    def last(self) -> int:
        """Index of the newest snapshot."""
        return self.newest.index

    # -- taking

    def poll(self) -> None:
        """Start a snapshot if one is due. In a Byzantine epoch the core instead picks the same index on all members."""
        applier = self._host.applier
        if self._host.mode == BYZANTINE:
            return
        shift = self._shift()
        if (applier.index + shift) // self._entries > (self.last + shift) // self._entries or self._log_is_full():
            self.take()

    def _log_is_full(self) -> bool:
        """A large state allows a longer log, to limit write amplification."""
        written = self._host.applier.bytes_since
        return written >= self._size and written >= min(self.newest.size // 2, 4 * self._size)

    def _on_applied(self, index: int) -> None:
        """Large values can fill the log between two periodic checks."""
        if self._sink is None and self._log_is_full():
            self.poll()

    def _shift(self) -> int:
        """Stagger snapshot indices across members, so that the others keep committing while one is busy."""
        members = self._host.members
        replicas = (*members.voters, *members.learners)
        if self._host.me not in replicas:
            return 0
        return self._entries * replicas.index(self._host.me) // len(replicas)

    def take(self, done: Callable[[str, int], None] | None = None) -> None:
        """Start a snapshot unless one is in progress. `done` receives a failure reason (empty on success) and the index."""
        applier = self._host.applier
        if done is not None:
            if applier.index == self.last and self._sink is None:
                done("", self.last)
                return
            self.waiters.append(done)
        if self._sink is not None or applier.halted or not applier.index or applier.index == self.last:
            return
        meta = SnapshotMeta(applier.index, applier.term, applier.members, applier.epoch)
        applier.bytes_since = 0
        chunks = self._machine.snapshot()
        self._sink = self._store.begin_snapshot(meta)
        self._write_slice(chunks, self._sink)

    def take_exactly(self, index: int) -> None:
        """Snapshot exactly the current state at the core's request, abandoning any snapshot in progress."""
        applier, newest = self._host.applier, self.newest
        if newest.index == index and (newest.members, newest.epoch) == (applier.members, applier.epoch):
            self._host.feed(SnapshotTaken(newest))
            return
        if self._sink is not None:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            self._sink.abandon()
            self._sink = None
        self.newest = SnapshotMeta()
        self.take()

    def _disk_is_behind(self, sink: SnapshotSink) -> bool:
        """A Byzantine replica never waits: each checkpoint cancels an unfinished snapshot, so it might never complete one."""
        return sink.backlog() > BACKLOG_BYTES_MAX and self._host.mode != BYZANTINE

    def _write_slice(self, chunks: Iterator[bytes], sink: SnapshotSink) -> None:
        self._timer = None
        if self._disk_is_behind(sink):
            self._timer = self._loop.call_later(PAUSE_S, self._write_slice, chunks, sink)
            return
        try:
            urgent = self._host.applier.bytes_since > self._size // 8
            end_at = time.monotonic() + (URGENT_SLICE_S if urgent else SLICE_S)
            for chunk in chunks:
                if chunk:
                    sink.append(chunk)
                if time.monotonic() >= end_at or self._disk_is_behind(sink):
                    self._timer = self._loop.call_later(0 if urgent else PAUSE_S, self._write_slice, chunks, sink)
                    return
            sink.commit(self._on_written)
        except Exception:
            self._log.error("consensus_snapshot_failed", text=traceback.format_exc(limit=-4))
            sink.abandon()
            self._on_written(SnapshotMeta(), ok=False)

    def _on_written(self, meta: SnapshotMeta, *, ok: bool) -> None:
        self._sink = None
        if ok:
            self.newest = meta
            self._host.stats.snapshots += 1
            self._host.feed(SnapshotTaken(meta))
        waiters, self.waiters = self.waiters, []
        for done in waiters:
            done("" if ok else "failed", meta.index)

    # -- sending and installing

    def read_chunk(self, chunk_request: ReadChunk) -> None:
        data = self._store.read_chunk(chunk_request.meta, chunk_request.offset, chunk_request.size)
        self._host.feed(Chunk(chunk_request.to, chunk_request.meta, chunk_request.offset, data))

    def store_chunk(self, chunk: StoreChunk) -> None:
        meta = chunk.meta
        if chunk.offset == 0:
            if self._incoming is not None:
                self._incoming[1].abandon()
            self._incoming = (meta, self._store.begin_snapshot(meta))
        if self._incoming is None or self._incoming[0] != meta:
            return
        sink = self._incoming[1]
        sink.append(chunk.data)
        if chunk.last:
            self._incoming = None
            self._host.applier.halted = True
            sink.commit(self._on_received)

    def forget_incoming(self) -> None:
        """Discard a partly received snapshot, as when its epoch has ended."""
        if self._incoming is not None:
            self._incoming[1].abandon()
            self._incoming = None

    def _on_received(self, meta: SnapshotMeta, *, ok: bool) -> None:
        if not ok:
            self._host.applier.halted = False
            self._host.feed(SnapshotStored(meta, ok=False))
            return
        self._tasks.start(self._install(meta))

    async def _install(self, meta: SnapshotMeta) -> None:
        host = self._host
        try:
            machine = self._machine
            if meta.size:
                machine.adopt(await asyncio.to_thread(read_snapshot, machine.registry, self._store.read_snapshot(meta)))
            else:
                machine.clear(meta.index)
        except Exception as error:
            host.fail(f"cannot install the snapshot: {account(error)}")
            return
        if host.broken:
            return
        self.newest = meta
        host.stats.snapshots_installed += 1
        host.applier.halted = False
        host.applier.resume_from(meta)
        self._store.install(meta)
        host.feed(SnapshotStored(meta, ok=True))
        host.applier.notify()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._sink is not None:
            self._sink.abandon()
        self.forget_incoming()
        self._tasks.cancel()
