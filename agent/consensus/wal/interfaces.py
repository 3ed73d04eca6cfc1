"""The log and snapshot storage interfaces used by the replica host."""

from collections.abc import Iterator
from typing import Final, Protocol

from agent.consensus.replica.io import Persist
from agent.consensus.replica.log import SnapshotMeta

SYNC_BUCKETS_S: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)


class WalHost(Protocol):
    """Storage callbacks, which run on the event loop."""

    def stored(self, number: int) -> None:
        """All `Persist` batches up to this number have reached their requested durability."""

    def storage(self, writable: bool, why: str) -> None:
        """The disk became full or writable again. While it is full, writes are kept in memory and retried."""

    def storage_failed(self, error: Exception) -> None:
        """The log failed permanently (WalFailed), and the replica must stop. No further writes or callbacks happen."""


class WalStats:
    """Counters since the log was opened."""

    def __init__(self) -> None:
        self.writes = 0
        self.written_bytes = 0
        self.synced_s = 0.0
        """Total seconds spent in durable writes."""
        self.sync_counts = [0] * (len(SYNC_BUCKETS_S) + 1)
        """Durable writes by `SYNC_BUCKETS_S` latency bucket, plus an overflow bucket."""
        self.full = 0
        """How often the disk became full."""
        self.bad_snapshots = 0
        self.log_bytes = 0
        self.snapshot_bytes = 0
        """Size of the newest snapshot."""

    def count_sync(self, took_s: float, size: int) -> None:
        self.writes += 1
        self.written_bytes += size
        self.synced_s += took_s
        for number, bound in enumerate(SYNC_BUCKETS_S):
            if took_s <= bound:
                self.sync_counts[number] += 1
                return
        self.sync_counts[-1] += 1


class SnapshotDone(Protocol):
    """Receives a snapshot's metadata, and whether it is durable."""

    def __call__(self, meta: SnapshotMeta, /, *, ok: bool) -> None: ...


class SnapshotSink(Protocol):
    """A snapshot being written to temporary storage. Append its chunks in order, then call `commit` or `abandon`."""

    def append(self, data: bytes) -> None:
        """Append a chunk without blocking."""

    def backlog(self) -> int:
        """Appended bytes that wait for the disk."""

    def commit(self, done: SnapshotDone) -> None:
        """Verify or fill in the size and digest, make the snapshot durable, then call `done` on the event loop.

        On failure, the snapshot is discarded and `meta` is the original one.
        """

    def abandon(self) -> None:
        """Discard the snapshot."""


class LogStore(Protocol):
    """A replica's durable storage. `me` is the member ID, which lasts as long as the log. Call all methods on the event loop."""

    me: int
    stats: WalStats

    def start(self, host: WalHost) -> None:
        """Start writing. Requires a running event loop."""

    def persist(self, batch: Persist) -> None:
        """Queue a batch; `stored` reports completion. A batch that needs no sync waits for one that does, or for 0.1 s."""

    def compact(self, index: int) -> None:
        """Allow entries up to `index` to be discarded, except those that an older retained snapshot needs."""

    def begin_snapshot(self, meta: SnapshotMeta) -> SnapshotSink:
        """Start writing a snapshot. A received snapshot's `meta` has its size and digest; a local one's does not."""

    def install(self, meta: SnapshotMeta) -> None:
        """Make a received snapshot the base of the log. If the log lacks the snapshot's last entry, it restarts after that entry.

        Call this immediately before feeding `SnapshotStored` to the core, because later writes follow the snapshot.
        """

    def read_chunk(self, meta: SnapshotMeta, offset: int, size: int) -> bytes | None:
        """Read part of a snapshot, or return None if it is not retained or is unreadable."""

    def read_snapshot(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield a snapshot's chunks to restore the state machine at start-up. Raises OSError if it is missing."""

    @property
    def slow_s(self) -> float:
        """The age in seconds of the oldest pending `Persist`."""

    async def close(self) -> None:
        """Flush queued writes and stop, without waiting indefinitely for a full or failed disk."""
