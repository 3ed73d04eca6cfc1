"""Raft messages. Each carries the sender's term, or the prospective term for a pre-vote."""

from msgspec import Struct

from agent.consensus.replica.log import Entry, SnapshotMeta


class VoteRequest(Struct, frozen=True, gc=False, array_like=True, tag=1):
    """A vote request, or a pre-vote if `pre` (9.6). `transfer` marks a leadership transfer (3.10), which overrides the lease."""

    term: int
    last_index: int
    last_term: int
    pre: bool = False
    transfer: bool = False


class WitnessedCommand(Struct, frozen=True, gc=False, array_like=True):
    """A command that a voter accepted and does not know to be committed (`fast/witness.py`)."""

    keys: tuple[int, ...]
    command: bytes


class VoteReply(Struct, frozen=True, gc=False, array_like=True, tag=2):
    """A granted pre-vote carries the requested term, any other reply the voter's. A granted vote includes the witness set, `held`."""

    term: int
    granted: bool
    pre: bool = False
    held: tuple[WitnessedCommand, ...] = ()


class Append(Struct, frozen=True, gc=False, array_like=True, tag=3):
    """Entries that follow (`prev_index`, `prev_term`). An empty append is a probe or a commit index update."""

    term: int
    prev_index: int
    prev_term: int
    commit: int
    entries: tuple[Entry, ...] = ()


class AppendReply(Struct, frozen=True, gc=False, array_like=True, tag=4):
    """If `ok`, the log matches the leader's and is durable up to `index`.

    Otherwise `index` is the rejected `prev_index`, and nothing after (`hint_index`, `hint_term`) can match.
    """

    term: int
    index: int
    ok: bool = True
    hint_index: int = 0
    hint_term: int = 0


class Heartbeat(Struct, frozen=True, gc=False, array_like=True, tag=5):
    """A leader heartbeat.

    `round` increases within a term. `sent` is the leader's clock, which the follower only echoes. `commit` never exceeds the follower's
    match index.
    """

    term: int
    commit: int
    round: int
    sent: float


class HeartbeatReply(Struct, frozen=True, gc=False, array_like=True, tag=6):
    """A heartbeat reply with the follower's disk status. `disk_s` is the age of its in-flight write."""

    term: int
    round: int
    sent: float
    disk_s: float = 0.0
    writable: bool = True


class SnapshotChunk(Struct, frozen=True, gc=False, array_like=True, tag=7):
    """A snapshot chunk. An empty chunk that is not `last` is an offer, to which the follower replies with its resume offset."""

    term: int
    meta: SnapshotMeta
    offset: int
    data: bytes
    last: bool


class SnapshotReply(Struct, frozen=True, gc=False, array_like=True, tag=8):
    """The follower has the first `offset` bytes of the snapshot at `index`."""

    term: int
    index: int
    offset: int


class ReadRequest(Struct, frozen=True, gc=False, array_like=True, tag=9):
    """A ReadIndex request. The requester chooses `number`."""

    term: int
    number: int
    lease: bool = False


class ReadReply(Struct, frozen=True, gc=False, array_like=True, tag=10):
    """A ReadIndex response. `ok` is False if the request was refused."""

    term: int
    number: int
    index: int
    ok: bool = True


class TimeoutNow(Struct, frozen=True, gc=False, array_like=True, tag=11):
    """Tells the receiver to start an election immediately (3.10)."""

    term: int


class Gone(Struct, frozen=True, gc=False, array_like=True, tag=12):
    """Tells the receiver that the committed membership at `index` excludes it."""

    term: int
    index: int


class Record(Struct, frozen=True, gc=False, array_like=True):
    """A fast path command. The submitter chooses `number`."""

    number: int
    keys: tuple[int, ...]
    command: bytes


class FastRecord(Struct, frozen=True, gc=False, array_like=True, tag=13):
    """Asks a witness to hold these commands unless they conflict. The leader also appends them."""

    term: int
    records: tuple[Record, ...]


class FastAnswer(Struct, frozen=True, gc=False, array_like=True):
    """`accepted` means durably held. `index` is the log index if the sender is the leader and appended the command, else 0."""

    number: int
    accepted: bool
    index: int = 0


class FastReply(Struct, frozen=True, gc=False, array_like=True, tag=14):
    """`config` is the index of the leader's membership entry, or 0 from other replicas."""

    term: int
    config: int
    answers: tuple[FastAnswer, ...]


Message = (
    VoteRequest
    | VoteReply
    | Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | SnapshotChunk
    | SnapshotReply
    | ReadRequest
    | ReadReply
    | TimeoutNow
    | Gone
    | FastRecord
    | FastReply
)
