"""Raft timeouts and limits. Leases require the same `election_s` and `clock_drift` on every member."""

from typing import Final

from msgspec import Struct

VOTERS_MAX: Final = 9
"""More than 7 voters slow every write without adding practical safety. 9 leaves room for a membership change."""
MEMBERS_MAX: Final = 1024
"""Voters and learners of one group."""
PRIORITY_MAX: Final = 9


class RaftConfig(Struct, frozen=True):
    heartbeat_s: float = 0.1
    """Interval between leader heartbeats."""
    election_s: float = 0.8
    """Election timeout. A follower campaigns after a random 1 to 2 times this without a leader, and withholds its vote within this time of
    hearing from one. A leader steps down after this long without a quorum. It must be at least 5 heartbeats, and well above the round-trip
    time and GC pauses.
    """
    clock_drift: float = 0.05
    """Tolerated difference in clock rate (not offset). A leader's lease lasts `election_s` · (1 - this). Hardware clocks drift by less than
    0.001; the rest is margin for virtual machines.
    """
    commit_notice_s: float = 0.002
    """How long a new commit index waits to piggyback on entries before it is sent alone. 0 sends a message for every commit."""

    max_batch_bytes: int = 1 << 20
    """Size of the entries in one message. A single larger entry is still sent."""
    max_command_bytes: int = 1 << 20
    """A longer command is refused (`too_large`)."""
    max_inflight: int = 256
    """Unacknowledged append messages per follower. One is sent per event-loop iteration, so this covers a disk write of 256 iterations."""
    max_inflight_bytes: int = 16 << 20
    max_uncommitted_bytes: int = 64 << 20
    """Proposals beyond this are refused (`busy`) until some are committed."""
    max_reads: int = 65536
    """Pending reads. Further ones are refused (`busy`)."""
    max_read_rounds: int = 4
    """Concurrent heartbeat rounds for reads. Further reads share the next round."""

    snapshot_chunk_bytes: int = 256 << 10
    snapshot_retry_s: float = 1.0
    """Timeout before an unacknowledged snapshot chunk is resent."""
    margin_entries: int = 10_000
    """Entries retained before a snapshot, so that a slightly lagging follower can catch up from the log. The leader retains 4 to 32 times
    as many for responsive followers.
    """
    margin_bytes: int = 32 << 20
    """The same margin in bytes. The smaller of the two applies."""

    promotion_rounds_max: int = 10
    """Replication rounds before a learner's promotion is abandoned. It has caught up once a round takes less than `election_s` (4.2.1)."""
    promotion_timeout_s: float = 60.0
    """A promotion is also abandoned if a single round takes this long."""
    disk_slow_s: float = 0.5
    """A leader whose write has been pending this long transfers leadership to a peer whose disk is at least twice as fast."""
    priority_settle_s: float = 5.0
    """How long a higher-priority voter must be responsive and caught up before it gets the leadership. Failed transfers back off
    exponentially, up to 64 times this, to prevent flapping.
    """

    fast_timeout_s: float = 0.5
    """Timeout before an undecided fast path command falls back to the ordered path."""
    fast_hold_s: float = 1.0
    """A witness relays a command to the leader after holding it this long, in case the submitter has failed."""
    max_submissions: int = 4096
    max_held: int = 512
    """Fast path commands that a witness may hold."""
    max_held_bytes: int = 128 << 10
    """The same limit in bytes. Held commands are included in every WAL write."""
