"""Response timeouts, idle timeouts and reconnect backoff for the coordinator connection.

Thousands of agents may reconnect together, so the delays have jitter and grow after each failure.
"""

from random import Random
from typing import Final

from agent.core.backoff import Backoff

ANSWER_S: Final = 5.0
"""Initial connect and response timeout, after which the next coordinator is tried. It doubles on repeated timeouts."""
ANSWER_MAX_S: Final = 40.0
RECONNECT_S: Final = 1.0
"""Connect timeout for the leader that was just lost. It is short because that leader may be dead."""
PAUSE_FIRST_S: Final = 0.1
PAUSE_MAX_S: Final = 2.0
"""Maximum of the exponential backoff between rounds over all known coordinators."""
AFTER_MAX_S: Final = 60.0
"""Cap on the retry delay that a coordinator can request."""
SILENCES_MAX: Final = 3
"""Maximum doublings of the idle timeout, which starts at about one lease. It doubles because the coordinator may just be busy."""
BACKOFF_RESET_S: Final = 60.0
"""A connection that lasts this long resets the doubling."""


class Timeouts:
    """One agent's timeouts. `spread_s` is the reconnect window that the coordinator sets for the fleet's size."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._answer = Backoff(ANSWER_S, ANSWER_MAX_S)
        self.silence_s = 0.0
        """Idle timeout, after which the connection is dropped."""
        self.spread_s = 0.0
        self.after_s = 0.0
        """Delay before the next round, as requested by a coordinator."""
        self._pause = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        self._silences = 0

    @property
    def answer_s(self) -> float:
        """The connect and response timeout."""
        return self._answer.delay_s

    def timed_out(self) -> None:
        """Double the response timeout."""
        self._answer.grow()

    def welcomed(self, lease_s: float) -> None:
        """Reset the backoff after registering with a leader."""
        self._answer.reset()
        self._pause.reset()
        self.silence_s = lease_s * (1.0 + 0.5 * self._random.random()) * 2.0**self._silences

    def silent(self, held_s: float) -> None:
        """Record an idle timeout on a connection that lasted `held_s`."""
        self._silences = 1 if held_s > BACKOFF_RESET_S else min(self._silences + 1, SILENCES_MAX)

    def lost_s(self) -> float:
        """Return the delay after losing an established connection."""
        return self._random.random() * max(self.spread_s, PAUSE_FIRST_S)

    def retry_delay_s(self) -> float:
        """Return the delay after a round in which no coordinator accepted the agent."""
        self._pause.max_s = max(PAUSE_MAX_S, self.spread_s)
        wait_s = self._random.random() * self._pause.next_s() + min(self.after_s, AFTER_MAX_S)
        self.after_s = 0.0
        return wait_s
