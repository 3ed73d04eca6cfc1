"""Sends requests to the primary, detects an unresponsive primary (4.1, 4.4) and resolves tickets.

The proposing agent is the paper's client. It signs its commands so the primary cannot forge them. After `relay_s` it sends them to
all members, which then monitor the primary too.
"""

from collections.abc import Callable
from math import inf

from agent.consensus.pbft.config import COMMAND_BYTES
from agent.consensus.pbft.messages import PrePrepare, Request, StableProof, Status
from agent.consensus.pbft.normal_case import NormalCase
from agent.consensus.pbft.replica_state import ReplicaState
from agent.consensus.pbft.state import Placed, State, is_done
from agent.consensus.pbft.transfer import StateSender
from agent.consensus.pbft.views import Views
from agent.consensus.replica.io import Proposed, Refused
from agent.consensus.replica.log import NOOP, Entry

RESERVED = 1 << 20
"""Request numbers are reserved on disk in blocks of this size, so that none is reused after a restart."""
RESENT = 8
"""Batches retransmitted per status message."""


class Requests:
    def __init__(self, replica_state: ReplicaState, normal: NormalCase, views: Views) -> None:
        self._replica_state = replica_state
        self._context = replica_state.context
        self._normal = normal
        self._views = views
        self._number = 0
        self.ready = False
        """Whether the request number reservation is durable."""
        self._reads: dict[int, tuple[int, Callable[[int, int], None]]] = {}
        """Markers of ordered reads: request number -> (nonce, callback)."""
        self._resent_at: dict[int, float] = {}

    # -- local requests

    def begin(self) -> None:
        self._number = self._replica_state.reserved
        self._replica_state.reserved += RESERVED
        self._context.dirty = True

    def stored(self) -> None:
        if not self.ready:
            self.ready = True
            self.entered()

    def propose(self, items: tuple[tuple[int, bytes], ...], kind: int) -> None:
        """Pack the commands into as few requests as the limits allow."""
        config = self._replica_state.config
        tickets: list[int] = []
        commands: list[bytes] = []
        size = 0
        for ticket, command in items:
            cost = len(command) + COMMAND_BYTES
            if cost > config.max_batch_bytes:
                self._context.out.append(Refused(ticket, "too_large", self._replica_state.context.primary(self._replica_state.view)))
                continue
            if commands and (size + cost > config.max_batch_bytes or len(commands) >= config.max_request_items):
                self._request(tuple(tickets), tuple(commands), kind)
                tickets, commands, size = [], [], 0
            tickets.append(ticket)
            commands.append(command)
            size += cost
        if commands:
            self._request(tuple(tickets), tuple(commands), kind)

    def _request(self, tickets: tuple[int, ...], commands: tuple[bytes, ...], kind: int) -> int:
        replica_state, context = self._replica_state, self._context
        if not replica_state.pending.room(context.me) or self._number + 1 >= replica_state.reserved:
            context.out += [Refused(ticket, "busy", context.primary(replica_state.view)) for ticket in tickets]
            return 0
        self._number += 1
        if self._number + RESERVED // 2 > replica_state.reserved:
            replica_state.reserved += RESERVED
            context.dirty = True
        request = context.signed(Request(context.me, self._number, kind, commands))
        replica_state.pending.add(request, context.now, tickets)
        if self.ready and replica_state.active:
            context.send(context.primary(replica_state.view), request)
        return self._number

    def mark(self, nonce: int, ordered: Callable[[int, int], None], refuse: Callable[[int, str], None]) -> None:
        """Order a no-op marker for a read that the responses left undecided."""
        number = self._request((), (b"",), NOOP)
        if number:
            self._reads[number] = (nonce, ordered)
        else:
            refuse(nonce, "busy")

    def entered(self) -> None:
        """Send pending local requests to the new view's primary."""
        replica_state, context = self._replica_state, self._context
        if replica_state.active and self.ready:
            for waiting in replica_state.pending.mine(context.me):
                context.send(context.primary(replica_state.view), waiting.request)

    # -- remote requests

    def on_request(self, sender: int, request: Request) -> None:
        replica_state, context = self._replica_state, self._context
        if request.origin not in context.everyone:
            context.blame(sender, "malformed")
            return
        if is_done(replica_state.executed.table, request.origin, request.number):
            return
        if replica_state.pending.get(request.origin, request.number) is not None or not replica_state.pending.room(request.origin):
            return
        if not self._normal.is_authentic(request):
            context.blame(sender, "signature", request)
            return
        replica_state.pending.add(request, context.now)
        if replica_state.active and not replica_state.is_primary and sender == request.origin:
            # The origin broadcast it after a timeout. Forward it in case the primary never received it (4.1).
            context.send(context.primary(replica_state.view), request)

    # -- results

    def executed(self, placed: Placed) -> None:
        for origin, number, index in placed:
            if origin == self._context.me and number in self._reads:
                nonce, ordered = self._reads.pop(number)
                ordered(nonce, index)

    def caught_up(self, state: State, entries: tuple[Entry, ...]) -> None:
        """Resolve requests covered by state transfer. Local commands are matched by content, or reported lost if in a snapshot."""
        replica_state, context = self._replica_state, self._context
        by_data = {entry.data: entry for entry in entries}
        for waiting in replica_state.pending.all():
            request = waiting.request
            if not is_done(state.table, request.origin, request.number):
                continue
            replica_state.pending.done(request.origin, request.number)
            if request.origin == context.me and request.number in self._reads:
                nonce, ordered = self._reads.pop(request.number)
                ordered(nonce, state.index)
            for ticket, item in zip(waiting.tickets, request.items, strict=False):
                entry = by_data.get(item)
                context.out.append(Refused(ticket, "lost") if entry is None else Proposed(ticket, entry.index, entry.term))

    # -- time

    def tick(self) -> None:
        replica_state, context = self._replica_state, self._context
        # Broadcast even while alone in a view change, because the other replicas' view can still execute the request.
        for waiting in replica_state.pending.mine(context.me) if self.ready else ():
            if waiting.show_at(replica_state.config.relay_s) <= context.now:
                waiting.shown = context.now
                context.send_all(waiting.request)
        if context.voting and replica_state.active and replica_state.pending.oldest() + self._views.timeout_s() <= context.now:
            context.blame(context.primary(replica_state.view), "silence")
            self._views.give_up("a request waited too long")

    def next_wake(self) -> float:
        replica_state = self._replica_state
        broadcast_at = (
            min((waiting.show_at(replica_state.config.relay_s) for waiting in replica_state.pending.mine(self._context.me)), default=inf)
            if self.ready
            else inf
        )
        return (
            min(broadcast_at, replica_state.pending.oldest() + self._views.timeout_s())
            if self._context.voting and replica_state.active
            else broadcast_at
        )

    # -- retransmission

    def catch_up(self, sender: int, status: Status, views: Views, state_sender: StateSender) -> None:
        """Resend what the sender lacks, at most twice per `status_s`."""
        replica_state, context = self._replica_state, self._context
        if context.now - self._resent_at.get(sender, -inf) < replica_state.config.status_s / 2:
            return
        self._resent_at[sender] = context.now
        if status.view < replica_state.view or (status.view == replica_state.view and not status.active):
            if replica_state.active and views.new_view is not None:
                context.send(sender, views.new_view)
            elif not replica_state.active and views.own is not None:
                context.send(sender, views.own)
        if status.stable < replica_state.best_proof():
            context.send(sender, StableProof(replica_state.proof))
        state_sender.resend(sender)
        same_view = replica_state.active and status.active and status.view == replica_state.view
        for seq in range(status.executed + 1, status.executed + 1 + RESENT):
            slot = replica_state.slots.find(seq)
            if slot is None:
                continue
            if (
                same_view
                and replica_state.is_primary
                and slot.proposal is not None
                and slot.batch is not None
                and slot.batch.view == replica_state.view
            ):
                context.send(sender, PrePrepare(slot.proposal, slot.batch))
            if same_view and (prepare := slot.prepares.get(context.me)) is not None:
                context.send(sender, prepare)
            if slot.decision is not None:
                context.send(sender, slot.decision)
            elif (commit := slot.commits.get(context.me)) is not None:
                context.send(sender, commit)
        for checkpoint in replica_state.checkpoints.of(context.me):
            if checkpoint.seq > status.stable:
                context.send(sender, checkpoint)
