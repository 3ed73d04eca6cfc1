"""Linearizable reads by ReadIndex (6.4) or leader lease (6.4.1).

A leader responds only after committing an entry of its own term. Concurrent reads share a heartbeat round. Followers query the
leader; if the two form a majority, the query replaces the round. Reads pending at a deposed leader are `lost`.
"""

from collections import deque
from math import inf

from agent.consensus.raft.context import RaftContext
from agent.consensus.raft.messages import ReadReply, ReadRequest
from agent.consensus.replica.io import Read, ReadReady

Asker = tuple[int, int, bool]
"""(member ID or 0 for the local host, its read number, whether a lease read is acceptable)."""


class Reads:
    def __init__(self, context: RaftContext) -> None:
        self._context = context
        self._early: list[Asker] = []
        self._queued: list[Asker] = []
        self._open: deque[tuple[int, int, list[Asker]]] = deque()
        """In-flight rounds, as (round, read index at its start, requesters)."""
        self._forwarded: dict[int, tuple[int, bool, float, float]] = {}
        """Reads forwarded to the leader: number -> (host ticket, lease, start time, retry time)."""
        # Start at a random number so that replies from before a restart cannot match.
        self._number = int(context.rng.random() * (1 << 48))
        self._unsynced: deque[tuple[int, Asker]] = deque()
        """Confirmed reads whose index has not committed yet, because the fast path acknowledged it early."""
        self.waiting = 0

    @property
    def wake_at(self) -> float:
        return min([item[3] for item in self._forwarded.values()]) if self._forwarded else inf

    # -- leader

    def request(self, requester: Asker, own_term: bool, confirmed: bool, lease: bool) -> bool:
        """Register a read and return whether it needs a heartbeat round.

        `own_term` means an entry of this term has committed, `confirmed` that leadership is already confirmed for this read, and `lease`
        that the lease is valid.
        """
        if self.waiting >= self._context.config.max_reads:
            self._refuse(requester, "busy")
        elif not own_term:
            self.waiting += 1
            self._early.append(requester)
        elif confirmed or lease:
            self._context.counters.reads += confirmed
            self.waiting += 1
            self._settle(requester, self._index)
        else:
            self.waiting += 1
            self._queued.append(requester)
            return True
        return False

    def take_early(self) -> list[Asker]:
        early = self._early
        self._early = []
        self.waiting -= len(early)
        return early

    @property
    def wants_round(self) -> bool:
        return bool(self._queued) and len(self._open) < self._context.config.max_read_rounds

    def begin_round(self, number: int) -> None:
        """Attach all queued reads to the heartbeat round being sent."""
        if self._queued:
            self._open.append((number, self._index, self._queued))
            self._queued = []

    @property
    def in_flight(self) -> bool:
        """Whether any reads are waiting on an in-flight round."""
        return bool(self._open)

    def confirm(self, number: int) -> bool:
        """Confirm the reads up to a round that a quorum acknowledged. Return whether there were any."""
        opened = self._open
        if not opened or opened[0][0] > number:
            return False
        while opened and opened[0][0] <= number:
            _, index, requesters = opened.popleft()
            for requester in requesters:
                self._context.counters.reads += 1
                self._settle(requester, index)
        return True

    @property
    def _index(self) -> int:
        """The index that a new read must observe."""
        return max(self._context.commit, self._context.fast_index)

    def _settle(self, requester: Asker, index: int) -> None:
        """Respond only once `index` has committed, since another leader could put a different entry there."""
        if index <= self._context.commit:
            self.waiting -= 1
            self._answer(requester, index)
        else:
            self._unsynced.append((index, requester))

    def on_commit(self) -> None:
        unsynced = self._unsynced
        while unsynced and unsynced[0][0] <= self._context.commit:
            index, requester = unsynced.popleft()
            self.waiting -= 1
            self._answer(requester, index)

    def lead_ends(self) -> None:
        requesters = self._early + self._queued + [requester for item in self._open for requester in item[2]]
        requesters += [item[1] for item in self._unsynced]
        self._unsynced.clear()
        self._early, self._queued = [], []
        self._open.clear()
        self.waiting = 0
        for requester in requesters:
            self._refuse(requester, "lost")

    def _answer(self, requester: Asker, index: int) -> None:
        member, number, _ = requester
        context = self._context
        if member:
            context.send(member, ReadReply(context.term, number, index))
        else:
            context.out.append(ReadReady(number, index))

    def _refuse(self, requester: Asker, reason: str) -> None:
        member, number, _ = requester
        context = self._context
        if member:
            context.send(member, ReadReply(context.term, number, 0, ok=False))
        else:
            context.refuse(number, reason)

    # -- follower

    def forward(self, read: Read) -> None:
        context = self._context
        if not context.leader:
            context.refuse(read.ticket, "not_leader")
            return
        if len(self._forwarded) >= context.config.max_reads:
            context.refuse(read.ticket, "busy")
            return
        self._number += 1
        retry_at = context.now + 2 * context.config.heartbeat_s
        self._forwarded[self._number] = (read.ticket, read.lease, context.now, retry_at)
        context.send(context.leader, ReadRequest(context.term, self._number, read.lease))

    def on_reply(self, message: ReadReply) -> None:
        forwarded = self._forwarded.pop(message.number, None)
        if forwarded is None:
            return
        if message.ok:
            self._context.out.append(ReadReady(forwarded[0], message.index))
        else:
            self._context.refuse(forwarded[0], "lost")

    def on_leader_changed(self) -> None:
        forwarded = self._forwarded
        self._forwarded = {}
        for item in forwarded.values():
            self._context.refuse(item[0], "lost")

    def on_wake(self) -> None:
        """Retry unanswered requests, and fail them after `election_s`."""
        context = self._context
        if context.now < self.wake_at:
            return
        for number, (ticket, lease, started_at, retry_at) in list(self._forwarded.items()):
            if context.now >= started_at + context.config.election_s:
                del self._forwarded[number]
                context.refuse(ticket, "lost")
            elif context.now >= retry_at:
                self._forwarded[number] = (ticket, lease, started_at, context.now + 2 * context.config.heartbeat_s)
                context.send(context.leader, ReadRequest(context.term, number, lease))
