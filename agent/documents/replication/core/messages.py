"""Messages between replicas. Tags and field order are the wire format; new fields go last and need defaults."""

from typing import Final, NamedTuple

from msgspec import Struct

from agent.documents.crdt.entries import Entry, EntryId
from agent.documents.replication.core.clock import CausalClock

PROTOCOL: Final = 4
"""The level that every lease and report names."""
Beat = tuple[int, float]
"""A replica's term, which rises whenever its replicator starts, and its own clock."""


class Progress(Struct, frozen=True, array_like=True):
    """What one replica has applied. Peers relay it unchanged."""

    replica: str
    name: str
    region: str
    lineage: str
    created: float
    beat: Beat
    echoes: dict[str, Beat]
    """The latest beat that it had received from each other replica."""
    heads: dict[str, dict[str, int]]
    counts: dict[str, int]
    """Applied changes by collection."""
    erasures: dict[str, int]
    """Its version vector of the erasure collection."""
    retired: bool = False
    joining: bool = False
    """It is new, and has not caught up yet."""
    leaving: bool = False
    """It accepts no more writes."""
    holds: list[str] | None = None
    """The leaving replicas whose writes it has."""
    protocol: int = 0
    behind_s: float | None = None
    """It held every change that any replica had acknowledged this long before its beat. None if unknown."""
    safety_copies: list[str] = []
    """The directories in which a restore has kept its former store."""
    stale_destinations: dict[str, str] = {}
    """The webhooks that may have got writes which it has lost, each with the cause."""
    last_loss: int = 0
    """Identifies the latest restore without a survivor that it knows of. A later one has a higher number."""
    may_be_running: bool = False
    """With `retired`: no majority has retired it for its silence, so it may have done the same to the others."""
    awaits_seeds: bool = False
    """It is empty, and knows of an agent that does not answer. Other empty replicas then wait too."""


class Fingerprint(NamedTuple):
    """Tells apart two changes that have the same origin and number."""

    time: float
    document: int
    """A checksum of its ID."""


class LogSample(Struct, frozen=True, array_like=True):
    """Some of one origin's changes, by their sequence numbers."""

    collection: str
    origin: str
    changes: dict[int, Fingerprint]
    is_complete: bool = False
    """It also has the logged changes before its last one."""


class Subscribe(Struct, frozen=True, array_like=True, tag=1):
    """Requests every change beyond `seen`, except in the `excluded` collections. Replaces any earlier subscription."""

    stream: int
    seen: dict[str, dict[str, int]]
    excluded: list[str]
    samples: list[LogSample] = []
    """Of the subscriber's log, to reveal reused sequence numbers."""


class Changes(Struct, frozen=True, array_like=True, tag=2):
    stream: int
    number: int
    data: bytes
    """A list of `Change`, as the next piece of the stream's zlib output. Sharing a dictionary makes even single changes compress well."""


class DocumentState(Struct, frozen=True, array_like=True):
    """A document in a snapshot. A large one spans consecutive items."""

    collection: str
    document: str
    entries: list[Entry]
    unchanged: list[EntryId]
    """Entries that the subscriber has already seen."""


class SnapshotChunk(Struct, frozen=True, array_like=True, tag=3):
    stream: int
    number: int
    documents: list[DocumentState]


class SnapshotEnd(Struct, frozen=True, array_like=True, tag=4):
    stream: int
    number: int
    clocks: dict[str, CausalClock]
    stamp: int
    """Always 0. It keeps the position of the next field."""
    after: dict[str, dict[str, int]] = {}
    """By collection, the positions in other partitions that must be received before the snapshot is installed."""


class Heartbeat(Struct, frozen=True, array_like=True, tag=5):
    """`sent` and `received` are the stream and last message number in each direction. They reveal losses and open the send window."""

    sent: tuple[int, int]
    received: tuple[int, int]
    requested: int
    """The stream that the other side's latest heartbeat expected."""
    progress: list[Progress]
    """Always empty, but required on the wire. `Report` carries the progress."""
    wants_reply: bool = False
    """A write waits for the acknowledgement, so the other side sends its heartbeat at once."""
    is_unread: bool = False
    """No client uses the sender's replica. Its changes may wait for the other side's next heartbeat, and it needs no broadcasts."""


StreamMessage = Changes | SnapshotChunk | SnapshotEnd
Message = Subscribe | StreamMessage | Heartbeat


class Owners(Struct, frozen=True, array_like=True):
    """The agent that serves each partition of one replica."""

    names: list[str]
    """Peer names by partition. Empty while a partition has no owner."""
    addresses: dict[str, tuple[str, int]]


class ChecksumRequest(Struct, frozen=True, array_like=True, tag=9):
    """Requests one checksum for each document in a page of a partition. Documents are named by their collection and ID."""

    number: int
    partition: int
    collections: list[str]
    after: tuple[str, str]
    only: list[tuple[str, str]]
    """If not empty, requests a checksum for each entry of these documents instead."""


class DocumentChecksums(Struct, frozen=True, array_like=True):
    collection: str
    document: str
    version: dict[str, int]
    checksums: list[bytes]


class Checksums(Struct, frozen=True, array_like=True, tag=10):
    number: int
    seen: dict[str, dict[str, int]]
    """By collection, what the partition had applied."""
    documents: list[DocumentChecksums]
    end: tuple[str, str] | None
    """The last document, if more may follow."""


class Differing(Struct, frozen=True, array_like=True, tag=11):
    """Names the documents that the sender has found to differ, so that the receiver need not wait for its own pass to reach them."""

    partition: int
    documents: list[tuple[str, str]]


ComparisonMessage = ChecksumRequest | Checksums | Differing


class ArchiveRequest(Struct, frozen=True, array_like=True, tag=12):
    """Requests a page of all erasure records, for a new replica. Page 0 starts a stream."""

    stream: int
    number: int


class ArchiveCut(Struct, frozen=True, array_like=True):
    """A partition's state when its erasure records were read."""

    clock: CausalClock
    revision: int


class ArchivePage(Struct, frozen=True, array_like=True, tag=13):
    stream: int
    number: int
    rows: list[tuple[bytes, str, bytes]]
    """As the archive stores them: a time, a subject and the data."""
    end: dict[int, ArchiveCut] | None = None
    """On the last page, by partition. Empty if the stream has failed."""


class PartitionMessages(Struct, frozen=True, array_like=True, tag=6):
    """Everything that two owners exchange at one time."""

    messages: list[tuple[int, Message]]
    comparison: ComparisonMessage | None = None
    """Travels without `messages`."""
    archive: ArchiveRequest | ArchivePage | None = None
    """Travels alone too."""


class Report(Struct, frozen=True, array_like=True, tag=7):
    """The heartbeat between the leaders of two replicas."""

    replica: str
    owners: Owners
    progress: list[Progress]
