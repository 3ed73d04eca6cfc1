"""State transfer (4.6): brings a lagging replica to a stable checkpoint with verified entries or a snapshot.

Entries come from one member at a time, so bad ones can be attributed before trying the next. A snapshot needs f + 1 members to
confirm its digest. No single sender is trusted.
"""

from collections.abc import Callable
from math import inf

from msgspec.structs import replace

from agent.consensus.pbft.certificates import attestations_error, proof_error
from agent.consensus.pbft.messages import Checkpoint, EntriesAre, FetchChunk, FetchEntries, Offer, Part, SnapshotAttestation, StableProof
from agent.consensus.pbft.replica_state import ReplicaState
from agent.consensus.pbft.state import State, link, table_of
from agent.consensus.pbft.wire import table_digest
from agent.consensus.replica.io import SnapshotStored, StoreChunk
from agent.consensus.replica.log import Entry, Members, SnapshotMeta

Proved = Callable[[State, tuple[Checkpoint, ...]], None]
Adopted = Callable[[State, tuple[Checkpoint, ...], tuple[Entry, ...]], None]


class StateReceiver:
    """Fetches state up to `target`, a stable checkpoint ahead of this replica.

    It calls `adopted(state, proof, entries)` with fetched state; the proof is empty for a snapshot that only has f + 1 vouches. It calls
    `proved(state, proof)` when a locally executed state becomes stable.
    """

    def __init__(self, replica_state: ReplicaState, members: Members, adopted: Adopted, proved: Proved) -> None:
        self._replica_state = replica_state
        self._context = replica_state.context
        self._members = members
        self._adopted = adopted
        self._proved = proved
        self.target: tuple[Checkpoint, ...] = ()
        self._peer = 0
        self._tried: list[int] = []
        self._due = inf
        self._entries: list[Entry] = []
        self._size = 0
        self._chain = b""
        self._base = 0
        """The executed index when the fetch began. Normal execution may advance past it meanwhile."""
        self._snapshot: tuple[State, SnapshotMeta] | None = None
        self._offset = 0

    @property
    def busy(self) -> bool:
        return bool(self.target) or self._snapshot is not None

    def behind(self, proof: tuple[Checkpoint, ...]) -> None:
        """Catch up to a verified checkpoint. If it is close, first give normal operation time to reach it."""
        replica_state = self._replica_state
        seq = proof[0].seq
        if seq <= replica_state.best_proof():
            return
        if seq <= replica_state.executed.seq:
            state = replica_state.state_at(seq)
            if state is not None:
                self._proved(state, proof)
            return
        if replica_state.executed.ended and proof[0].chain == replica_state.executed.chain:
            # Batches after the epoch's last entry produce no entries, so the state is already current.
            self._adopted(replace(replica_state.executed, seq=seq), proof, ())
            return
        if not self.target:
            near = seq <= replica_state.slots.low + replica_state.config.window and not replica_state.blank
            self._due = self._context.now + (replica_state.config.fetch_s / 2 if near else 0.0)
        self.target = replica_state.proof = proof
        self._context.dirty = True

    def on_proof(self, sender: int, message: StableProof) -> None:
        proof = message.proof
        if proof and proof[0].seq > self._replica_state.best_proof():
            if proof_error(self._context, proof):
                self._context.blame(sender, "checkpoint", message)
            else:
                self.behind(proof)

    # -- fetching

    def begin(self) -> None:
        """Start fetching immediately."""
        self._due = self._context.now

    def tick(self) -> None:
        replica_state = self._replica_state
        if self.target and self.target[0].seq <= replica_state.executed.seq:
            # Normal operation reached the target.
            proof = self.target
            self._clear()
            state = replica_state.state_at(proof[0].seq)
            if state is not None:
                self._proved(state, proof)
        if self._context.now < self._due:
            return
        if not self.target and not self._replica_state.blank and self._snapshot is None:
            self._due = inf
            return
        self._next_peer()
        self._request_entries()

    def _next_peer(self) -> None:
        """Try the checkpoint's signers in turn. Every correct one has the state."""
        holders = [candidate.sender for candidate in self.target if candidate.sender != self._context.me] or [
            candidate for candidate in self._context.voters if candidate != self._context.me
        ]
        untried = [candidate for candidate in holders if candidate not in self._tried]
        if not untried:
            self._tried, untried = [], holders
        if untried:
            self._peer = untried[0]
            self._tried.append(self._peer)
        self._restart()
        self._snapshot = None

    def _restart(self) -> None:
        self._entries, self._size = [], 0
        self._chain, self._base = self._replica_state.executed.chain, self._replica_state.executed.index

    def _request_entries(self) -> None:
        self._due = self._context.now + self._replica_state.config.fetch_s
        if self._peer:
            first = 0 if self._replica_state.blank else self._replica_state.executed.index + len(self._entries) + 1
            self._context.send(self._peer, FetchEntries(first, self.target[0].seq if self.target else 0))

    def _reject_peer(self, sender: int) -> None:
        self._context.blame(sender, "state")
        self._due = self._context.now
        self.tick()

    def _clear(self) -> None:
        self.target, self._entries, self._size, self._due, self._tried = (), [], 0, inf, []
        self._snapshot = None

    # -- entries

    def on_entries(self, sender: int, message: EntriesAre) -> None:
        replica_state = self._replica_state
        if (
            sender != self._peer
            or not self.target
            or message.seq != self.target[0].seq
            or self._replica_state.blank
            or self._snapshot is not None
        ):
            return
        if self._base != replica_state.executed.index:
            self._restart()
            self._request_entries()
            return
        expected = self._base + len(self._entries) + 1
        if message.entries and message.entries[0].index < expected:
            return
        for entry in message.entries:
            self._size += len(entry.data) + 64
            if entry.index != expected or entry.index > self.target[0].index or self._size > replica_state.config.catch_up_bytes:
                self._reject_peer(sender)
                return
            self._chain = link(self._chain, entry)
            self._entries.append(entry)
            expected += 1
        if expected <= self.target[0].index:
            if message.entries:
                self._request_entries()
            return
        self._finish(sender, message)

    def _finish(self, sender: int, message: EntriesAre) -> None:
        proven = self.target[0]
        rows = message.table or ()
        if self._chain != proven.chain or table_digest(rows) != proven.table:
            self._reject_peer(sender)
            return
        entries, proof = tuple(self._entries), self.target
        state = State(proven.seq, proven.index, proven.term, proven.chain, table_of(rows))
        self._clear()
        self._adopted(state, proof, entries)

    # -- snapshots

    def on_offer(self, sender: int, message: Offer) -> None:
        replica_state = self._replica_state
        if sender != self._peer or self._snapshot is not None or not (self.target or self._replica_state.blank) or not message.vouches:
            return
        vouch = message.vouches[0]
        if vouch.index <= replica_state.executed.index and not self._replica_state.blank:
            return
        if attestations_error(self._context, message.vouches) or table_digest(message.table) != vouch.table:
            self._reject_peer(sender)
            return
        state = State(vouch.seq, vouch.index, vouch.term, vouch.chain, table_of(message.table))
        meta = SnapshotMeta(vouch.index, vouch.term, self._members, replica_state.config.epoch, vouch.size, vouch.digest)
        self._snapshot, self._offset = (state, meta), 0
        # Persist this before the snapshot, so that recovery always finds the snapshot's state.
        replica_state.incoming = state
        self._context.dirty = True
        self._fetch()

    def _fetch(self) -> None:
        assert self._snapshot is not None
        self._due = self._context.now + self._replica_state.config.fetch_s
        self._context.send(self._peer, FetchChunk(self._snapshot[1].index, self._offset))

    def on_part(self, sender: int, message: Part) -> None:
        if self._snapshot is None or sender != self._peer:
            return
        meta = self._snapshot[1]
        if message.index != meta.index or message.offset != self._offset or self._offset >= max(1, meta.size):
            return
        if self._offset + len(message.data) > meta.size or (not message.data and meta.size):
            self._reject_peer(sender)
            return
        self._offset += len(message.data)
        last = self._offset == meta.size
        self._context.out.append(StoreChunk(meta, message.offset, message.data, last))
        if last:
            self._due = self._context.now + 20 * self._replica_state.config.fetch_s
            self._offset = max(1, meta.size)
        else:
            self._fetch()

    def on_stored(self, event: SnapshotStored) -> None:
        if self._snapshot is None or event.meta != self._snapshot[1]:
            return
        state = self._snapshot[0]
        if not event.ok:
            self._reject_peer(self._peer)
            return
        self._snapshot = None
        replica_state = self._replica_state
        replica_state.blank = False
        replica_state.history.restart(state.index + 1)
        replica_state.marks = (*replica_state.marks, state)[-2:]
        replica_state.incoming = None
        if self.target and self.target[0].seq <= state.seq:
            proof = self.target if self.target[0].seq == state.seq else ()
            self._clear()
        else:
            proof = ()
            self._due = self._context.now
        self._adopted(state, proof, ())

    def next_wake(self) -> float:
        return self._due


class StateSender:
    """Serves retained entries, or else the newest snapshot that f + 1 members vouch for."""

    def __init__(self, replica_state: ReplicaState) -> None:
        self._replica_state = replica_state
        self._context = replica_state.context
        self._attestations: dict[int, dict[int, SnapshotAttestation]] = {}
        """Each voter's last two vouches, by index."""
        self.own: dict[int, SnapshotMeta] = {}
        """Local snapshots by index."""
        self._served: dict[int, tuple[float, int]] = {}

    def _try_charge(self, sender: int) -> bool:
        """Count a request, and return whether to serve it. Each member gets 32 responses per `status_s`, to resist flooding."""
        since, count = self._served.get(sender, (-inf, 0))
        if self._context.now - since >= self._replica_state.config.status_s:
            since, count = self._context.now, 0
        self._served[sender] = (since, count + 1)
        return count < 32

    def on_fetch_entries(self, sender: int, message: FetchEntries) -> None:
        replica_state = self._replica_state
        if not self._try_charge(sender):
            return
        state = replica_state.state_at(message.seq) if message.seq else None
        if message.seq and state is None:
            if replica_state.proof and replica_state.stable.seq > message.seq:
                self._context.send(sender, StableProof(replica_state.proof))
            return
        if state is None or message.index < replica_state.history.first:
            self._offer(sender)
            return
        entries = replica_state.history.between(message.index, state.index, replica_state.config.fetch_bytes)
        complete = (entries[-1].index if entries else message.index - 1) >= state.index
        self._context.send(sender, EntriesAre(message.seq, entries, state.rows() if complete else None))

    # -- snapshots

    def on_attestation(self, sender: int, message: SnapshotAttestation) -> None:
        by_index = self._attestations.setdefault(message.sender, {}) if message.sender in self._context.voters else None
        if by_index is None or message.index in by_index:
            return
        if not self._context.proves(message.sender, message):
            self._context.blame(sender, "signature", message)
            return
        by_index[message.index] = message
        if len(by_index) > 2:
            del by_index[min(by_index)]

    def on_snapshot_taken(self, meta: SnapshotMeta) -> None:
        """Record a durable local snapshot and broadcast a vouch for it."""
        replica_state = self._replica_state
        self.own[meta.index] = meta
        replica_state.snapshot_size = meta.size
        for index in sorted(self.own)[:-2]:
            del self.own[index]
        state = next((candidate for candidate in (*replica_state.marks, replica_state.stable) if candidate.index == meta.index), None)
        if state is not None and self._context.voting:
            vouch = self._context.signed(SnapshotAttestation(*state.body(), meta.digest, meta.size, self._context.me))
            self.on_attestation(self._context.me, vouch)
            self._context.send_all(vouch)

    def proven(self, index: int) -> tuple[SnapshotAttestation, ...]:
        """Return the vouches that match ours for the snapshot at `index`, if there are at least f + 1."""
        own = self._attestations.get(self._context.me, {}).get(index)
        if own is None:
            return ()
        same = [
            candidate
            for sender in sorted(self._attestations)
            if (candidate := self._attestations[sender].get(index)) is not None and candidate.body() == own.body()
        ]
        return tuple(same) if len(same) > self._context.f else ()

    def resend(self, to: int) -> None:
        for vouch in self._attestations.get(self._context.me, {}).values():
            self._context.send(to, vouch)

    def _offer(self, to: int) -> None:
        replica_state = self._replica_state
        for index in sorted(self.own, reverse=True):
            vouches = self.proven(index)
            state = next((candidate for candidate in (*replica_state.marks, replica_state.stable) if candidate.index == index), None)
            if vouches and state is not None:
                self._context.send(to, Offer(vouches, state.rows()))
                return

    def meta_for(self, sender: int, index: int) -> SnapshotMeta | None:
        return self.own.get(index) if self._try_charge(sender) else None
