"""Normal-case operation (4.2): pre-prepare, prepare, commit and in-order execution.

Two rules extend the paper (see `agent.consensus.pbft`). Proposals are accepted in sequence order, so entries have their log index when
written. A batch with a commit quorum is executed even if not prepared locally, since f + 1 correct members prepared it.
"""

from collections.abc import Callable

from agent.consensus.pbft.certificates import decision_error
from agent.consensus.pbft.messages import (
    NULL,
    Batch,
    BatchIs,
    Checkpoint,
    Commit,
    Decision,
    FetchBatch,
    Prepare,
    Prepared,
    PrePrepare,
    Proposal,
    Request,
)
from agent.consensus.pbft.replica_state import Diverged, ReplicaState
from agent.consensus.pbft.slots import Slot
from agent.consensus.pbft.state import Placed, is_done, render
from agent.consensus.pbft.wire import KINDS, batch_digest
from agent.consensus.replica.io import Deliver, Proposed, TakeSnapshot

Acceptable = Callable[[int, int, bytes], bool]
"""Whether (origin, kind, data) may be proposed now. It validates choices that the primary must not make alone (4.6)."""


def accept_all(origin: int, kind: int, command: bytes) -> bool:
    return True


class NormalCase:
    """The three-phase protocol.

    It calls `give_up(reason)` to leave the view, `executed(placed)` after each batch, and `try_stable(seq)` to check for a stable
    checkpoint.
    """

    def __init__(
        self, replica_state: ReplicaState, give_up: Callable[[str], None], executed: Callable[[Placed], None], acceptable: Acceptable
    ) -> None:
        self._replica_state = replica_state
        self._context = replica_state.context
        self._give_up = give_up
        self._executed = executed
        self._acceptable = acceptable
        self.try_stable: Callable[[int], None] = lambda seq: None

    # -- proposing

    def propose(self) -> None:
        """Propose pending requests in batches, within the watermarks and the in-flight limit."""
        replica_state = self._replica_state
        while replica_state.is_primary and replica_state.slots.has(replica_state.next_seq):
            if (
                replica_state.accepted + 1 != replica_state.next_seq
                or replica_state.accepted - replica_state.executed.seq >= replica_state.config.max_inflight
            ):
                return
            batch = replica_state.pending.take(replica_state.view)
            if batch is None:
                return
            proposal = self._context.signed(Proposal(replica_state.view, replica_state.next_seq, batch_digest(batch)))
            replica_state.next_seq += 1
            self._context.send_all(PrePrepare(proposal, batch))
            slot = replica_state.slots.at(proposal.seq)
            slot.offered, slot.offered_batch = proposal, batch
            self.advance()

    # -- pre-prepare

    def on_pre_prepare(self, sender: int, message: PrePrepare) -> None:
        replica_state, proposal, batch = self._replica_state, message.proposal, message.batch
        if not replica_state.active or proposal.view != replica_state.view:
            return
        if not replica_state.slots.has(proposal.seq):
            self._note_out_of_window(sender, proposal.seq)
            return
        slot = replica_state.slots.at(proposal.seq)
        known = slot.proposal or slot.offered or replica_state.offers.get(proposal.seq)
        if known is not None:
            if known.digest != proposal.digest:
                if self._context.equivocation(known, proposal):
                    self._give_up("the primary proposed two batches for one place")
            else:
                self.fill(slot, known.digest, batch)
            return
        if not self._context.proves(self._context.primary(replica_state.view), proposal):
            self._context.blame(sender, "signature", message)
        elif (
            batch.view != replica_state.view
            or not batch.requests
            or batch_digest(batch) != proposal.digest
            or not self._is_valid_batch(batch)
        ):
            # Blame the sender, which could have altered whatever the primary did not sign.
            self._context.blame(sender, "proposal", message)
        else:
            slot.offered, slot.offered_batch = proposal, batch
            if slot.seq <= replica_state.executed.seq:
                self._accept(slot, proposal, batch)
            else:
                self.advance()

    def _is_valid_batch(self, batch: Batch) -> bool:
        config = self._replica_state.config
        if len(batch.requests) > config.max_batch_requests:
            return False
        size = 0
        for request in batch.requests:
            size += sum(map(len, request.items))
            if not self.is_authentic(request) or (len(batch.requests) > 1 and size > 2 * config.max_batch_bytes):
                return False
        return True

    def is_authentic(self, request: Request) -> bool:
        """Whether the request is acceptable and signed by its origin, a member. This stops a primary from forging commands."""
        replica_state = self._replica_state
        if (
            request.kind not in KINDS
            or request.origin not in self._context.everyone
            or len(request.items) > replica_state.config.max_request_items
        ):
            return False
        if not replica_state.pending.knows(request):
            if not self._context.proves(request.origin, request):
                return False
        return is_done(replica_state.executed.table, request.origin, request.number) or all(
            self._acceptable(request.origin, request.kind, item) for item in request.items
        )

    def _note_out_of_window(self, sender: int, seq: int) -> None:
        replica_state = self._replica_state
        if seq > replica_state.slots.low + 4 * replica_state.config.window:
            self._context.blame(sender, "window")

    def fill(self, slot: Slot, digest: bytes, batch: Batch) -> None:
        """Supply the batch that the slot's proposal, certificate or decision was missing."""
        if slot.content(digest) is not None or batch_digest(batch) != digest:
            return
        if slot.cert is not None and slot.cert.digest == digest:
            slot.cert_batch = batch
        elif slot.decided == digest and (slot.seq > self._replica_state.executed.seq):
            slot.batch, slot.digest, slot.after = batch, digest, None
        else:
            slot.offered = slot.offered or self._replica_state.offers.get(slot.seq)
            if slot.offered is None or slot.offered.digest != digest:
                return
            slot.offered_batch = batch
        self._replica_state.wants.pop(slot.seq, None)
        self.advance()

    def advance(self) -> None:
        """Execute decided batches and accept offered ones, in sequence order."""
        self.execute()
        self._accept_offers()
        self.execute()

    def _accept_offers(self) -> None:
        replica_state = self._replica_state
        while True:
            seq = replica_state.accepted + 1
            if not replica_state.slots.has(seq):
                replica_state.accepted = max(replica_state.accepted, min(replica_state.slots.low, replica_state.executed.seq))
                if replica_state.accepted < seq:
                    return
                continue
            slot = replica_state.slots.find(seq)
            offered = replica_state.offers.get(seq) or (slot.offered if slot is not None else None)
            if offered is None:
                if seq > replica_state.executed.seq:
                    return
                replica_state.accepted = seq
                continue
            slot = replica_state.slots.at(seq)
            slot.offered = offered
            if seq > replica_state.executed.seq and replica_state.base_of(seq) is None:
                return
            batch = slot.content(offered.digest)
            if batch is None:
                replica_state.want(seq, offered.digest)
                return
            replica_state.accepted = seq
            self._accept(slot, offered, batch)

    def _accept(self, slot: Slot, proposal: Proposal, batch: Batch) -> None:
        replica_state, context = self._replica_state, self._context
        if slot.seq <= replica_state.executed.seq:
            if slot.decided and slot.decided != proposal.digest:
                raise Diverged(f"batch {slot.seq} was executed, and view {proposal.view} proposes another")
        elif slot.decided and slot.decided != proposal.digest:
            return
        slot.proposal = proposal
        slot.offered = slot.offered_batch = None
        if slot.seq > replica_state.executed.seq:
            base = replica_state.base_of(slot.seq)
            assert base is not None
            slot.batch, slot.digest = batch, proposal.digest
            slot.entries, slot.after, slot.placed = render(base, slot.seq, batch, replica_state.ends)
            replica_state.write(slot.entries)
        replica_state.pending.note_proposed(batch, replica_state.view)
        context.dirty = True
        if context.voting and context.primary(proposal.view) != context.me:
            context.hold(context.signed(Prepare(proposal.view, proposal.seq, proposal.digest, context.me, proposal.sig)))
        self.settle(slot)

    # -- prepare and commit

    def on_prepare(self, sender: int, message: Prepare) -> None:
        replica_state, context = self._replica_state, self._context
        if not replica_state.active or message.view != replica_state.view:
            return
        if not replica_state.slots.has(message.seq):
            self._note_out_of_window(sender, message.seq)
            return
        slot = replica_state.slots.at(message.seq)
        primary = context.primary(replica_state.view)
        if message.sender in slot.prepares:
            return
        if message.sender not in context.voters or message.sender == primary:
            context.blame(sender, "malformed", message)
            return
        if sender != context.me and not context.proves(message.sender, message):
            context.blame(sender, "signature", message)
            return
        slot.prepares[message.sender] = message
        known = slot.proposal or slot.offered
        if known is not None and known.digest != message.digest:
            if context.equivocation(known, Proposal(message.view, message.seq, message.digest, message.shown)):
                self._give_up("the primary proposed two batches for one place")
                return
        self.settle(slot)

    def settle(self, slot: Slot) -> None:
        """prepared(m, v, n, i): the proposal, and prepares from a quorum less the primary that match it."""
        context, proposal = self._context, slot.proposal
        if proposal is None or (slot.cert is not None and slot.cert.view >= proposal.view):
            return
        matching = [(prepare.sender, prepare.sig) for _, prepare in sorted(slot.prepares.items()) if prepare.digest == proposal.digest]
        if len(matching) < context.quorum - 1:
            return
        slot.cert = Prepared(proposal.view, slot.seq, proposal.digest, proposal.sig, tuple(matching[: context.quorum - 1]))
        slot.cert_batch = slot.content(proposal.digest)
        context.dirty = True
        if context.voting:
            context.hold(context.signed(Commit(proposal.view, slot.seq, proposal.digest, context.me)))

    def on_commit(self, sender: int, message: Commit) -> None:
        """Accept commits of any view. A quorum for one batch in one view decides it, whatever this replica's view is."""
        replica_state, context = self._replica_state, self._context
        if not replica_state.slots.has(message.seq):
            self._note_out_of_window(sender, message.seq)
            return
        slot = replica_state.slots.at(message.seq)
        known = slot.commits.get(message.sender)
        if slot.decision is not None or (known is not None and known.view >= message.view):
            return
        if message.sender not in context.voters:
            context.blame(sender, "malformed", message)
            return
        if sender != context.me and not context.proves(message.sender, message):
            context.blame(sender, "signature", message)
            return
        slot.commits[message.sender] = message
        if vote := slot.agreed(context.quorum):
            view, digest = vote
            votes = ((commit.sender, commit.sig) for _, commit in sorted(slot.commits.items()) if (commit.view, commit.digest) == vote)
            self._decide(slot, Decision(view, slot.seq, digest, tuple(votes)))

    def on_decision(self, sender: int, message: Decision) -> None:
        replica_state = self._replica_state
        if replica_state.slots.has(message.seq) and replica_state.slots.at(message.seq).decision is None:
            if decision_error(self._context, message):
                self._context.blame(sender, "signature", message)
            else:
                self._decide(replica_state.slots.at(message.seq), message)

    def _decide(self, slot: Slot, decision: Decision) -> None:
        if slot.decided and slot.decided != decision.digest:
            raise Diverged(f"two batches are committed at {slot.seq}")
        slot.decided, slot.decision = decision.digest, decision
        self._context.dirty = True
        self.advance()

    # -- execution

    def execute(self) -> None:
        """Execute decided batches in order, stopping at the first gap."""
        replica_state = self._replica_state
        while not replica_state.blank and (slot := replica_state.slots.find(replica_state.executed.seq + 1)) is not None and slot.decided:
            batch = slot.content(slot.decided)
            if batch is None:
                replica_state.want(slot.seq, slot.decided)
                return
            already_placed = slot.digest == slot.decided and slot.after is not None
            if not already_placed:
                slot.batch, slot.digest = batch, slot.decided
                slot.entries, slot.after, slot.placed = render(replica_state.executed, slot.seq, batch, replica_state.ends)
                replica_state.write(slot.entries)
                if slot.proposal is not None and slot.proposal.digest != slot.decided:
                    slot.proposal = None
            assert slot.after is not None
            before, replica_state.executed = replica_state.executed.chain, slot.after
            replica_state.wants.pop(slot.seq, None)
            if not already_placed:
                self.render_again(slot.seq + 1)
            self._deliver(slot, before)

    def render_again(self, first: int) -> None:
        """Recompute the log entries of accepted batches from `first` on, after an earlier batch changed."""
        replica_state = self._replica_state
        for seq in range(first, replica_state.accepted + 1):
            slot = replica_state.slots.find(seq)
            if slot is None:
                continue
            base = replica_state.base_of(seq)
            if slot.batch is None or base is None:
                slot.after = None
                continue
            slot.entries, slot.after, slot.placed = render(base, seq, slot.batch, replica_state.ends)
            replica_state.write(slot.entries)

    def _deliver(self, slot: Slot, before: bytes) -> None:
        replica_state, context = self._replica_state, self._context
        for origin, number, index in slot.placed:
            waiting = replica_state.pending.done(origin, number)
            if waiting is not None:
                context.out += [
                    Proposed(ticket, index + i, replica_state.executed.term) for i, ticket in enumerate(waiting.tickets) if ticket
                ]
        if slot.batch is not None:
            for request in slot.batch.requests:
                # Also clear duplicates, whose tickets were resolved when they first executed.
                replica_state.pending.done(request.origin, request.number)
        if slot.entries:
            replica_state.history.extend(slot.entries)
            context.out.append(Deliver(slot.entries))
        self._executed(slot.placed)
        if replica_state.note_end(before, slot.entries) or slot.seq % replica_state.config.checkpoint_interval == 0:
            self._checkpoint(slot.seq)

    def _checkpoint(self, seq: int) -> None:
        """Create a checkpoint (4.3), as also happens at the epoch's end. When due, take a snapshot at the same index as other replicas."""
        replica_state, context = self._replica_state, self._context
        state = replica_state.executed
        every = replica_state.config.snapshot_entries
        if not state.ended and (state.index // every > replica_state.last_checkpoint // every or self._snapshot_due_by_size(seq)):
            replica_state.marks = (*replica_state.marks, state)[-2:]
            context.dirty = True
            context.out.append(TakeSnapshot(state.index))
        replica_state.last_checkpoint = state.index
        if context.voting:
            context.hold(context.signed(Checkpoint(*state.body(), context.me)))
        self.try_stable(seq)

    def _snapshot_due_by_size(self, seq: int) -> bool:
        """Select every n-th checkpoint, where n intervals as large as the last one fit the byte budget.

        A running total would differ after a state transfer, and f + 1 replicas must vouch for the same snapshot. Because n is a power
        of two, replicas with different budgets still share the snapshots of the largest budget.
        """
        replica_state = self._replica_state
        written = replica_state.history.bytes_after(replica_state.last_checkpoint)
        if not written:
            return False
        intervals = max(replica_state.config.snapshot_bytes, replica_state.snapshot_size, written) // written
        return seq % (replica_state.config.checkpoint_interval << (intervals.bit_length() - 1)) == 0

    # -- fetching batches

    def on_fetch_batch(self, sender: int, message: FetchBatch) -> None:
        if message.digest != NULL and (batch := self._replica_state.content(message.seq, message.digest)) is not None:
            self._context.send(sender, BatchIs(message.seq, batch))

    def on_batch(self, sender: int, message: BatchIs) -> None:
        replica_state = self._replica_state
        wanted = replica_state.wants.get(message.seq)
        if wanted is None or not replica_state.slots.has(message.seq):
            return
        if batch_digest(message.batch) != wanted[0]:
            self._context.blame(sender, "state", message)
            return
        self.fill(replica_state.slots.at(message.seq), wanted[0], message.batch)
