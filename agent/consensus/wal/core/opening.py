"""Creates a log, or recovers it and cleans up its directory, on any `Disk`."""

from collections.abc import Callable
from hashlib import sha256

from msgspec import Struct, structs

from agent.consensus.replica.log import HardState, Recovered, SnapshotMeta
from agent.consensus.wal.core import snapshot
from agent.consensus.wal.core.disk import (
    CREATING,
    LOCK,
    TEMP_SUFFIX,
    Disk,
    Op,
    Remove,
    Sync,
    SyncFolder,
    Truncate,
    Write,
    segment_name,
    snapshot_name,
)
from agent.consensus.wal.core.log import Log, WalConfig, begin_segment, plan_snapshot
from agent.consensus.wal.core.records import FORMAT, EntryPosition, Head
from agent.consensus.wal.core.recover import Recovery, recover


class InitialLog(Struct, frozen=True):
    """The initial state of a new log, identical for all of a group's first voters. `meta` may omit the size and digest."""

    meta: SnapshotMeta
    data: bytes
    hard: HardState = HardState()


class OpenedLog(Struct, frozen=True):
    """An open log of member `me`. `snapshots` lists the valid ones, newest first. `recovery` is None for a new log."""

    log: Log
    me: int
    recovered: Recovered
    snapshots: tuple[SnapshotMeta, ...]
    recovery: Recovery | None = None


def open_log(disk: Disk, group: str, draw_id: Callable[[], int], config: WalConfig, beginning: InitialLog | None = None) -> OpenedLog:
    """Recover the log, or create one from `draw_id` and `beginning`. Raises OSError, or WalCorrupt without modifying anything."""
    if CREATING in disk.names():
        _wipe(disk)
    recovery = recover(disk, group)
    if recovery is None:
        return _create(disk, group, draw_id(), config, beginning)
    log = Log.following(group, recovery, config)
    for op in _repairs(disk, recovery):
        disk.run(op)
    if recovery.restart:
        for op in log.plan_append([recovery.recovered.snapshot]):
            disk.run(op)
        log.done()
    return OpenedLog(log, recovery.me, recovery.recovered, recovery.snapshots, recovery)


def _wipe(disk: Disk) -> None:
    """Delete a log whose creation was interrupted. This is safe because its member has sent no messages yet."""
    for name in disk.names():
        if name not in (CREATING, LOCK):
            disk.run(Remove(name))
    disk.run(SyncFolder())
    disk.run(Remove(CREATING))
    disk.run(SyncFolder())


def _repairs(disk: Disk, recovery: Recovery) -> list[Op]:
    """Plan the cleanup after a crash. Complete records of an unsynced write are kept, and must be synced before anything is appended."""
    last = segment_name(recovery.sequence)
    ops: list[Op] = [Truncate(last, recovery.end)] if recovery.cut_bytes else [Sync(last)]
    temporary = [name for name in disk.names() if name.endswith(TEMP_SUFFIX)]
    # Oldest first, each durably, as in compaction.
    for name in (*temporary, *recovery.leftovers):
        ops += (Remove(name), SyncFolder())
    ops.append(SyncFolder())
    return ops


def _create(disk: Disk, group: str, me: int, config: WalConfig, beginning: InitialLog | None) -> OpenedLog:
    for name in disk.names():
        if name.endswith(TEMP_SUFFIX):
            disk.run(Remove(name))
    disk.run(Write(CREATING, 0, b"a log is being made here\n"))
    disk.run(SyncFolder())
    hard, meta = HardState(), SnapshotMeta()
    if beginning is not None:
        meta = finished(beginning.meta, len(beginning.data), sha256(beginning.data).digest())
        hard = structs.replace(beginning.hard, commit=meta.index)
        name = snapshot_name(meta.index, meta.term) + TEMP_SUFFIX
        disk.run(Write(name, 0, beginning.data + snapshot.trailer(group, meta)))
        for op in plan_snapshot(meta):
            disk.run(op)
    base = EntryPosition(meta.index, meta.term)
    head = Head(FORMAT, group, me, 1, 0, hard, base)
    position, ops = begin_segment(head, (base,), config)
    for op in (*ops, Remove(CREATING), SyncFolder()):
        disk.run(op)
    log = Log.beginning(group, me, position, config)
    return OpenedLog(log, me, Recovered(hard, meta), (meta,) if beginning is not None else ())


def finished(meta: SnapshotMeta, size: int, digest: bytes) -> SnapshotMeta:
    """Fill in the size and digest. An empty initial snapshot keeps its existing digest, if any."""
    return structs.replace(meta, size=size, digest=digest if size else meta.digest)
