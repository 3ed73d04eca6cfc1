"""PBFT messages, named as in the paper (OSDI 1999, 4.2 to 4.4). `signed_fields()` returns the signed content.

`sig` is the sender's signature; `Proposal.sig` is that of the view's primary. Unsigned data is either harmless or checked against an
authenticated digest.
"""

from typing import Final

from msgspec import Struct

from agent.consensus.replica.log import Entry

Row = tuple[int, int, bytes]
"""(origin, highest executed number, bitmap of the 256 numbers up to it). The bitmap is big-endian, with the highest number in bit 0."""


class Request(Struct, frozen=True, array_like=True, tag=1):
    """Commands from the agent `origin`, numbered so that they execute at most once."""

    origin: int
    number: int
    kind: int
    items: tuple[bytes, ...]
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (1, self.origin, self.number, self.kind, self.items)


class Batch(Struct, frozen=True, array_like=True):
    """The requests at one sequence number, and the view that first proposed them. An empty batch is the null request (4.4)."""

    view: int
    requests: tuple[Request, ...]


class Proposal(Struct, frozen=True, array_like=True):
    """A pre-prepare without its batch (`Batch` is bound by the digest)."""

    view: int
    seq: int
    digest: bytes
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (2, self.view, self.seq, self.digest)


class PrePrepare(Struct, frozen=True, array_like=True, tag=2):
    proposal: Proposal
    batch: Batch


class Prepare(Struct, frozen=True, array_like=True, tag=3):
    """`shown` is the primary's signature on the proposal. Two for different digests prove equivocation."""

    view: int
    seq: int
    digest: bytes
    sender: int
    shown: bytes
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (3, self.view, self.seq, self.digest)


class Commit(Struct, frozen=True, array_like=True, tag=4):
    view: int
    seq: int
    digest: bytes
    sender: int
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (4, self.view, self.seq, self.digest)


class Checkpoint(Struct, frozen=True, array_like=True, tag=5):
    """The state after batch `seq`: the last entry's index and term, the hash chain over all entries, the digest of the table of numbers."""

    seq: int
    index: int
    term: int
    chain: bytes
    table: bytes
    sender: int
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (5, *self.body())

    def body(self) -> tuple[int, int, int, bytes, bytes]:
        return (self.seq, self.index, self.term, self.chain, self.table)


class Prepared(Struct, frozen=True, array_like=True):
    """A prepared certificate: the proposal and matching prepares of a quorum less the primary, as (sender, signature)."""

    view: int
    seq: int
    digest: bytes
    shown: bytes
    prepares: tuple[tuple[int, bytes], ...]


class ViewChange(Struct, frozen=True, array_like=True, tag=6):
    """`stable`, `proof`: n and C; `prepared`: P (4.4)."""

    view: int
    stable: int
    proof: tuple[Checkpoint, ...]
    prepared: tuple[Prepared, ...]
    sender: int
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (6, self.view, self.stable, self.proof, self.prepared)


class NewView(Struct, frozen=True, array_like=True, tag=7):
    """`changes`: V; `proposals`: O (4.4)."""

    view: int
    changes: tuple[ViewChange, ...]
    proposals: tuple[Proposal, ...]
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (7, self.view, self.changes, self.proposals)


class Status(Struct, frozen=True, array_like=True, tag=8):
    """The sender's progress. Members that are ahead retransmit what it lacks."""

    view: int
    active: bool
    executed: int
    stable: int


class StableProof(Struct, frozen=True, array_like=True, tag=9):
    proof: tuple[Checkpoint, ...]


class FetchBatch(Struct, frozen=True, array_like=True, tag=10):
    seq: int
    digest: bytes


class BatchIs(Struct, frozen=True, array_like=True, tag=11):
    seq: int
    batch: Batch


class FetchEntries(Struct, frozen=True, array_like=True, tag=12):
    """Requests the entries from `index` up to the checkpoint after batch `seq`."""

    index: int
    seq: int


class EntriesAre(Struct, frozen=True, array_like=True, tag=13):
    """The response to `FetchEntries`. The last one includes the checkpoint's deduplication `table`."""

    seq: int
    entries: tuple[Entry, ...]
    table: tuple[Row, ...] | None = None


class SnapshotAttestation(Struct, frozen=True, array_like=True, tag=14):
    """A signed statement of the digest and size of the snapshot at a checkpoint."""

    seq: int
    index: int
    term: int
    chain: bytes
    table: bytes
    digest: bytes
    size: int
    sender: int
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (14, *self.body())

    def body(self) -> tuple[int, int, int, bytes, bytes, bytes, int]:
        return (self.seq, self.index, self.term, self.chain, self.table, self.digest, self.size)


class Offer(Struct, frozen=True, array_like=True, tag=15):
    """Offers a snapshot, vouched for by f + 1 members, in place of compacted entries."""

    vouches: tuple[SnapshotAttestation, ...]
    table: tuple[Row, ...]


class FetchChunk(Struct, frozen=True, array_like=True, tag=16):
    index: int
    offset: int


class Part(Struct, frozen=True, array_like=True, tag=17):
    index: int
    offset: int
    data: bytes


class ReadRequest(Struct, frozen=True, array_like=True, tag=18):
    nonce: int


class ReadAnswer(Struct, frozen=True, array_like=True, tag=19):
    """The highest index that is prepared at the sender."""

    nonce: int
    index: int
    sender: int
    sig: bytes = b""

    def signed_fields(self) -> tuple[object, ...]:
        return (19, self.nonce, self.index)


class Decision(Struct, frozen=True, array_like=True, tag=20):
    """A commit certificate. It proves a decision to a member from which a Byzantine node withheld its vote."""

    view: int
    seq: int
    digest: bytes
    commits: tuple[tuple[int, bytes], ...]


Message = (
    Request
    | PrePrepare
    | Prepare
    | Commit
    | Checkpoint
    | ViewChange
    | NewView
    | Status
    | StableProof
    | FetchBatch
    | BatchIs
    | FetchEntries
    | EntriesAre
    | SnapshotAttestation
    | Offer
    | FetchChunk
    | Part
    | ReadRequest
    | ReadAnswer
    | Decision
)
Signed = Request | Proposal | Prepare | Commit | Checkpoint | ViewChange | NewView | SnapshotAttestation | ReadAnswer

NULL: Final = bytes(32)
"""The digest of the null request, which the paper's new view puts where nothing was prepared."""
