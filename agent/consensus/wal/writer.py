"""The WAL writer thread: commits all queued batches with one write and one sync."""

import errno
import time
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final, Protocol

from msgspec import Struct

from agent.consensus.replica.io import Compact, Persist
from agent.consensus.replica.log import SnapshotMeta
from agent.consensus.wal.core.disk import Op, SyncFolder, Write
from agent.consensus.wal.core.errors import WalFailed
from agent.consensus.wal.core.log import Log
from agent.consensus.wal.folder import RealFolder
from agent.consensus.wal.interfaces import WalStats
from agent.core.backoff import Backoff

FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
RETRY_S: Final = 0.25
"""First retry delay after the disk becomes full. It doubles on each attempt."""
RETRY_S_MAX: Final = 5.0
"""Maximum retry delay. Retries write only the pending data, so they are cheap."""
WRITE_BYTES_MAX: Final = 8 << 20
"""Maximum entry bytes per write, unless a single batch is larger. Longer writes would delay acknowledgements."""


class Stop(Struct, frozen=True):
    """Ends the thread."""


Item = Persist | SnapshotMeta | Compact | Stop


class StorageListener(Protocol):
    """Learns that the disk has stopped or resumed accepting writes."""

    def __call__(self, *, writable: bool, why: str) -> None: ...


class Writer:
    """`on_stored(number)`, `on_storage`, `on_failed(error)` are called from the thread."""

    def __init__(
        self,
        log: Log,
        folder: RealFolder,
        stats: WalStats,
        on_stored: Callable[[int], None],
        on_storage: StorageListener,
        on_failed: Callable[[WalFailed], None],
    ) -> None:
        self._log = log
        self._folder = folder
        self._stats = stats
        self._on_stored = on_stored
        self._on_storage = on_storage
        self._on_failed = on_failed
        self._queue: SimpleQueue[Item] = SimpleQueue()
        self._compact_to = 0
        self._stopping = False
        self._thread = Thread(target=self._run, name="wal", daemon=True)
        self.put: Callable[[Item], None] = self._queue.put

    def start(self) -> None:
        self._thread.start()

    def join(self) -> None:
        """Wait for the thread's end, after `Stop`."""
        self._thread.join()

    def _run(self) -> None:
        try:
            while not self._stopping:
                batches = self._gather(self._queue.get())
                if batches:
                    self._store(batches)
                if self._compact_to:
                    self._compact()
        except WalFailed as error:
            self._on_failed(error)
        except Exception as error:
            self._on_failed(WalFailed(f"{type(error).__name__}: {error}"))

    def _gather(self, item: Item) -> list[Persist | SnapshotMeta]:
        batches: list[Persist | SnapshotMeta] = []
        size = 0
        while True:
            if isinstance(item, Persist):
                size += sum(len(entry.data) for entry in item.entries)
                batches.append(item)
            elif isinstance(item, SnapshotMeta):
                batches.append(item)
            elif isinstance(item, Compact):
                self._compact_to = item.index
            else:
                self._stopping = True
                return batches
            if size > WRITE_BYTES_MAX:
                return batches
            try:
                item = self._queue.get_nowait()
            except Empty:
                return batches

    def _store(self, batches: list[Persist | SnapshotMeta]) -> None:
        backoff = Backoff(RETRY_S, RETRY_S_MAX)
        full = ""
        while True:
            reason = self._execute(self._log.plan_roll) or self._execute(lambda: self._log.plan_append(batches))
            if not reason:
                break
            if not full:
                self._stats.full += 1
                self._on_storage(writable=False, why=reason)
            full = reason
            if not self._wait_for_space(batches, backoff.next_s()):
                return
        if full:
            self._on_storage(writable=True, why="")
        self._stats.log_bytes = self._log.bytes_on_disk
        numbers = [batch.number for batch in batches if isinstance(batch, Persist)]
        if numbers:
            self._on_stored(numbers[-1])

    def _execute(self, plan: Callable[[], tuple[Op, ...]]) -> str:
        """Execute the planned operations. Returns the error message if the disk is full, otherwise an empty string. Raises WalFailed."""
        ops = plan()
        if not ops:
            return ""
        for op in ops:
            began = time.perf_counter()
            try:
                self._folder.run(op)
            except OSError as error:
                if error.errno not in FULL or isinstance(op, SyncFolder):
                    raise WalFailed(f"{self._folder.path}: {error}") from error
                self._undo()
                return str(error)
            if isinstance(op, Write):
                self._stats.count_sync(time.perf_counter() - began, len(op.data))
        self._log.done()
        return ""

    def _undo(self) -> None:
        """Roll back a write that did not fit."""
        for op in self._log.undo():
            try:
                self._folder.run(op)
            except FileNotFoundError:
                continue
            except OSError as error:
                raise WalFailed(f"{self._folder.path}: after the disk was full: {error}") from error

    def _wait_for_space(self, batches: list[Persist | SnapshotMeta], retry_s: float) -> bool:
        """Wait before a retry, collecting new batches and running compactions, which may free space. Returns False if the log closes."""
        end = time.monotonic() + retry_s
        while not self._stopping and (left := end - time.monotonic()) > 0:
            try:
                batches += self._gather(self._queue.get(timeout=left))
            except Empty:
                break
            if self._compact_to:
                self._compact()
        return not self._stopping

    def _compact(self) -> None:
        ops = self._log.plan_compact(self._compact_to)
        self._compact_to = 0
        for op in ops:
            try:
                self._folder.run(op)
            except FileNotFoundError:
                continue
            except OSError as error:
                raise WalFailed(f"{self._folder.path}: {error}") from error
