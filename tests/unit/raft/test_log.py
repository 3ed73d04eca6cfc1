"""The size accounting of the in-memory log."""

from agent.core.raft.log import RaftLog
from agent.core.replica.log import COMMAND, Entry, Recovered, SnapshotMeta


def test_bytes_after_counts_only_later_entries() -> None:
    entries = tuple(Entry(1, index, COMMAND, bytes(size)) for index, size in [(6, 100), (7, 20), (8, 3)])
    log = RaftLog(Recovered(snapshot=SnapshotMeta(index=5, term=1), entries=entries))
    assert [log.bytes_after(index) for index in range(4, 9)] == [123, 123, 23, 3, 0]
