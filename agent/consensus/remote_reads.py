"""Sends the queries of an agent without a replica, and sends them again whenever its `ReplicaLink` starts a new stream.

Queries and responses are opaque bytes here; `agent.consensus.state` defines them. A query changes nothing, so the first response from
any replica ends it.
"""

import asyncio
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from typing import Final

from agent.consensus.messages import CommandResult, Queries, Query

WAITING_MAX: Final = 10_000
"""Limit on open queries, not counting held ones: their callers have limits of their own."""
POLL_S: Final = 0.1
BULK_BYTES: Final = 65_536
BACKLOG_S: Final = 5.0
"""For this long after a response of `BULK_BYTES`, others may be queued behind it. A held query that started over would lose its place."""
HELD_S_MAX: Final = 300.0
REPLICA_FAILURES: Final = frozenset(("timeout", "stopped", "off"))
"""Failures of one replica, or of one moment. The query is sent again until its deadline."""

Answer = Callable[[str, bytes], None]
"""Called once, with ("", response) or (reason, b"")."""
SILENT_POLLS: Final = 2
"""A replica is silent once a probe has gone unanswered for this many polls."""
BACKGROUND_POLLS: Final = 4
"""Polls between probes, unless a request is overdue."""
TRUSTED_POLLS: Final = BACKGROUND_POLLS + SILENT_POLLS
"""For how long a replica's report of the leader takes precedence over gossip."""
_BROKEN_STREAM: Final = b"broken"


class Rank(IntEnum):
    """What a replica can do for this agent."""

    SILENT = 0
    LEADERLESS = 1
    """It serves only stale reads."""
    FOLLOWING = 2
    LEADING = 3


class Demand(IntEnum):
    """How much this agent depends on its replica at the moment."""

    NONE = 0
    BACKGROUND = 1
    URGENT = 2


class ReplicaLink:
    """Chooses the replica to which an agent without one keeps its stream of queries, and learns from it who leads.

    The link prefers the leader, which answers soonest, but moves only to a replica that has just answered a probe better than the current
    one. Each answer names the stream, which the replica renames whenever it may have lost a message. After a move or a new name, the open
    queries are sent again. An idle agent sends no probes while gossip names its replica as the leader.

    It counts polls instead of reading a clock, so that a stall of this process is not taken for the replica's.
    `probe(name)` sends a probe, whose result must be passed to `on_probe_result`.
    """

    def __init__(self, probe: Callable[[str], None]) -> None:
        self.replica = ""
        self.rank = Rank.SILENT
        self.resenders: list[Callable[[], None]] = []
        """Called when `replica` may not have the open queries."""
        self._probe = probe
        self._stream = _BROKEN_STREAM
        self._reported_leader = ""
        self._advertised_leader = ""
        self._replicas: list[str] = []
        self._demand = Demand.NONE
        self._polls = 0
        self._probed_at = -BACKGROUND_POLLS
        self._answered_at = 0
        self._unanswered_since: int | None = None

    @property
    def has_leader(self) -> bool:
        return self.rank >= Rank.FOLLOWING

    @property
    def leader(self) -> str:
        """The leader that the replica has named recently, or an empty string."""
        is_recent = self._polls - self._answered_at <= TRUSTED_POLLS
        return self._reported_leader if self.has_leader and is_recent else ""

    def want(self, demand: Demand) -> None:
        self._demand = max(self._demand, demand)

    def poll(self, replicas: list[str], advertised_leader: str) -> None:
        """`replicas` are those that this agent can send to."""
        self._polls += 1
        has_new_replica = not set(replicas) <= set(self._replicas)
        self._replicas, self._advertised_leader = replicas, advertised_leader
        is_overdue = self._unanswered_since is not None and self._polls - self._unanswered_since >= SILENT_POLLS
        if self.rank > Rank.SILENT and (is_overdue or self.replica not in replicas):
            self._seek_replacement()
        elif self._is_probe_due() or (has_new_replica and self.rank < Rank.LEADING):
            self._send_probes()

    def lost(self, name: str) -> None:
        """Note that recent messages to or from this agent may have been lost."""
        if name == self.replica:
            self._stream = _BROKEN_STREAM
            if self.rank > Rank.SILENT:
                self._seek_replacement()

    def on_probe_result(self, name: str, result: CommandResult) -> None:
        rank = self._rank_of(name, result)
        if name != self.replica and rank <= self.rank:
            return
        is_new_stream = name != self.replica or result.outcome != self._stream
        self.replica, self.rank, self._stream = name, rank, result.outcome
        self._reported_leader = result.leader
        self._answered_at, self._unanswered_since = self._polls, None
        if is_new_stream:
            for resend in self.resenders:
                resend()

    def _rank_of(self, name: str, result: CommandResult) -> Rank:
        if result.reason in ("off", "stopped"):
            return Rank.SILENT
        if not result.leader:
            return Rank.LEADERLESS
        return Rank.LEADING if result.leader == name else Rank.FOLLOWING

    def _is_probe_due(self) -> bool:
        if self._demand == Demand.URGENT:
            return True
        is_settled = self.rank == Rank.LEADING and self.replica == self._advertised_leader
        if is_settled and self._demand == Demand.NONE:
            return False
        return self._polls - self._probed_at >= BACKGROUND_POLLS

    def _seek_replacement(self) -> None:
        self.rank = Rank.SILENT
        self._send_probes()

    def _send_probes(self) -> None:
        self._demand = Demand.NONE
        self._probed_at = self._polls
        if self._unanswered_since is None:
            self._unanswered_since = self._polls
        for name in self._replicas:
            if not self.has_leader or name in (self.replica, self._reported_leader, self._advertised_leader):
                self._probe(name)


@dataclass(slots=True)
class _OpenQuery:
    query: Query
    answer: Answer
    started_at: float
    deadline: float


class RemoteReader:
    """`send(name, message)` sends to a replica. Its results must be passed to `take_results`."""

    def __init__(self, link: ReplicaLink, send: Callable[[str, Queries], bool]) -> None:
        self._link = link
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._reads: dict[int, _OpenQuery] = {}
        self._held: dict[int, _OpenQuery] = {}
        self._failed: set[int] = set()
        self._backlog_until = 0.0
        # A replica may still answer the held queries of this agent's previous process.
        self._last_ticket = secrets.randbelow(2**62)
        self._timer: asyncio.TimerHandle | None = None
        link.resenders.append(self._resend_all)

    def query(
        self, question: bytes, consistency: str, answer: Answer, timeout_s: float, max_staleness_s: float, hold_s: float
    ) -> Callable[[], None]:
        """Send a query, and return a function that cancels it. `answer` is called at most once, never synchronously."""
        if not hold_s and len(self._reads) >= WAITING_MAX:
            return self._loop.call_soon(answer, "busy", b"").cancel
        self._last_ticket += 1
        ticket, now = self._last_ticket, time.monotonic()
        bound_s = max_staleness_s if consistency == "stale" else None
        query = Query(ticket, consistency != "linearizable" and bound_s is None, question, bound_s, timeout_s)
        table = self._held if hold_s else self._reads
        table[ticket] = _OpenQuery(query, answer, now, now + timeout_s + hold_s)
        self._transmit(query)
        self._link.want(Demand.BACKGROUND)
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._poll)
        return partial(self._cancel, ticket)

    def take_results(self, results: tuple[CommandResult, ...]) -> None:
        for result in results:
            if result.reason in REPLICA_FAILURES:
                self._failed.add(result.ticket)
            else:
                if len(result.outcome) >= BULK_BYTES:
                    self._backlog_until = time.monotonic() + BACKLOG_S
                self._end(result.ticket, result.reason, result.outcome)

    def _transmit(self, query: Query) -> None:
        if self._link.replica:
            self._send(self._link.replica, Queries((query,)))

    def _resend_all(self) -> None:
        self._failed.clear()
        for opened in (*self._reads.values(), *self._held.values()):
            self._transmit(opened.query)

    def _cancel(self, ticket: int) -> None:
        if self._reads.pop(ticket, None) or self._held.pop(ticket, None):
            self._withdraw(ticket)

    def _withdraw(self, ticket: int) -> None:
        """Spare the replica and the link a response that nobody awaits."""
        self._transmit(Query(ticket, lease=True, question=b""))

    def _end(self, ticket: int, reason: str, data: bytes) -> None:
        opened = self._reads.pop(ticket, None) or self._held.pop(ticket, None)
        if opened is not None:
            opened.answer(reason, data)

    def _poll(self) -> None:
        now = time.monotonic()
        self._timer = None
        is_overdue = any(now - opened.started_at >= POLL_S for opened in self._reads.values())
        self._link.want(Demand.URGENT if is_overdue else Demand.BACKGROUND)
        failed, self._failed = self._failed, set()
        for ticket in failed:
            if opened := self._reads.get(ticket) or self._held.get(ticket):
                self._transmit(opened.query)
        expired = [opened.query for opened in self._reads.values() if opened.deadline <= now]
        expired += [opened.query for opened in self._held.values() if opened.deadline <= now and not self._may_be_queued(opened, now)]
        if self._reads or self._held:
            self._timer = self._loop.call_later(POLL_S, self._poll)
        for query in expired:
            self._withdraw(query.ticket)
            self._end(query.ticket, "timeout" if query.max_staleness_s is None else "stale", b"")

    def _may_be_queued(self, held: _OpenQuery, now: float) -> bool:
        return now < self._backlog_until and now - held.started_at < HELD_S_MAX

    def stop(self) -> None:
        for ticket in (*self._reads, *self._held):
            self._end(ticket, "stopped", b"")
        if self._timer is not None:
            self._timer.cancel()
