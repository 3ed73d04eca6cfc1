"""The replicated record of a subject's erasures: the requests, and each replica's acknowledgement. All calls block.

A replica removes what it holds when it receives a request, and then acknowledges it. This reaches restricted collections and writes made
during a partition, and spares writes that follow the erasure. Each partition has its own copy of the record.

A restore *replays* the erasures that its backup lacks. A replay removes only what was written up to the erasure's
original time. It has a field of its own. No report waits for its acknowledgements, which only make the other
replicas scrub their logs.
"""

from collections.abc import Sequence
from math import inf
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from agent.core.clocks.hybrid import make, physical_ms
from agent.core.clocks.vector import Vector
from agent.documents import damage
from agent.documents.crdt.document import Document, Field
from agent.documents.crdt.entries import Entry
from agent.documents.erasure import archive
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Replica, Write
from agent.documents.replication.core.messages import Progress
from agent.documents.replication.core.roster import KnownReplica

REQUEST: Final = "request"
REPLAY: Final = "replay"
RETURNED: Final = "returned"
"""The time of the last erasure after which the subject has returned."""
OVERDUE_S: Final = 10.0


class Extent(NamedTuple):
    """What one erasure removes: the subject's data up to a Unix time."""

    time: float
    user_only: bool

    @property
    def stamp(self) -> int:
        """The first stamp that it spares."""
        return make(int(self.time * 1000) + 1)

    def covers(self, other: Extent) -> bool:
        return self.time >= other.time and (other.user_only or not self.user_only)


class ErasureRequest(Struct, frozen=True, omit_defaults=True):
    time: float
    lineages: list[str]
    """The stores known to the requester. Others are concerned only if they existed at the time."""
    user_only: bool = False
    """It spares a persona with the subject's name."""
    whole_at: float = 0.0
    """With `user_only`, the time of an earlier request without it, which this one has replaced."""
    repeats: dict[str, Extent] = {}
    """By idempotency key, the erasures that `repeat_after` has scheduled. Only the accepting replica starts them."""
    is_overdue: bool = False
    """It is a repeat that an outage has delayed, so it spares what was written after its time."""

    @property
    def extent(self) -> Extent:
        return Extent(self.time, self.user_only)

    def extents(self) -> list[Extent]:
        """Its own extent, and that of a wider request which it has replaced."""
        earlier = [Extent(self.whole_at, user_only=False)] if self.whole_at else []
        return [self.extent, *earlier]

    def is_late(self, restored_at: float) -> bool:
        """Whether an outage or a restore has delayed it, so that the subject may have returned since its time."""
        return self.is_overdue or self.time < restored_at

    def concerns(self, lineage: str, created: float) -> bool:
        return lineage in self.lineages or created <= self.time


_decode_request = msgspec.json.Decoder(ErasureRequest).decode


def is_replay(entry: Entry) -> bool:
    return entry.path[0] == REPLAY


def request_in(entry: Entry) -> ErasureRequest | None:
    """Decode a request or a replay. Returns None for a record's other entries."""
    return _decode_request(entry.value) if entry.path[:1] in ((REQUEST,), (REPLAY,)) else None


def requests_of(record: Document) -> list[tuple[Entry, ErasureRequest]]:
    """Return the record's requests, and the replays that none of them covers."""
    found = [(entry, _decode_request(entry.value)) for entry in record.field((REQUEST,)).walk()]
    originals = [request.extent for _, request in found]
    for entry in record.field((REPLAY,)).walk():
        replay = _decode_request(entry.value)
        if not any(original.covers(replay.extent) for original in originals):
            found.append((entry, replay))
    return found


def extents_of(replica: Replica, subject: str) -> list[Extent]:
    """Return the extents of the subject's erasures that this partition knows."""
    requests = requests_of(replica.document(DocumentKey(ERASURES, subject)))
    return [extent for _, request in requests for extent in request.extents()]


def pending_repeats(replica: Replica, subject: str) -> dict[str, Extent]:
    """Return the scheduled repeats that no erasure has followed yet."""
    record = replica.document(DocumentKey(ERASURES, subject))
    requests = [request for _, request in requests_of(record)]
    latest = max((request.time for request in requests), default=0.0)
    scheduled = (item for request in requests for item in request.repeats.items())
    return {key: repeat for key, repeat in scheduled if repeat.time > latest}


class ErasureState(NamedTuple):
    """What one partition knows of a subject's erasures. Times are Unix times, and 0 if there was none."""

    requested_at: float = 0.0
    done_at: float = 0.0
    """When this replica last carried one out."""
    waiting_for: frozenset[str] = frozenset()
    """The IDs of the replicas that have not. They will remove what they have written for the subject so far."""
    user_only: bool = False
    """The latest requests spare a persona with the subject's name."""
    has_returned: bool = False


def erasure_state(replica: Replica, subject: str, others: Sequence[KnownReplica] = ()) -> ErasureState:
    if ERASURES not in replica.clocks:
        return ErasureState()
    record = replica.document(DocumentKey(ERASURES, subject))
    requests = [request for _, request in requests_of(record)]
    requested_at = max((request.time for request in requests), default=0.0)
    user_only = bool(requests) and all(request.user_only for request in requests)
    done_stamp = max((entry.stamp for entry in record.field(("done", replica.store.lineage)).walk()), default=0)
    unacknowledged = [known for known in others if not _has_acknowledged(record, known.progress, 1)]
    waiting_for = frozenset(known.progress.replica for known in unacknowledged)
    has_returned = any(float(entry.value) >= requested_at for entry in record.field((RETURNED,)).walk())
    return ErasureState(requested_at, physical_ms(done_stamp) / 1000, waiting_for, user_only, has_returned)


def record_return(replica: Replica, subject: str, erased_at: float = inf) -> None:
    """Note that the subject is back, unless it has been erased again since `erased_at`."""
    state = erasure_state(replica, subject)
    if 0 < state.requested_at <= erased_at and not state.has_returned:
        replica.write(DocumentKey(ERASURES, subject), Write(lambda editor: editor.set((RETURNED,), state.requested_at)))


def request_erasure(
    replica: Replica,
    subject: str,
    others: list[KnownReplica],
    idempotency_key: str = "",
    time: float | None = None,
    *,
    user_only: bool = False,
    repeats: dict[str, Extent] | None = None,
) -> None:
    """Erase the subject. All partitions get one `time`, by which a move or a restore recognizes the erasure."""
    store = replica.store
    discard_if_damaged(replica, subject)
    if time is None:
        time = store.environment.wall_time()
    else:
        time = max(time, erasure_state(replica, subject).requested_at)
    lineages = [store.lineage, *(known.progress.lineage for known in others)]
    scheduled = pending_repeats(replica, subject) | (repeats or {})
    later = {key: repeat for key, repeat in scheduled.items() if repeat.time > time}
    is_overdue = idempotency_key in scheduled and store.environment.wall_time() > time + OVERDUE_S
    request = ErasureRequest(time, lineages, user_only, repeats=later, is_overdue=is_overdue)
    _store_request(replica, subject, request, idempotency_key)


def repeat_erasure(replica: Replica, subject: str, time: float) -> None:
    """Replay another cell's erasure of a user. The time 0 stands for none.

    When the request itself arrives, it spares what has been written since, and adds a persona with that name.
    """
    if time:
        replay_erasure(replica, subject, Extent(time, user_only=True))


def replay_erasure(replica: Replica, subject: str, extent: Extent) -> None:
    """Erase as of an earlier time, unless this partition already has."""
    discard_if_damaged(replica, subject)
    if any(known.covers(extent) for known in extents_of(replica, subject)):
        return
    path = REPLAY, "user" if extent.user_only else "whole"
    replay = ErasureRequest(extent.time, [], extent.user_only)
    _write_record(replica, subject, Write(lambda editor: editor.set(path, replay), stamp=extent.stamp))


def discard_if_damaged(replica: Replica, subject: str) -> None:
    """Drop the unreadable parts of a record that this batch is about to renew."""
    key = DocumentKey(ERASURES, subject)
    try:
        replica.document(key)
    except damage.DAMAGE:
        if replica.partition:
            archive.drop_damaged(replica.query, replica.execute, subject)
        damage.delete(replica, key, damage.read_rows(replica, key)[1])


def _store_request(replica: Replica, subject: str, request: ErasureRequest, idempotency_key: str) -> None:
    if request.user_only:
        wider = [extent.time for extent in extents_of(replica, subject) if not extent.user_only]
        request = replace(request, whole_at=max(wider, default=0.0))
    write = Write(lambda editor: editor.set((REQUEST,), request), request=idempotency_key)
    _write_record(replica, subject, write)


def _write_record(replica: Replica, subject: str, write: Write) -> None:
    replica.check_merged()  # its cutoff must cover every stored entry
    replica.begin()
    before = replica.clock(ERASURES).seen
    replica.write(DocumentKey(ERASURES, subject), write)
    replica.on_erasure(subject, before)


def unconfirmed(replica: Replica, subject: str, others: list[KnownReplica]) -> list[KnownReplica] | None:
    """The replicas that have yet to erase, or to receive the others' removals. None if no erasure was requested."""
    record = replica.document(DocumentKey(ERASURES, subject))
    if not record.exists:
        return None
    lineages = [replica.store.lineage, *(known.progress.lineage for known in others)]

    def has_confirmed(progress: Progress) -> bool:
        copies = lineages.count(progress.lineage)
        return _has_acknowledged(record, progress, copies) and has_received(replica, subject, progress.erasures)

    return [known for known in others if not has_confirmed(known.progress)]


def has_received(replica: Replica, subject: str, erasures: Vector) -> bool:
    """Whether a replica's confirmed erasures include the subject's whole record."""
    entries = replica.document(DocumentKey(ERASURES, subject)).entries
    return all(sequence <= erasures.get(replica.qualify(origin), 0) for origin, sequence, _ in entries)


def _has_acknowledged(record: Document, progress: Progress, copies: int) -> bool:
    """Copies of one store share a lineage. If the requester knew several, it takes as many acknowledgements."""

    def count(field: Field, request: Entry) -> int:
        return sum(list(request.id) in msgspec.json.decode(entry.value) for entry in field.walk())

    for entry, request in requests_of(record):
        if not is_replay(entry) and request.concerns(progress.lineage, progress.created):
            expected = min(copies, request.lineages.count(progress.lineage))
            if not count(record.field(("done", progress.lineage)), entry):
                return False
            if expected > 1 and count(record.field(("copies", progress.lineage)), entry) < expected:
                return False
    return True
