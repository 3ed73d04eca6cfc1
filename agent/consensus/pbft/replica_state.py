"""A PBFT replica's mutable state: view, watermarks, executed and pending requests, and unwritten data."""

from collections import deque
from math import inf

from msgspec import Struct

from agent.consensus.pbft.config import PbftConfig
from agent.consensus.pbft.context import PbftContext
from agent.consensus.pbft.messages import Batch, Checkpoint, FetchBatch, Proposal, Request
from agent.consensus.pbft.slots import Checkpoints, History, Slots
from agent.consensus.pbft.state import Ends, State, link, never
from agent.consensus.pbft.wire import request_digest
from agent.consensus.replica.log import EPOCH, Entry


class PendingRequest(Struct, gc=False):
    """A pending request. `since` is when it arrived or the current view began. `shown` is when its origin last broadcast it."""

    request: Request
    size: int
    since: float
    shown: float = -inf
    proposed: int = -1
    """The view in which this primary proposed it."""
    tickets: tuple[int, ...] = ()

    def show_at(self, relay_s: float) -> float:
        """Return the next broadcast time: after `relay_s`, then with exponential backoff."""
        return self.since + relay_s if self.shown < self.since else self.shown + (self.shown - self.since) + relay_s


def size_of(request: Request) -> int:
    return 128 + sum(map(len, request.items)) + 8 * len(request.items)


class Pending:
    """Requests awaiting execution: local ones with their tickets, and remote ones used to monitor the primary (4.1, 4.4).

    Pending requests from members, at most `pending_max` per origin.
    """

    def __init__(self, config: PbftConfig) -> None:
        self._config = config
        self._waiting: dict[tuple[int, int], PendingRequest] = {}
        self._counts: dict[int, int] = {}
        self._queue: deque[tuple[int, int]] = deque()
        """Requests not yet proposed, in arrival order."""

    def get(self, origin: int, number: int) -> PendingRequest | None:
        return self._waiting.get((origin, number))

    def knows(self, request: Request) -> bool:
        """Whether this exact request was already authenticated."""
        found = self._waiting.get((request.origin, request.number))
        return found is not None and (found.request == request or request_digest(found.request) == request_digest(request))

    def count(self, origin: int) -> int:
        return self._counts.get(origin, 0)

    def room(self, origin: int) -> bool:
        return self._counts.get(origin, 0) < self._config.pending_max

    def add(self, request: Request, now: float, tickets: tuple[int, ...] = ()) -> PendingRequest | None:
        """Add a request. Return None if it is a duplicate or its origin is at the limit."""
        key = (request.origin, request.number)
        if key in self._waiting or not self.room(request.origin):
            return None
        waiting = self._waiting[key] = PendingRequest(request, size_of(request), now, tickets=tickets)
        self._counts[request.origin] = self._counts.get(request.origin, 0) + 1
        self._queue.append(key)
        return waiting

    def done(self, origin: int, number: int) -> PendingRequest | None:
        waiting = self._waiting.pop((origin, number), None)
        if waiting is not None:
            self._counts[origin] -= 1
        return waiting

    def take(self, view: int) -> Batch | None:
        """Build the primary's next batch."""
        chosen: list[Request] = []
        size = 0
        while self._queue and len(chosen) < self._config.max_batch_requests:
            waiting = self._waiting.get(self._queue[0])
            if waiting is not None and waiting.proposed != view:
                if chosen and size + waiting.size > self._config.max_batch_bytes:
                    break
                size += waiting.size
                waiting.proposed = view
                chosen.append(waiting.request)
            self._queue.popleft()
        return Batch(view, tuple(chosen)) if chosen else None

    def new_view(self, now: float) -> None:
        """Requeue all pending requests and restart their timers for the new primary."""
        self._queue = deque(self._waiting)
        for waiting in self._waiting.values():
            waiting.since = now
            waiting.proposed = -1
            waiting.shown = -inf

    def note_proposed(self, batch: Batch, view: int) -> None:
        for request in batch.requests:
            waiting = self._waiting.get((request.origin, request.number))
            if waiting is not None:
                waiting.proposed = view

    def mine(self, me: int) -> list[PendingRequest]:
        return [waiting for (origin, _), waiting in self._waiting.items() if origin == me]

    def all(self) -> list[PendingRequest]:
        return list(self._waiting.values())

    def oldest(self) -> float:
        """Return when the oldest request started waiting, or infinity."""
        # Insertion order is time order, and a new view resets all times to the same value.
        for waiting in self._waiting.values():
            return waiting.since
        return inf

    def __len__(self) -> int:
        return len(self._waiting)


class Diverged(RuntimeError):
    """A quorum's state differs from ours, so more than f members are faulty or this one is. The replica must stop."""


class ReplicaState:
    """State shared by the protocol phases.

    Every sequence number up to `accepted` is accepted in this view or executed. `offers` holds the new view's own proposals (O) by number.
    `next_seq` is the primary's next sequence number.
    """

    def __init__(self, context: PbftContext, stable: State, ends: Ends = never) -> None:
        config = context.config
        self.context = context
        self.ends = ends
        self.end: tuple[bytes, Entry] | None = None
        """The hash chain before the epoch's last entry, and that entry, once it is executed."""
        self.config = config
        self.view = 0
        self.active = True
        self.stable = stable
        self.proof: tuple[Checkpoint, ...] = ()
        self.executed = stable
        self.blank = False
        """Whether the local state is unknown. Nothing is accepted until a snapshot arrives."""
        self.last_checkpoint = stable.index
        """Log index at the last multiple of K, which is the same on all replicas."""
        self.accepted = stable.seq
        self.next_seq = stable.seq + 1
        self.offers: dict[int, Proposal] = {}
        self.slots = Slots(config.window, stable.seq)
        self.checkpoints = Checkpoints(config.window // config.checkpoint_interval + 2)
        self.pending = Pending(config)
        self.history = History(stable.index + 1)
        self.marks: tuple[State, ...] = ()
        self.snapshot_size = 0
        """Bytes of this replica's latest snapshot."""
        self.incoming: State | None = None
        """The state of a snapshot that is being received."""
        self.reserved = 0
        """Local request numbers up to this one may have been used."""
        self.writes: list[Entry] = []
        self.wants: dict[int, tuple[bytes, float]] = {}
        """Missing batches: sequence number -> (digest, retry time)."""

    @property
    def is_primary(self) -> bool:
        return self.active and self.context.voting and self.context.primary(self.view) == self.context.me

    def write(self, entries: tuple[Entry, ...]) -> None:
        """Queue entries for this step's write, replacing any from their first index on."""
        if entries:
            writes = self.writes
            while writes and writes[-1].index >= entries[0].index:
                writes.pop()
            writes.extend(entries)
            self.context.dirty = True

    def state_at(self, seq: int) -> State | None:
        """The state after this batch, if it is executed and remembered."""
        if seq == self.executed.seq:
            return self.executed
        for state in (self.stable, *self.marks):
            if state.seq == seq <= self.executed.seq:
                return state
        slot = self.slots.find(seq)
        return slot.after if slot is not None and seq < self.executed.seq else None

    def base_of(self, seq: int) -> State | None:
        """The state that this batch is rendered after, if it is known."""
        if self.blank:
            return None
        if seq == self.executed.seq + 1:
            return self.executed
        slot = self.slots.find(seq - 1)
        return slot.after if slot is not None and seq - 1 > self.executed.seq else None

    def note_end(self, before: bytes, entries: tuple[Entry, ...]) -> bool:
        """Record and return whether the last of these executed entries ends the epoch. `before` is the hash chain preceding them."""
        if not entries or entries[-1].kind != EPOCH or not self.ends(entries[-1].data):
            return False
        for entry in entries[:-1]:
            before = link(before, entry)
        self.end = (before, entries[-1])
        return True

    def unplace_below(self, seq: int) -> None:
        """Clear the log positions of slots up to `seq` that state transfer skipped."""
        for slot in self.slots.in_order():
            if slot.seq <= seq and not (slot.decided and slot.after is not None):
                slot.unplace()

    def best_proof(self) -> int:
        """Return the sequence number of the highest proven stable checkpoint, or 0."""
        return self.proof[0].seq if self.proof else 0

    def prepared_index(self) -> int | None:
        """Return the highest index covered by contiguous certificates.

        Return None during a view change or if a certificate follows a gap, since its batch may have committed at an unknown index.
        """
        if not self.active or self.blank:
            return None
        index, seq = self.executed.index, self.executed.seq
        for slot in self.slots.in_order():
            if slot.seq <= self.executed.seq or slot.cert is None:
                continue
            if slot.proposal is not None and slot.proposal.digest != slot.cert.digest:
                # The new view replaced this batch, so it never committed.
                continue
            if slot.seq != seq + 1 or slot.after is None or slot.digest != slot.cert.digest:
                return None
            index, seq = slot.after.index, slot.seq
        return index

    # -- missing batches

    def want(self, seq: int, digest: bytes) -> None:
        known = self.wants.get(seq)
        if known is None or known[0] != digest:
            self.wants[seq] = (digest, self.context.now + self.config.fetch_s)
            self.context.send_all(FetchBatch(seq, digest))

    def retry_fetches(self) -> None:
        for seq, (digest, when) in list(self.wants.items()):
            if not self.slots.has(seq) or self.slots.at(seq).content(digest) is not None:
                del self.wants[seq]
            elif when <= self.context.now:
                self.wants[seq] = (digest, self.context.now + self.config.fetch_s)
                self.context.send_all(FetchBatch(seq, digest))

    def wants_due(self) -> float:
        return min((when for _, when in self.wants.values()), default=inf)

    def content(self, seq: int, digest: bytes) -> Batch | None:
        slot = self.slots.find(seq)
        return None if slot is None else slot.content(digest)
