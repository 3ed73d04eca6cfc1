"""PBFT as a `Replica`: Castro and Liskov, "Practical Byzantine Fault Tolerance", OSDI 1999, with signatures; sections are that paper's.

This module dispatches inputs, runs request timers and holds messages until their state is durable. The rules are in `normal` (4.2),
`certificates` and `views` (4.4), `transfer` (4.6) and `reads` (4.1).
"""

from collections.abc import Callable
from math import inf

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from agent.consensus.pbft import messages as m
from agent.consensus.pbft.certificates import proof_error
from agent.consensus.pbft.config import PbftConfig
from agent.consensus.pbft.context import PbftContext, Sign, Suspicions, Verify
from agent.consensus.pbft.durable import decode_extra, encode_extra, restore
from agent.consensus.pbft.messages import Checkpoint
from agent.consensus.pbft.normal_case import Acceptable, NormalCase, accept_all
from agent.consensus.pbft.reads import Reads
from agent.consensus.pbft.replica_state import Diverged, ReplicaState
from agent.consensus.pbft.requests import Requests
from agent.consensus.pbft.state import Ends, Placed, State, genesis, link, never
from agent.consensus.pbft.transfer import StateReceiver, StateSender
from agent.consensus.pbft.views import Views
from agent.consensus.pbft.wire import WireError, check_proof
from agent.consensus.replica import io
from agent.consensus.replica.io import Deliver, Effect, Persist, ReadChunk, Refused
from agent.consensus.replica.log import EPOCH, Entry, HardState, Members, Recovered


class EndProof(Struct, frozen=True, array_like=True):
    """Proof that a Byzantine epoch is over: a quorum's checkpoint right after its last entry, and that entry, bound to it by the hash
    chain.
    """

    checkpoints: tuple[Checkpoint, ...]
    before: bytes
    entry: Entry


_decoder = msgspec.msgpack.Decoder(EndProof)


def encode_end(proof: EndProof) -> bytes:
    return msgspec.msgpack.encode(proof)


def checked_end(context: PbftContext, data: bytes) -> EndProof | None:
    """Decode and verify an end proof, or return None if it is invalid."""
    try:
        proof = _decoder.decode(data)
        check_proof(proof.checkpoints)
    except msgspec.MsgspecError, WireError:
        return None
    if not proof.checkpoints or proof_error(context, proof.checkpoints):
        return None
    checkpoint, entry = proof.checkpoints[0], proof.entry
    if entry.kind != EPOCH or entry.index != checkpoint.index or link(proof.before, entry) != checkpoint.chain:
        return None
    return proof


class Pbft:
    """A replica in a group of n >= 3f + 1 voters. Raises ValueError if the recovered log is inconsistent.

    - `sign`, `verify(member, data, signature)`: create and check signatures.
    - `acceptable(origin, kind, data)`: the replica rejects proposals with entries that fail it.
    - `blank`: the epoch's initial state is missing and must be fetched.
    - `ends`: whether a command of kind EPOCH ends the epoch.
    """

    def __init__(
        self,
        me: int,
        config: PbftConfig,
        members: Members,
        recovered: Recovered,
        sign: Sign,
        verify: Verify,
        *,
        acceptable: Acceptable = accept_all,
        nonce: int = 0,
        blank: bool = False,
        ends: Ends = never,
    ) -> None:
        if not members.voters or members.outgoing:
            raise ValueError("a Byzantine group has its voters from the start of its epoch, and changes them with the next")
        self.members = members
        self.context = PbftContext(me, members.voters, members.learners, config, sign, verify)
        term = max(recovered.snapshot.term, config.first_term)
        beginning = genesis(config.context, recovered.snapshot.index, term)
        self.replica_state = replica_state = ReplicaState(self.context, beginning, ends)
        self._begun = bool(recovered.hard.extra)
        if self._begun:
            restore(replica_state, decode_extra(recovered.hard.extra), recovered)
        else:
            replica_state.marks = (replica_state.stable,)
        replica_state.blank = replica_state.blank or blank
        self.state_receiver = StateReceiver(replica_state, members, self._adopt, self._on_stable)
        self.state_sender = StateSender(replica_state)
        self.views = Views(replica_state, members, self.state_receiver.behind, self._on_stable, self._on_entered)
        self.normal = NormalCase(replica_state, self.views.give_up, self._on_executed, acceptable)
        self.normal.try_stable = self._try_stable
        self.requests = Requests(replica_state, self.normal, self.views)
        self.reads = Reads(replica_state, nonce)
        self._status_at = -inf
        self._writable = True
        self._compacted = recovered.snapshot.index
        self._snapshot = recovered.snapshot
        self._starting = True
        self._handlers = self._table()

    def _table(self) -> dict[type, Callable[..., None]]:
        normal, views, state_receiver, state_sender = self.normal, self.views, self.state_receiver, self.state_sender
        return {
            m.Request: self.requests.on_request,
            m.PrePrepare: normal.on_pre_prepare,
            m.Prepare: normal.on_prepare,
            m.Commit: normal.on_commit,
            m.Decision: normal.on_decision,
            m.Checkpoint: self._on_checkpoint,
            m.ViewChange: views.on_view_change,
            m.NewView: views.on_new_view,
            m.Status: self._on_status,
            m.StableProof: state_receiver.on_proof,
            m.FetchBatch: normal.on_fetch_batch,
            m.BatchIs: normal.on_batch,
            m.FetchEntries: state_sender.on_fetch_entries,
            m.EntriesAre: state_receiver.on_entries,
            m.SnapshotAttestation: state_sender.on_attestation,
            m.Offer: state_receiver.on_offer,
            m.FetchChunk: self._on_fetch_chunk,
            m.Part: state_receiver.on_part,
            m.ReadRequest: self.reads.on_request,
            m.ReadAnswer: self.reads.on_answer,
        }

    # -- Replica interface

    @property
    def leader(self) -> int:
        return self.context.primary(self.replica_state.view) if self.replica_state.active else 0

    @property
    def commit(self) -> int:
        return self.replica_state.executed.index

    @property
    def has_capacity(self) -> bool:
        """Whether another local request would be accepted immediately. If not, the host batches commands into larger requests."""
        return self.replica_state.pending.count(self.context.me) < self.replica_state.config.pending_max // 2

    @property
    def suspicions(self) -> Suspicions:
        return self.context.suspicions

    @property
    def proven_index(self) -> int:
        """The last index covered by a quorum-signed checkpoint."""
        return self.replica_state.stable.index if self.replica_state.proof and not self.state_receiver.target else 0

    def end_proof(self) -> bytes:
        """Return the proof that the epoch ended. Call it once `proven_index` reaches the last entry."""
        assert self.replica_state.end is not None
        before, entry = self.replica_state.end
        return encode_end(EndProof(self.replica_state.proof, before, entry))

    def check_end(self, proof: bytes) -> Entry | None:
        """If the proof is valid, adopt its checkpoint and return the epoch's last entry."""
        end = checked_end(self.context, proof)
        if end is None or not self.replica_state.ends(end.entry.data):
            return None
        self.state_receiver.on_proof(0, m.StableProof(end.checkpoints))
        return end.entry

    def step(self, now: float, event: io.Input) -> tuple[Effect, ...]:
        context = self.context
        context.now = now
        if self._starting:
            self._starting = False
            self._start()
        if isinstance(event, io.Receive):
            self._receive(event.sender, event.message)
        elif isinstance(event, io.Stored):
            self._on_stored(event.number)
        elif isinstance(event, io.Propose):
            self._propose(event)
        elif isinstance(event, io.Read):
            self.reads.request(event.ticket)  # `lease` is ignored, since Byzantine groups have no leases
        else:
            self._other(event)
        self._run_timers()
        if self.requests.ready:
            self.normal.propose()
        self.reads.settle()
        self.reads.flush()
        self._persist()
        out = tuple(context.out)
        context.out.clear()
        return out

    def next_wake(self) -> float:
        if self._starting:
            return -inf
        times = (
            self.requests.next_wake(),
            self.views.deadline,
            self.state_receiver.next_wake(),
            self.reads.next_wake(),
            self.replica_state.wants_due(),
        )
        return min(self._status_at, *times)

    # -- inputs

    def _start(self) -> None:
        """On the first step, redeliver the committed entries.

        A restarted primary starts a view change, because it may have made proposals that it did not persist.
        """
        replica_state, context = self.replica_state, self.context
        entries = replica_state.history.between(replica_state.history.first, replica_state.executed.index, 1 << 62)
        while entries:
            context.out.append(Deliver(entries))
            entries = replica_state.history.between(entries[-1].index + 1, replica_state.executed.index, 1 << 62)
        self._status_at = context.now
        self.requests.begin()
        if not self._begun:
            context.dirty = True
        elif context.voting and context.primary(replica_state.view) == context.me:
            # This includes a view persisted as inactive, which may have started since.
            self.views.start(replica_state.view + 1, "the primary has restarted")
        elif context.voting and not replica_state.active:
            self.views.send_view_change()
        if context.voting:
            self._resend_checkpoints()
        if replica_state.blank or self.state_receiver.target:
            self.state_receiver.begin()
        elif replica_state.proof and replica_state.proof[0].seq > replica_state.executed.seq:
            proof, replica_state.proof = replica_state.proof, ()
            self.state_receiver.behind(proof)
        if self._snapshot.digest:
            self.state_sender.on_snapshot_taken(self._snapshot)

    def _receive(self, sender: int, message: object) -> None:
        handler = self._handlers.get(type(message))
        if handler is None or sender == self.context.me or sender not in self.context.everyone:
            self.context.blame(sender if sender in self.context.everyone else 0, "malformed")
            return
        handler(sender, message)

    def _other(self, event: io.Input) -> None:
        context = self.context
        if isinstance(event, io.SnapshotTaken):
            self._snapshot = event.meta
            self.state_sender.on_snapshot_taken(event.meta)
            self._compact()
        elif isinstance(event, io.SnapshotStored):
            if event.ok:
                self._snapshot = event.meta
            self.state_receiver.on_stored(event)
            if event.ok:
                self.state_sender.on_snapshot_taken(event.meta)
        elif isinstance(event, io.Chunk):
            if event.data is not None:
                context.send(event.to, m.Part(event.meta.index, event.offset, event.data))
        elif isinstance(event, io.Storage):
            self._writable = event.writable
        elif isinstance(event, io.Change):
            context.out.append(Refused(event.ticket, "invalid", self.leader))
        elif isinstance(event, io.Transfer):
            if self.replica_state.is_primary and event.to in (0, context.primary(self.replica_state.view + 1)):
                self.views.give_up("handed over")
                context.out.append(io.Proposed(event.ticket, 0, self.replica_state.view))
            else:
                context.out.append(Refused(event.ticket, "not_leader" if not self.replica_state.is_primary else "invalid", self.leader))

    def _propose(self, event: io.Propose) -> None:
        if not self._writable or self.context.me not in self.context.everyone:
            reason = "read_only" if not self._writable else "stopped"
            self.context.out += [Refused(ticket, reason, self.leader) for ticket, _ in event.items]
        else:
            self.requests.propose(event.items, event.kind)

    # -- time

    def _run_timers(self) -> None:
        context, replica_state = self.context, self.replica_state
        self.views.expire()
        self.requests.tick()
        replica_state.retry_fetches()
        self.state_receiver.tick()
        for nonce in self.reads.overdue():
            self.requests.mark(nonce, self.reads.ordered, self.reads.refuse)
        if context.now >= self._status_at:
            idle = (
                replica_state.active
                and not len(replica_state.pending)
                and replica_state.executed.seq == replica_state.accepted
                and not self.state_receiver.busy
            )
            self._status_at = context.now + replica_state.config.status_s * (5.0 if idle else 1.0)
            context.send_all(m.Status(replica_state.view, replica_state.active, replica_state.executed.seq, replica_state.best_proof()))

    def _on_status(self, sender: int, message: m.Status) -> None:
        self.requests.catch_up(sender, message, self.views, self.state_sender)

    def _on_fetch_chunk(self, sender: int, message: m.FetchChunk) -> None:
        meta = self.state_sender.meta_for(sender, message.index)
        if meta is not None and message.offset <= meta.size:
            self.context.out.append(ReadChunk(sender, meta, message.offset, self.replica_state.config.fetch_bytes))

    # -- checkpoints (4.3)

    def _resend_checkpoints(self) -> None:
        """Resend the checkpoints that are not yet stable, since no other member persists them."""
        replica_state, context = self.replica_state, self.context
        for slot in replica_state.slots.in_order():
            if slot.after is not None and replica_state.best_proof() < slot.seq <= replica_state.executed.seq:
                if slot.seq % replica_state.config.checkpoint_interval == 0 or (slot.after.ended and slot.entries):
                    context.hold(context.signed(m.Checkpoint(*slot.after.body(), context.me)))

    def _on_checkpoint(self, sender: int, message: m.Checkpoint) -> None:
        replica_state, context = self.replica_state, self.context
        if message.sender not in context.voters:
            context.blame(sender, "malformed", message)
        elif message.seq > replica_state.slots.low:
            if sender != context.me and not context.proves(message.sender, message):
                context.blame(sender, "signature", message)
                return
            if other := replica_state.checkpoints.add(message):
                context.blame(message.sender, "checkpoint", message, other)
            self._try_stable(message.seq)

    def _try_stable(self, seq: int) -> None:
        replica_state, context = self.replica_state, self.context
        groups = replica_state.checkpoints.matching(seq)
        if not groups or len(groups[0]) < context.quorum or seq <= replica_state.best_proof():
            return
        for group in groups[1:]:
            for checkpoint in group:
                if checkpoint.sender != context.me:
                    context.blame(checkpoint.sender, "checkpoint", checkpoint)
        proof = groups[0][: context.quorum]
        state = replica_state.state_at(seq)
        if state is not None:
            self._on_stable(state, proof)
        else:
            self.state_receiver.behind(proof)

    def _on_stable(self, state: State, proof: tuple[m.Checkpoint, ...]) -> None:
        replica_state = self.replica_state
        if state.body() != proof[0].body():
            raise Diverged(f"a quorum has another state after batch {state.seq} than this member")
        if state.seq <= replica_state.stable.seq:
            return
        replica_state.stable, replica_state.proof = state, proof
        replica_state.slots.raise_low(state.seq)
        replica_state.checkpoints.drop(state.seq)
        replica_state.accepted = max(replica_state.accepted, state.seq)
        replica_state.next_seq = max(replica_state.next_seq, replica_state.accepted + 1)
        self.context.dirty = True
        self._compact()
        self.normal.advance()

    def _compact(self) -> None:
        """Drop entries covered by both a durable, fetchable snapshot and a stable checkpoint.

        Entries since the previous snapshot are kept for slightly lagging replicas.
        """
        replica_state = self.replica_state
        if not self.state_sender.proven(self._snapshot.index):
            return
        index = min(self._snapshot.index, replica_state.stable.index, min((mark.index for mark in replica_state.marks), default=0))
        if index > self._compacted:
            self._compacted = index
            replica_state.history.compact(index)
            self.context.out.append(io.Compact(index))

    # -- state transfer

    def _adopt(self, state: State, proof: tuple[m.Checkpoint, ...], entries: tuple[Entry, ...]) -> None:
        """Install a verified state, fetched either as `entries` or as a snapshot."""
        replica_state = self.replica_state
        before, replica_state.executed = replica_state.executed.chain, state
        if replica_state.note_end(before, entries):
            replica_state.executed = state = replace(state, ended=True)
        replica_state.last_checkpoint = state.index
        replica_state.unplace_below(state.seq)
        replica_state.accepted = max(replica_state.accepted, state.seq)
        replica_state.next_seq = max(replica_state.next_seq, replica_state.accepted + 1)
        self.context.dirty = True
        self.requests.caught_up(state, entries)
        if entries:
            replica_state.write(entries)
            replica_state.history.extend(entries)
            self.context.out.append(Deliver(entries))
        # The log's tail was replaced, so later accepted batches must be rewritten before they execute.
        self.normal.render_again(state.seq + 1)
        if proof:
            self._on_stable(state, proof)
        self.normal.advance()

    def _on_entered(self) -> None:
        self.requests.entered()
        self.normal.advance()

    def _on_executed(self, placed: Placed) -> None:
        self.views.progressed()
        self.requests.executed(placed)

    # -- persistence

    def _on_stored(self, number: int) -> None:
        """Send the messages that were waiting for this write, and deliver broadcasts locally too."""
        context = self.context
        self.requests.stored()
        while context.held and context.held[0][0] <= number:
            _, to, message = context.held.popleft()
            if to:
                context.send(to, message)
                continue
            context.send_all(message)
            handler = self._handlers[type(message)]
            handler(context.me, message)

    def _persist(self) -> None:
        """Emit one `Persist` for the whole step, ahead of its messages."""
        context, replica_state = self.context, self.replica_state
        if not context.dirty:
            return
        context.number += 1
        context.dirty = False
        entries: tuple[Entry, ...] = tuple(replica_state.writes)
        replica_state.writes.clear()
        hard = HardState(replica_state.view, 0, replica_state.executed.index, encode_extra(replica_state))
        context.out.insert(0, Persist(context.number, hard, entries))
