"""View changes (4.4), and the timers that make replicas converge on a view (4.5.2)."""

from collections.abc import Callable
from math import inf

from agent.consensus.pbft.certificates import NewViewPlan, new_view_error, plan, view_change_error
from agent.consensus.pbft.messages import Checkpoint, NewView, Proposal, ViewChange
from agent.consensus.pbft.replica_state import ReplicaState
from agent.consensus.pbft.state import State
from agent.consensus.replica.io import Changed
from agent.consensus.replica.log import Members
from agent.core.backoff import exponential_delay_s


class Views:
    """`changes` holds each voter's highest validated view change. Only the latest new view is kept."""

    def __init__(
        self,
        replica_state: ReplicaState,
        members: Members,
        on_proof: Callable[[tuple[Checkpoint, ...]], None],
        on_stable: Callable[[State, tuple[Checkpoint, ...]], None],
        on_entered: Callable[[], None],
    ) -> None:
        self._replica_state = replica_state
        self._context = replica_state.context
        self._members = members
        self._on_proof = on_proof
        self._on_stable = on_stable
        self._on_entered = on_entered
        self.changes: dict[int, ViewChange] = {}
        self.new_view: NewView | None = None
        self.own: ViewChange | None = None
        """This replica's own view change, once durable."""
        self.tries = 0
        """View changes since the last execution. Each after the first doubles the timeout."""
        self.deadline = inf
        """Deadline for the new view, set once a quorum has requested it."""

    def timeout_s(self) -> float:
        config = self._replica_state.config
        return exponential_delay_s(config.request_timeout_s, config.timeout_max_s, self.tries - 1)

    def progressed(self) -> None:
        self.tries = 0

    # -- leaving

    def give_up(self, why: str) -> None:
        self.start(self._replica_state.view + 1, why)

    def start(self, view: int, why: str) -> None:
        """Leave the current view and broadcast the prepared certificates."""
        replica_state, context = self._replica_state, self._context
        if not context.voting or view <= replica_state.view:
            return
        self.tries += 1
        replica_state.view, replica_state.active = view, False
        replica_state.offers.clear()
        self.own = None
        self.deadline = inf
        self.send_view_change()
        context.out.append(Changed("follower", view, 0, self._members, why))

    def send_view_change(self) -> None:
        """Send VIEW-CHANGE with n, C and P. C may prove a stable checkpoint that is still being fetched."""
        replica_state, context = self._replica_state, self._context
        stable = replica_state.best_proof()
        certificates = tuple(slot.cert for slot in replica_state.slots.in_order() if slot.cert is not None and slot.seq > stable)
        context.hold(context.signed(ViewChange(replica_state.view, stable, replica_state.proof, certificates, context.me)))

    def expire(self) -> None:
        """Move to the next view if this one did not start in time (4.5.2)."""
        if self._context.now >= self.deadline:
            self._context.blame(self._context.primary(self._replica_state.view), "silence")
            self.start(self._replica_state.view + 1, "no new view in time")

    # -- collecting view changes

    def on_view_change(self, sender: int, message: ViewChange) -> None:
        replica_state, context = self._replica_state, self._context
        if message.view < replica_state.view or (message.view == replica_state.view and replica_state.active):
            return
        if sender == context.me:
            self.own = self.changes[context.me] = message
        else:
            known = self.changes.get(message.sender)
            if known is not None and known.view >= message.view:
                return
            problem = view_change_error(context, message)
            if problem:
                is_own = message.sender in context.voters and context.proves(message.sender, message)
                context.blame(message.sender if is_own else sender, "view_change" if is_own else "signature", message)
                return
            self.changes[message.sender] = message
            if message.stable > replica_state.executed.seq:
                self._on_proof(message.proof)
        self.follow()

    def follow(self) -> None:
        """Join a view change requested by f + 1 members (4.5.2) or by the current primary."""
        replica_state, context = self._replica_state, self._context
        above = sorted(
            (change.view for sender, change in self.changes.items() if sender != context.me and change.view > replica_state.view),
            reverse=True,
        )
        if len(above) > context.f:
            self.start(above[context.f], "f + 1 members want another view")
            return
        primary_change = self.changes.get(context.primary(replica_state.view))
        if replica_state.active and primary_change is not None and primary_change.view > replica_state.view:
            self.start(replica_state.view + 1, "the primary gives way")
            return
        if replica_state.active:
            return
        requesters = [sender for sender in sorted(self.changes) if self.changes[sender].view >= replica_state.view]
        if len(requesters) >= context.quorum and self.deadline == inf:
            self.deadline = context.now + self.timeout_s()
        exact = tuple(self.changes[sender] for sender in requesters if self.changes[sender].view == replica_state.view)
        if context.voting and context.primary(replica_state.view) == context.me and len(exact) >= context.quorum and self.own is not None:
            self._begin(exact[: context.quorum])

    def _begin(self, changes: tuple[ViewChange, ...]) -> None:
        """As the new primary, broadcast and enter the new view."""
        replica_state, context = self._replica_state, self._context
        view_plan = plan(changes)
        proposals = tuple(
            context.signed(Proposal(replica_state.view, seq, digest)) for seq, digest in enumerate(view_plan.digests, view_plan.stable + 1)
        )
        new = context.signed(NewView(replica_state.view, changes, proposals))
        context.send_all(new)
        self._enter(new, view_plan)

    # -- entering

    def on_new_view(self, sender: int, message: NewView) -> None:
        replica_state, context = self._replica_state, self._context
        if message.view < replica_state.view or (message.view == replica_state.view and replica_state.active):
            return
        problem = self.new_view_error(message)
        if not problem:
            self._enter(message, plan(message.changes))
            return
        primary = context.primary(message.view)
        if context.proves(primary, message):
            context.blame(primary, "new_view", message)
            if message.view == replica_state.view:
                self.start(replica_state.view + 1, f"the new view is wrong: {problem}")
        else:
            context.blame(sender, "signature", message)

    def new_view_error(self, message: NewView) -> str:
        return new_view_error(self._context, message, self.changes)

    def _enter(self, new: NewView, view_plan: NewViewPlan) -> None:
        replica_state, context = self._replica_state, self._context
        replica_state.view, replica_state.active = new.view, True
        self.new_view, self.own, self.deadline = new, None, inf
        for sender in [sender for sender, change in self.changes.items() if change.view <= new.view]:
            del self.changes[sender]
        for slot in replica_state.slots.in_order():
            slot.new_view()
            if slot.seq > replica_state.executed.seq:
                slot.unplace()
        replica_state.wants.clear()
        replica_state.offers = {proposal.seq: proposal for proposal in new.proposals}
        replica_state.next_seq = view_plan.stable + len(view_plan.digests) + 1
        if view_plan.stable > replica_state.stable.seq:
            state = replica_state.state_at(view_plan.stable)
            if state is not None:
                self._on_stable(state, view_plan.proof)
            else:
                self._on_proof(view_plan.proof)
        replica_state.accepted = max(view_plan.stable, replica_state.stable.seq)
        replica_state.next_seq = max(replica_state.next_seq, replica_state.accepted + 1)
        replica_state.pending.new_view(context.now)
        context.dirty = True
        primary = context.primary(new.view)
        role = "leader" if primary == context.me else "follower" if context.voting else "learner"
        context.out.append(Changed(role, new.view, primary, self._members, "a new view"))
        self._on_entered()
