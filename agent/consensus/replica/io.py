"""Inputs and effects of a consensus core: one contract for Raft, PBFT and their wrappers.

The host's duties:
1. Call `step(now, input)` in arrival order, with monotonic `now` in seconds. Call `step(now, Wake())` by `next_wake()`.
2. Execute effects in order. `Persist` is asynchronous: write batches in order, sync them together, then feed `Stored(number)` for the
   last. The core holds back votes and acknowledgements until then; everything else, notably heartbeats, continues.
3. `Send` may be lost, delayed, duplicated or reordered.
4. Apply `Deliver` entries in order, then feed one `Applied(index)`. Resolve a `Proposed` ticket from the entry with the same index
   *and term*; a different term means the proposal was lost.
5. Feed `SnapshotTaken` once a snapshot is durable. The core drops the earlier log, less a margin, and emits `Compact`.
6. If a core raises, stop it and report the failure.
"""

from typing import Final, Protocol

from msgspec import Struct

from agent.consensus.replica.log import Entry, HardState, Members, SnapshotMeta

# -- inputs


class Wake(Struct, frozen=True, gc=False):
    """The time returned by `next_wake` has been reached."""


class Receive(Struct, frozen=True):
    """A message from a group member. The sender is authenticated, unless the configuration trusts the network."""

    sender: int
    message: object
    """A decoded and validated message from `consensus/raft/messages.py` or `consensus/pbft/messages.py`."""


class Propose(Struct, frozen=True, gc=False):
    """Append (ticket, command) items in order. Every ticket eventually gets `Proposed` or `Refused`."""

    items: tuple[tuple[int, bytes], ...]
    kind: int = 0
    keys: tuple[tuple[int, ...] | None, ...] = ()
    """The keys of each command, for fast path conflict detection (`consensus/raft/fast/keys.py`). None or omitted means any key."""


class FastPropose(Struct, frozen=True, gc=False):
    """Submit (ticket, command, keys) items that may be decided before they commit (see `consensus/raft/fast/keys.py`).

    Each command must carry a session and request number, which make its bytes unique and its execution idempotent. Its response must not
    depend on the state. Its `acked` must be 0, because replay may reorder commands. Every ticket gets `FastDecided`, `Proposed` (the
    ordered path, as for `Propose`), `FastUndecided` or `Refused`.
    """

    items: tuple[tuple[int, bytes, tuple[int, ...]], ...]


class Read(Struct, frozen=True, gc=False):
    """Request the index that a linearizable read must wait for. The result is `ReadReady` or `Refused`.

    With `lease`, the leader may rely on its lease, which assumes bounded clock drift. Otherwise it runs a heartbeat round (ReadIndex). A
    follower forwards the request to the leader.
    """

    ticket: int
    lease: bool = False


class Stored(Struct, frozen=True, gc=False):
    """Everything up to the `Persist` of this number is durable."""

    number: int


class Storage(Struct, frozen=True, gc=False):
    """Disk status.

    When not `writable` (full or failed), nothing more is persisted and a leader transfers leadership. `slow_s` is the age of the in-flight
    `Persist`. A leader whose disk is much slower than its peers' also transfers leadership.
    """

    writable: bool
    slow_s: float = 0.0


class Applied(Struct, frozen=True, gc=False):
    """The state machine has applied all entries up to this index."""

    index: int


class SnapshotTaken(Struct, frozen=True, gc=False):
    """A snapshot of the local state machine is durable."""

    meta: SnapshotMeta


class SnapshotStored(Struct, frozen=True, gc=False):
    """The snapshot received through `StoreChunk` is complete, verified, durable and installed. If not `ok`, it was discarded."""

    meta: SnapshotMeta
    ok: bool = True


class Chunk(Struct, frozen=True, gc=False):
    """The response to `ReadChunk`. `data` is None if the snapshot no longer exists."""

    to: int
    meta: SnapshotMeta
    offset: int
    data: bytes | None


class Change(Struct, frozen=True, gc=False):
    """Change the group's membership, one change at a time.

    The result is `Proposed` or `Refused`. A new ID in `voters` always joins as a learner and is promoted once it has caught up.
    """

    ticket: int
    members: Members


class Transfer(Struct, frozen=True, gc=False):
    """Transfer leadership to `to`, or to the best candidate if 0. The result is `Proposed` (index 0) once started, or `Refused`."""

    ticket: int
    to: int = 0


class Unreachable(Struct, frozen=True, gc=False):
    """Recent messages to this peer were not delivered. Throttle replication until it responds."""

    peer: int


Input = (
    Wake
    | Receive
    | Propose
    | FastPropose
    | Read
    | Stored
    | Storage
    | Applied
    | SnapshotTaken
    | SnapshotStored
    | Chunk
    | Change
    | Transfer
    | Unreachable
)

# -- effects


class Persist(Struct, frozen=True, gc=False):
    """Write to the log.

    `entries` replace any existing entries from their first index on. A `hard` of None leaves the hard state unchanged. `sync` is False when
    only the commit index changed; such a write needs no fsync but is still reported with `Stored`.
    """

    number: int
    hard: HardState | None = None
    entries: tuple[Entry, ...] = ()
    sync: bool = True


class Send(Struct, frozen=True):
    to: int
    message: object


class Deliver(Struct, frozen=True, gc=False):
    """Apply these committed entries in order. There are no repeats, and no gaps except those covered by a snapshot."""

    entries: tuple[Entry, ...]


class Proposed(Struct, frozen=True, gc=False):
    """The ticket's command is at `index`, provided that index commits with `term`."""

    ticket: int
    index: int
    term: int


class FastDecided(Struct, frozen=True, gc=False):
    """The command will execute before any conflicting command that starts later, so the host may respond now.

    `index` and `term` give its current position, which a leader change may move.
    """

    ticket: int
    index: int
    term: int


class FastUndecided(Struct, frozen=True, gc=False):
    """The command's outcome is unknown. Retry on the ordered path with the same session and request number."""

    ticket: int


class Refused(Struct, frozen=True, gc=False):
    """This attempt was rejected and will never take effect. `leader` is a redirect hint, or 0 if unknown."""

    ticket: int
    reason: str
    leader: int = 0


REFUSALS: Final = ("not_leader", "transferring", "busy", "read_only", "too_large", "pending_change", "invalid", "stopped", "lost")
"""Values of `Refused.reason`. The less obvious ones:

- `transferring`: a leadership transfer is in progress.
- `busy`: an in-flight limit was reached.
- `read_only`: the disk is not writable.
- `pending_change`: another membership change is in progress.
- `lost`: the leader was lost before it confirmed a read.
"""


class ReadReady(Struct, frozen=True, gc=False):
    """The read is linearizable once the state machine has applied `index`."""

    ticket: int
    index: int


class ReadChunk(Struct, frozen=True, gc=False):
    """Read a byte range of a local snapshot for member `to`, and respond with `Chunk`."""

    to: int
    meta: SnapshotMeta
    offset: int
    size: int


class StoreChunk(Struct, frozen=True, gc=False):
    """Write a received snapshot chunk to a temporary file.

    Chunks arrive in order, and offset 0 restarts the file. After the `last` chunk, verify the digest, sync, rename, install the snapshot
    and feed `SnapshotStored`.
    """

    meta: SnapshotMeta
    offset: int
    data: bytes
    last: bool


class Compact(Struct, frozen=True, gc=False):
    """The on-disk log may discard entries up to this index."""

    index: int


class TakeSnapshot(Struct, frozen=True, gc=False):
    """Snapshot the state machine at exactly `index`, the last delivered entry, then feed `SnapshotTaken`.

    Byzantine members validate snapshots by comparing them, and every epoch ends with one. The host may still take other snapshots. If an
    epoch starts at this index, `members` and `epoch` are the metadata for this and later snapshots. A `members` of None means no change.
    """

    index: int
    members: Members | None = None
    epoch: int = 0


class EpochStarted(Struct, frozen=True, gc=False):
    """An epoch (`consensus/modes/core`) is active, either at process start or after a mode switch (`switched`).

    `mode` indexes `epoch.NAMES`, `index` is where the epoch began, and `blank` means that its initial state must still be fetched.
    """

    epoch: int
    mode: int
    index: int
    switched: bool
    blank: bool = False
    why: str = ""


class Changed(Struct, frozen=True, gc=False):
    """The role, term, leader or membership changed.

    `role` is follower, candidate, leader, learner or removed. `why` is a reason for the event log.
    """

    role: str
    term: int
    leader: int
    members: Members
    why: str = ""


Effect = (
    Persist
    | Send
    | Deliver
    | Proposed
    | FastDecided
    | FastUndecided
    | Refused
    | ReadReady
    | ReadChunk
    | StoreChunk
    | Compact
    | TakeSnapshot
    | EpochStarted
    | Changed
)


class Replica(Protocol):
    """The protocol-independent interface of a consensus core."""

    def step(self, now: float, event: Input) -> tuple[Effect, ...]:
        """Process one input and return the effects to execute, in order."""

    def next_wake(self) -> float:
        """Return when the next `Wake` is due, or infinity."""

    @property
    def leader(self) -> int:
        """The leader known to this replica, or 0."""

    @property
    def commit(self) -> int:
        """The highest index that is known to be committed."""
