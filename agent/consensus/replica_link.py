"""Chooses the replica to which an agent without one keeps its stream of queries, and learns from it who leads.

The link prefers the leader, which answers soonest, but moves only to a replica that has just answered a probe better than the current
one. Each answer names the stream, which the replica renames whenever it may have lost a message. After a move or a new name, the open
queries are sent again. An idle agent sends no probes while gossip names its replica as the leader.

It counts polls instead of reading a clock, so that a stall of this process is not taken for the replica's.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Final

from agent.consensus.messages import CommandResult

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
    """`probe(name)` sends a probe, whose result must be passed to `on_probe_result`."""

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
