"""A lower bound on each session's expiry, from responses and the local clock.

After a restart or partition the local state machine may not know that a session ended. But every command renews its session at a time
the leader reads after the command was sent, and machine time runs no faster than real clocks.
"""

from math import inf
from typing import Final

from agent.core.raft.config import RaftConfig

SESSIONS_MAX: Final = 1_024
"""Sessions that are remembered; of one that is not, the next command goes the ordered way."""
DECIDED_S: Final = RaftConfig().fast_timeout_s
"""A command has its place in the leader's log so soon after it was asked for, or is not decided by the fast path."""


class Renewals:
    def __init__(self, decided_s: float = DECIDED_S) -> None:
        self._decided_s = decided_s
        self._asked: dict[int, tuple[float, int]] = {}
        """When by a monotonic clock, and the state machine's revision then; the latest that was noted is the last."""

    def note(self, session: int, asked: float, revision: int) -> None:
        """A command under this session, asked for at that time, was executed by the leader's time, and answered with this revision."""
        self._asked[session] = max((asked, revision), self._asked.pop(session, (asked, revision)))
        if len(self._asked) > SESSIONS_MAX:
            del self._asked[next(iter(self._asked))]

    def clear(self) -> None:
        self._asked.clear()

    def reach(self, session: int, ttl_ms: int, now: float, revision: int) -> bool:
        """Whether the session is still there when a command that is asked for now is executed, however much later than it is answered.
        Half of its time is left for clocks that differ. `revision`: of the own state machine, which has at least what the last answer
        came from, or says nothing of how full the group's is."""
        asked, least = self._asked.get(session, (-inf, 0))
        return revision >= least and 2000.0 * (now + self._decided_s - asked) <= ttl_ms
