"""Tells a lasting loss of the leader from an ordinary election."""

from typing import Final

ELECTION_TIMEOUTS: Final = 6
"""An election round takes one to two timeouts, so this allows for split votes."""
LOST_AFTER_MIN_S: Final = 5.0


class LeaderLoss:
    """Counts polls instead of reading a clock, so that a stall of this process is not taken for an outage."""

    def __init__(self, election_s: float, poll_s: float) -> None:
        self._polls_max = max(LOST_AFTER_MIN_S, ELECTION_TIMEOUTS * election_s) / poll_s
        self._polls_without_leader = 0
        self._had_leader = False

    def poll(self, has_leader: bool) -> None:
        if has_leader:
            self._had_leader = True
            self._polls_without_leader = 0
        elif self._had_leader:  # an agent that is starting has lost nothing
            self._polls_without_leader += 1

    @property
    def is_lasting(self) -> bool:
        return self._polls_without_leader >= self._polls_max
