"""A lower bound on each session's expiry, from responses and the local clock.

After a restart or partition the local state machine may not know that a session ended. But every command renews its session at a time
the leader reads after the command was sent, and machine time runs no faster than real clocks.
"""

from math import inf
from typing import Final

from agent.consensus.raft.config import RaftConfig

SESSIONS_MAX: Final = 1_024
"""Sessions tracked. The next command of an untracked session takes the ordered path."""
DECIDED_S: Final = RaftConfig().fast_timeout_s
"""A command that the fast path decides is in the leader's log within this time of its submission."""


class Renewals:
    def __init__(self, decided_s: float = DECIDED_S) -> None:
        self._decided_s = decided_s
        self._renewals: dict[int, tuple[float, int]] = {}
        """Session -> (monotonic submission time, revision), most recently updated last."""

    def note(self, session: int, submitted_at: float, revision: int) -> None:
        """Record that the leader stamped and executed a session command submitted at `submitted_at`, giving `revision`."""
        self._renewals[session] = max((submitted_at, revision), self._renewals.pop(session, (submitted_at, revision)))
        if len(self._renewals) > SESSIONS_MAX:
            del self._renewals[next(iter(self._renewals))]

    def clear(self) -> None:
        self._renewals.clear()

    def reach(self, session: int, ttl_ms: int, now: float, revision: int) -> bool:
        """Whether the session will still exist when a command submitted now executes, however long after its acknowledgement.

        Half the TTL is reserved for clock differences. The local `revision` must have reached that of the last response, or the local state
        says nothing about how full the group's is.
        """
        submitted_at, min_revision = self._renewals.get(session, (-inf, 0))
        return revision >= min_revision and 2000.0 * (now + self._decided_s - submitted_at) <= ttl_ms
