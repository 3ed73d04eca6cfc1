"""The leader's view of a follower's log, using etcd's three states.

probe: the match point is unknown, so send one message at a time. replicate: pipeline entries. snapshot: the needed entries are
compacted, so send snapshot chunks.
"""

from collections import deque
from typing import Final

from agent.consensus.replica.log import SnapshotMeta

PROBE: Final = 0
REPLICATE: Final = 1
SNAPSHOT: Final = 2
NAMES: Final = ("probe", "replicate", "snapshot")


class Progress:
    """`match` is the follower's last known durable index. `next` is the next index to send, which runs ahead when pipelining."""

    def __init__(self, next_index: int, now: float) -> None:
        self.match = 0
        self.next = next_index
        self.state = PROBE
        self.paused = False
        """A probe is in flight, or the pipeline is full."""
        self.inflight: deque[tuple[int, int]] = deque()
        """Unacknowledged appends, as (last index, size in bytes)."""
        self.inflight_bytes = 0
        self.commit_sent = 0
        self.last_contact_at = now
        """Time of the follower's last message in this term. Initially the start of the leadership."""
        self.has_responded = False
        self.acked_sent = -1.0
        """Send time of the latest acknowledged heartbeat, on the leader's clock."""
        self.rtt_s = 0.0
        """Smoothed heartbeat round-trip time, or 0 before the first sample."""
        self.disk_s = 0.0
        self.writable = True
        self.healthy_since = now
        """Since when the follower has been continuously responsive with a healthy disk."""
        self.meta: SnapshotMeta | None = None
        """The snapshot being sent, or None in the other states."""
        self.offset = 0
        self.chunk_at = 0.0
        self.requested_offset = -1
        """Offset of the last chunk requested from the host, or -1 if none since the offer."""
        self.round_goal = 0
        self.round_started_at = now
        self.rounds = 0

    def become_probe(self) -> None:
        self.next = self.match + 1
        self._reset(PROBE)

    def become_replicate(self) -> None:
        self._reset(REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, meta: SnapshotMeta) -> None:
        self._reset(SNAPSHOT)
        self.meta = meta
        self.next = meta.index + 1

    def _reset(self, state: int) -> None:
        self.state = state
        self.paused = False
        self.inflight.clear()
        self.inflight_bytes = 0
        self.meta = None
        self.offset = 0
        self.requested_offset = -1

    def note_round_trip(self, sample_s: float) -> None:
        """Update the smoothed round-trip time with RFC 6298's gain of 1/8."""
        if sample_s >= 0.0:
            self.rtt_s += (sample_s - self.rtt_s) / 8 if self.rtt_s else sample_s

    def note_sent(self, last: int, size: int) -> None:
        self.inflight.append((last, size))
        self.inflight_bytes += size

    def free_up_to(self, index: int) -> None:
        """Release the in-flight appends acknowledged up to `index`."""
        inflight = self.inflight
        while inflight and inflight[0][0] <= index:
            self.inflight_bytes -= inflight.popleft()[1]

    def update(self, index: int) -> bool:
        """Advance the match index and return whether it changed."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.paused = False
        return True

    def decrease(self, rejected: int, hint: int) -> bool:
        """Lower `next` after the follower rejected entries after `rejected` and cannot match above `hint`. Return False if stale."""
        if self.state == REPLICATE:
            if rejected <= self.match:
                return False
            self.become_probe()
            return True
        if self.next - 1 != rejected:
            return False
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.paused = False
        return True
