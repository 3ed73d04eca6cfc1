"""Runs the real WAL code (`consensus/wal/core`) on a simulated disk with latency.

Each operation has two steps: `start` puts the data in the page cache and `finish` makes it durable. A crash can interrupt any
operation between them.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from agent.consensus.replica.io import Persist
from agent.consensus.replica.log import Recovered, SnapshotMeta
from agent.consensus.wal.core import log as wal
from agent.consensus.wal.core import snapshot
from agent.consensus.wal.core.disk import TEMP_SUFFIX, Op, Remove, Rename, Sync, SyncFolder, Truncate, Write, snapshot_name
from agent.consensus.wal.core.log import Log, WalConfig
from agent.consensus.wal.core.opening import InitialLog, open_log
from tests.simulators.disk import SimDisk
from tests.simulators.folder import SimFolder

GROUP: Final = "simulated"
CONFIG: Final = WalConfig(segment_bytes=8192, fill_bytes=2048)
"""Small, so that segments roll often."""


class Folder(SimFolder):
    """A folder whose operations have separate start and finish steps."""

    def start(self, op: Op) -> float:
        """Apply an operation to the page cache, and return the seconds until it is durable."""
        disk = self.disk
        if isinstance(op, Write):
            disk.write(op.name, op.offset, op.data)
        elif isinstance(op, Rename):
            return disk.rename(op.old, op.new)
        elif isinstance(op, Remove):
            return disk.remove(op.name)
        elif isinstance(op, Truncate):
            return disk.truncate(op.name, op.size)
        return disk.config.fsync_s

    def finish(self, op: Op) -> None:
        if isinstance(op, Sync) or (isinstance(op, Write) and op.sync):
            self.disk.fsync(op.name)
        elif isinstance(op, SyncFolder):
            self.disk.fsync_folder()


class Store:
    """A log and its snapshots. `full` simulates a full disk."""

    def __init__(self, disk: SimDisk) -> None:
        self.disk = disk
        self.folder = Folder(disk)
        self.full = False
        self.log: Log | None = None
        self.snapshots: list[SnapshotMeta] = []
        """Valid snapshots, newest first."""
        self._incoming = bytearray()

    def create(self, me: int, beginning: InitialLog | None) -> None:
        """Create a member's log. `beginning` is the shared initial state of a group's first voters."""
        open_log(self.folder, GROUP, lambda: me, CONFIG, beginning)

    def open(self) -> tuple[Recovered, bytes]:
        """Return the recovered log and the newest snapshot's bytes. Raises WalCorrupt."""
        opened = open_log(self.folder, GROUP, _no_id, CONFIG)
        self.log = opened.log
        self.snapshots = list(opened.snapshots)
        meta = opened.recovered.snapshot
        return opened.recovered, self._read(meta, 0, meta.size) if meta.index else b""

    def close(self, power: bool) -> None:
        self.log = None
        if power:
            self.disk.crash()

    def start(self, op: Op) -> float:
        """Start an operation, and return the seconds until `finish` may be called."""
        return self.folder.start(op)

    def finish(self, op: Op) -> None:
        self.folder.finish(op)

    # -- the log

    def plan_roll(self) -> tuple[Op, ...]:
        assert self.log is not None
        return self.log.plan_roll()

    def plan_append(self, batch: Sequence[Persist | SnapshotMeta]) -> tuple[Op, ...]:
        assert self.log is not None
        return self.log.plan_append(batch)

    def done(self) -> None:
        assert self.log is not None
        self.log.done()

    def run_out(self, ops: tuple[Op, ...]) -> tuple[Op, ...]:
        """Fill the disk partway through the plan's first write. Return the operations that undo it."""
        assert self.log is not None
        write = ops[0]
        if isinstance(write, Write):
            self.folder.start(Write(write.name, write.offset, write.data[: len(write.data) // 2], sync=False))
        return self.log.undo()

    def plan_compact(self, index: int) -> tuple[Op, ...]:
        """Plan a compaction that keeps the log back to the oldest retained snapshot."""
        assert self.log is not None
        oldest = self.snapshots[-1].index if self.snapshots else 0
        return self.log.plan_compact(min(index, oldest))

    # -- snapshots

    def plan_snapshot(self, meta: SnapshotMeta, data: bytes) -> tuple[Op, ...]:
        name = snapshot_name(meta.index, meta.term) + TEMP_SUFFIX
        return (Write(name, 0, data + snapshot.trailer(GROUP, meta), sync=False), *wal.plan_snapshot(meta))

    def has_snapshot(self, meta: SnapshotMeta) -> tuple[Op, ...]:
        """Record a durable snapshot. Return the operations that delete superseded ones."""
        known = [one for one in self.snapshots if (one.index, one.term) != (meta.index, meta.term)]
        self.snapshots, ops = wal.plan_purge([meta, *known], CONFIG)
        return ops

    def _read(self, meta: SnapshotMeta, offset: int, size: int) -> bytes:
        return self.folder.read(snapshot_name(meta.index, meta.term), offset, min(size, meta.size - offset))

    def read_chunk(self, meta: SnapshotMeta, offset: int, size: int) -> bytes | None:
        """Return None if the snapshot has been deleted."""
        return self._read(meta, offset, size) if meta in self.snapshots else None

    def store_chunk(self, offset: int, data: bytes) -> None:
        if offset == 0:
            self._incoming.clear()
        self._incoming[offset:] = data

    def incoming(self, meta: SnapshotMeta) -> bytes | None:
        """Return the reassembled snapshot, or None if its digest does not match `meta`."""
        data = bytes(self._incoming)
        return data if sha256(data).digest() == meta.digest else None


def _no_id() -> int:
    raise AssertionError("the log is gone")
