"""Leadership transfer (3.10): on request, to a higher-priority voter, or away from a departing leader or a slow or full disk."""

from agent.consensus.raft.context import RaftContext
from agent.consensus.raft.messages import TimeoutNow
from agent.consensus.raft.progress import REPLICATE, Progress
from agent.consensus.raft.replication import Replication
from agent.consensus.replica.io import Proposed, Transfer
from agent.core.backoff import exponential_delay_s

BACKOFF_MAX = 64


class Handover:
    def __init__(self, context: RaftContext, replication: Replication) -> None:
        self._context = context
        self._replication = replication
        self.target = 0
        self._deadline = 0.0
        self._retry_at = 0.0
        self._failures = 0
        self.lease_forfeited = False
        """Set once `TimeoutNow` is sent. It overrides the lease, which is then invalid for the rest of the term."""

    def begin(self) -> None:
        self.target = 0
        self._retry_at = 0.0
        self._failures = 0
        self.lease_forfeited = False

    def end(self) -> None:
        self.target = 0

    def on_transfer(self, event: Transfer) -> None:
        context = self._context
        if self.target:
            context.refuse(event.ticket, "transferring")
            return
        to = event.to or self.best(0.0)
        if to == context.me:
            context.out.append(Proposed(event.ticket, 0, context.term))
        elif to not in context.members.voters or to not in self._replication.progress or not context.priority(to):
            context.refuse(event.ticket, "invalid")
        else:
            context.out.append(Proposed(event.ticket, 0, context.term))
            self._start(to, "asked to hand over")

    def _start(self, to: int, reason: str) -> None:
        context = self._context
        context.why = reason
        self.target = to
        self._deadline = context.now + context.config.election_s
        self.on_progress(to, self._replication.progress[to])

    def on_progress(self, member: int, progress: Progress) -> None:
        """Send `TimeoutNow` once the transfer target has caught up."""
        context = self._context
        if member != self.target:
            return
        if progress.match == context.log.last:
            self.lease_forfeited = True
            context.send(member, TimeoutNow(context.term))
        else:
            self._replication.send_entries(member, progress)

    def follow_members(self) -> None:
        """Cancel the transfer if the target is no longer a voter."""
        if self.target and self.target not in self._context.members.voters:
            self.target = 0

    def transfer_after_removal(self) -> None:
        """After the leader's removal, tell the best successor to campaign immediately."""
        best = self.best(0.0)
        if best:
            self._context.send(best, TimeoutNow(self._context.term))

    def best(self, healthy_for_s: float, above: int = 0) -> int:
        """Return the healthy voter with the highest priority and then the longest log, or 0 if there is none."""
        context = self._context
        best, best_key = 0, (0, 0)
        for member, progress in self._replication.progress.items():
            if member not in context.members.voters:
                continue
            priority = context.priority(member)
            if priority <= above or not self._is_healthy(progress, healthy_for_s):
                continue
            if (priority, progress.match) > best_key:
                best, best_key = member, (priority, progress.match)
        return best

    def _is_healthy(self, progress: Progress, healthy_for_s: float) -> bool:
        context = self._context
        config = context.config
        return (
            progress.has_responded
            and progress.state == REPLICATE
            and progress.writable
            and progress.disk_s < config.disk_slow_s / 2
            and context.now - progress.last_contact_at <= 3 * config.heartbeat_s
            and context.now - progress.healthy_since >= healthy_for_s
            and progress.match >= context.commit - config.margin_entries
        )

    def on_tick(self) -> None:
        """On each heartbeat, abort a timed-out transfer and check whether another voter should lead."""
        context = self._context
        config = context.config
        if self.target:
            if context.now < self._deadline:
                return
            self.target = 0
            settle_s = config.priority_settle_s
            self._retry_at = context.now + exponential_delay_s(settle_s, settle_s * BACKOFF_MAX, self._failures)
            self._failures += 1
        if not context.writable or context.disk_s >= config.disk_slow_s:
            to = self.best(0.0)
            if to:
                self._start(to, "disk full or failed" if not context.writable else "slow disk")
            return
        own_priority = context.priority(context.me) if context.me in context.members.voters else 0
        if context.now >= self._retry_at:
            to = self.best(config.priority_settle_s, above=own_priority)
            if to and self._replication.progress[to].match >= context.commit:
                self._start(to, "another has a higher priority")
