"""Stores a replica's log and snapshots in one directory.

    wal, recovered = Wal.open(Path("consensus/main"), "main", draw_id, log)      (before the loop has work: it reads everything)
    wal.start(host)
    wal.persist(Persist(1, HardState(term=3, vote=me)))      ->  host.stored(1)

One thread writes the log with group commit; another writes snapshots.
"""

import asyncio
import hashlib
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Final

from agent.consensus.replica.io import Compact, Persist
from agent.consensus.replica.log import Recovered, SnapshotMeta
from agent.consensus.wal.core import snapshot
from agent.consensus.wal.core.disk import TEMP_SUFFIX, Remove, Sync, Write, snapshot_name
from agent.consensus.wal.core.errors import WalFailed
from agent.consensus.wal.core.log import WalConfig, plan_purge, plan_snapshot
from agent.consensus.wal.core.opening import InitialLog, OpenedLog, finished, open_log
from agent.consensus.wal.folder import RealFolder, lock, make_folder
from agent.consensus.wal.interfaces import SnapshotDone, WalHost, WalStats
from agent.consensus.wal.writer import Stop, Writer
from agent.runtime.log import Logger

LAZY_S: Final = 0.1
"""How long a batch that needs no sync waits to be combined with another."""
CLOSE_S: Final = 5.0
"""How long `close` waits for the disk."""
SYNC_BYTES: Final = 1 << 18
"""Sync after this many bytes, because log writes wait behind snapshot data in the disk queue (about 15 ms for 4 MiB)."""
PIECE_BYTES: Final = 1 << 20


class Snapshots:
    """Manages snapshot files, and writes them in a separate thread, so that a large snapshot does not delay the log.

    `kept` lists the valid ones, newest first. `notify(function)` schedules a call on the event loop.
    """

    def __init__(
        self,
        path: Path,
        group: str,
        kept: tuple[SnapshotMeta, ...],
        config: WalConfig,
        stats: WalStats,
        log: Logger,
        notify: Callable[[Callable[[], None]], None],
    ) -> None:
        self.kept = kept
        self.group = group
        self.config = config
        self.stats = stats
        self.log = log
        self.notify = notify
        self._path = path
        self.folder = RealFolder(path)
        self._pool = ThreadPoolExecutor(1, thread_name_prefix="snapshots")
        self._closed = threading.Event()

    def begin(self, meta: SnapshotMeta) -> FileSink:
        """Start a snapshot in a temporary file, discarding any unfinished one with the same index."""
        return FileSink(self, meta)

    def submit(self, work: Callable[[], None]) -> None:
        """Queue work for the snapshot thread. Ignored after `close`."""
        if not self._closed.is_set():
            self._pool.submit(self._work, work)

    def _work(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as error:
            self.log.error("snapshot_fault", text=f"{type(error).__name__}: {error}")

    def read_chunk(self, meta: SnapshotMeta, offset: int, size: int) -> bytes | None:
        if meta not in self.kept:
            return None
        folder = RealFolder(self._path)
        try:
            return folder.read(snapshot_name(meta.index, meta.term), offset, min(size, max(meta.size - offset, 0)))
        except OSError:
            return None
        finally:
            folder.close()

    def read(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield a snapshot's chunks. Raises OSError if it is missing."""
        for offset in range(0, meta.size, PIECE_BYTES):
            data = self.read_chunk(meta, offset, PIECE_BYTES)
            if not data:
                raise OSError(f"the snapshot at index {meta.index} is gone")
            yield data

    def close(self) -> None:
        """Wait for work in progress. Unfinished snapshots are discarded at the next start."""
        self._closed.set()
        self._pool.shutdown(wait=True)
        self.folder.close()


class FileSink:
    """A snapshot that is being written."""

    def __init__(self, owner: Snapshots, meta: SnapshotMeta) -> None:
        self._owner = owner
        self._meta = meta
        self._name = snapshot_name(meta.index, meta.term) + TEMP_SUFFIX
        self._digest = hashlib.sha256()
        self._size = self._synced = 0
        self._queued = self._dequeued = 0
        self._error = ""
        self._ended = False
        owner.submit(self._clear)

    def append(self, data: bytes) -> None:
        self._queued += len(data)
        self._owner.submit(partial(self._append, data))

    def backlog(self) -> int:
        return self._queued - self._dequeued

    def commit(self, done: SnapshotDone) -> None:
        if not self._ended:
            self._ended = True
            self._owner.submit(partial(self._commit, done))

    def abandon(self) -> None:
        if not self._ended:
            self._ended = True
            self._owner.submit(self._clear)

    # -- on the thread

    def _clear(self) -> None:
        with suppress(OSError):
            self._owner.folder.run(Remove(self._name))

    def _append(self, data: bytes) -> None:
        self._dequeued += len(data)
        if self._error:
            return
        try:
            self._owner.folder.run(Write(self._name, self._size, data, sync=False))
            self._digest.update(data)
            self._size += len(data)
            if self._size - self._synced >= SYNC_BYTES:
                self._owner.folder.run(Sync(self._name))
                self._synced = self._size
        except OSError as error:
            self._error = str(error)

    def _commit(self, done: SnapshotDone) -> None:
        owner = self._owner
        meta = finished(self._meta, self._size, self._digest.digest())
        if self._meta.digest and self._meta != meta:
            self._error = self._error or f"{self._size} bytes of digest {meta.digest.hex()[:16]}…, not those that were announced"
        if not self._error:
            try:
                owner.folder.run(Write(self._name, self._size, snapshot.trailer(owner.group, meta), sync=False))
                for op in plan_snapshot(meta):
                    owner.folder.run(op)
            except OSError as error:
                self._error = str(error)
        if self._error:
            self._clear()
            owner.log.warning("snapshot_failed", index=meta.index, error=self._error)
            owner.notify(partial(done, self._meta, ok=False))
            return
        owner.stats.snapshot_bytes = meta.size
        kept, ops = plan_purge([*(other for other in owner.kept if other.index != meta.index), meta], owner.config)
        owner.kept = tuple(kept)
        for op in ops:
            with suppress(OSError):
                owner.folder.run(op)
        owner.notify(partial(done, meta, ok=True))


class Wal:
    """`LogStore` on a disk. Raises from `open`: WalCorrupt, WalInUse, OSError."""

    def __init__(self, path: Path, opened: OpenedLog, folder: RealFolder, held: int, config: WalConfig, log: Logger) -> None:
        self.me = opened.me
        self.stats = WalStats()
        self._log = log
        self._path = path
        self._folder = folder
        self._held = held
        self._host: WalHost | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pending: deque[tuple[int, bool, float]] = deque()
        self._lazy: list[Persist] = []
        self._lazy_timer: asyncio.TimerHandle | None = None
        self._closed = False
        self._writer = Writer(
            opened.log,
            folder,
            self.stats,
            lambda number: self._call_on_loop(partial(self._on_stored, number)),
            lambda writable, why: self._call_on_loop(partial(self._on_storage, writable, why)),
            lambda error: self._call_on_loop(partial(self._on_failed, error)),
        )
        self._snapshots = Snapshots(path, opened.log.group, opened.snapshots, config, self.stats, log, self._call_on_loop)
        self.stats.log_bytes = opened.log.bytes_on_disk
        self.stats.snapshot_bytes = opened.snapshots[0].size if opened.snapshots else 0
        self._log_recovery(opened)

    @classmethod
    def open(
        cls,
        path: Path,
        group: str,
        draw_id: Callable[[], int],
        log: Logger,
        beginning: InitialLog | None = None,
        config: WalConfig = WalConfig(),  # noqa: B008 - frozen
    ) -> tuple[Wal, Recovered]:
        """Open the directory's log, or create one with a member ID from `draw_id` and the initial state in `beginning`."""
        make_folder(path)
        held = lock(path)
        folder = RealFolder(path)
        try:
            opened = open_log(folder, group, draw_id, config, beginning)
        except BaseException:
            folder.close()
            os.close(held)
            raise
        return cls(path, opened, folder, held, config, log), opened.recovered

    def _log_recovery(self, opened: OpenedLog) -> None:
        found = opened.recovery
        if found is None:
            self._log.info("wal_created", folder=str(self._path), group=opened.log.group, member=opened.me)
            return
        for verdict in found.bad_snapshots:
            self.stats.bad_snapshots += 1
            self._log.warning("snapshot_damaged", folder=str(self._path), file=verdict.name, why=verdict.why)
        if found.cut_bytes:
            self._log.warning("wal_torn_tail", folder=str(self._path), segment=found.sequence, offset=found.end, octets=found.cut_bytes)
        recovered = found.recovered
        last = opened.log.last
        self._log.info(
            "wal_recovered",
            folder=str(self._path),
            group=opened.log.group,
            member=opened.me,
            term=recovered.hard.term,
            commit=recovered.hard.commit,
            snapshot=recovered.snapshot.index,
            last=last.index,
            segments=len(found.segments),
        )

    # -- called on the event loop

    def start(self, host: WalHost) -> None:
        self._host = host
        self._loop = asyncio.get_running_loop()
        self._writer.start()

    def persist(self, batch: Persist) -> None:
        if self._closed:
            return
        self._pending.append((batch.number, batch.sync, time.monotonic()))
        if batch.sync or batch.entries:
            self._put_lazy()
            self._writer.put(batch)
            return
        # Only the latest hard state matters.
        if self._lazy and batch.hard is not None:
            self._lazy.clear()
        self._lazy.append(batch)
        if self._loop is not None:
            if self._lazy_timer is None:
                self._lazy_timer = self._loop.call_later(LAZY_S, self._put_lazy)
            if self._pending[0][0] == batch.number:
                self._loop.call_soon(self._on_stored, 0)

    def _put_lazy(self) -> None:
        if self._lazy_timer is not None:
            self._lazy_timer.cancel()
            self._lazy_timer = None
        for batch in self._lazy:
            self._writer.put(batch)
        self._lazy.clear()

    def compact(self, index: int) -> None:
        if self._closed:
            return
        kept = self._snapshots.kept
        if kept:
            self._writer.put(Compact(min(index, kept[-1].index)))

    @property
    def slow_s(self) -> float:
        return time.monotonic() - self._pending[0][2] if self._pending else 0.0

    # -- snapshots

    def begin_snapshot(self, meta: SnapshotMeta) -> FileSink:
        return self._snapshots.begin(meta)

    def install(self, meta: SnapshotMeta) -> None:
        if not self._closed:
            self._put_lazy()
            self._writer.put(meta)

    def read_chunk(self, meta: SnapshotMeta, offset: int, size: int) -> bytes | None:
        return self._snapshots.read_chunk(meta, offset, size)

    def read_snapshot(self, meta: SnapshotMeta) -> Iterator[bytes]:
        return self._snapshots.read(meta)

    # -- callbacks from the threads

    def _call_on_loop(self, call: Callable[[], None]) -> None:
        loop = self._loop
        if loop is not None:
            # The loop may already be closed.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(call)

    def _on_stored(self, number: int) -> None:
        """Acknowledge batches up to `number`, and those directly after it that need no sync. 0 acknowledges only the latter."""
        pending, last = self._pending, 0
        while pending and (pending[0][0] <= number or not pending[0][1]):
            last = pending.popleft()[0]
        if last and self._host is not None and not self._closed:
            self._host.stored(last)

    def _on_storage(self, writable: bool, why: str) -> None:
        if writable:
            self._log.info("wal_writable", folder=str(self._path))
        else:
            self._log.error("wal_full", folder=str(self._path), error=why)
        if self._host is not None and not self._closed:
            self._host.storage(writable, why)

    def _on_failed(self, error: WalFailed) -> None:
        self._log.error("wal_failed", folder=str(self._path), error=str(error))
        if self._host is not None and not self._closed:
            self._closed = True
            self._host.storage_failed(error)

    async def close(self) -> None:
        self._put_lazy()
        self._closed = True
        loop = asyncio.get_running_loop()
        self._writer.put(Stop())
        ended = asyncio.Event()
        # Use a daemon thread: at exit, the process would wait indefinitely for an executor thread blocked on the disk.
        Thread(target=self._end, args=(loop, ended), name="wal-end", daemon=True).start()
        with suppress(TimeoutError):
            await asyncio.wait_for(ended.wait(), CLOSE_S)

    def _end(self, loop: asyncio.AbstractEventLoop, ended: asyncio.Event) -> None:
        if self._loop is not None:
            self._writer.join()
        self._snapshots.close()
        self._folder.close()
        os.close(self._held)
        with suppress(RuntimeError):  # the loop has closed
            loop.call_soon_threadsafe(ended.set)
