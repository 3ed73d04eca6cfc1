"""Response timeouts, idle timeouts and reconnect backoff for the coordinator connection.

Thousands of agents may reconnect together, so the delays have jitter and grow after each failure.
"""

from random import Random
from typing import Final

ANSWER_S: Final = 5.0
"""A coordinator that has not taken the connection, or has not answered, after so long is left for the next; twice as long each time."""
ANSWER_MAX_S: Final = 40.0
PAUSE_FIRST_S: Final = 0.1
PAUSE_MAX_S: Final = 2.0
"""Between two rounds over all coordinators that are known, doubled from the first on."""
AFTER_MAX_S: Final = 60.0
"""No coordinator can ask for a longer pause."""
SILENCES_MAX: Final = 3
"""A coordinator that was silent for a lease is left. It may be a busy one: each time in a row it is given twice as long."""
CALM_S: Final = 60.0
"""A connection that lasted so long ends such a row."""


class Timeouts:
    """Of one agent. spread_s: the coordinator's word for how long a fleet of this size takes to come back."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.answer_s = ANSWER_S
        self.silence_s = 0.0
        """After so long without a word the coordinator is given up."""
        self.spread_s = 0.0
        self.after_s = 0.0
        """What a coordinator asked to wait before the next round."""
        self._pause_s = PAUSE_FIRST_S
        self._silences = 0

    def timed_out(self) -> None:
        """No answer in time."""
        self.answer_s = min(self.answer_s * 2.0, ANSWER_MAX_S)

    def welcomed(self, lease_s: float) -> None:
        """A coordinator that leads has let us in."""
        self.answer_s = ANSWER_S
        self._pause_s = PAUSE_FIRST_S
        self.silence_s = lease_s * (1.0 + 0.5 * self._random.random()) * 2.0**self._silences

    def silent(self, held_s: float) -> None:
        """It was given up, after a connection of so long."""
        self._silences = 1 if held_s > CALM_S else min(self._silences + 1, SILENCES_MAX)

    def lost_s(self) -> float:
        """To wait after a connection that stood."""
        return self._random.random() * max(self.spread_s, PAUSE_FIRST_S)

    def vain_s(self) -> float:
        """To wait after a round in which nobody let us in."""
        wait_s = self._random.random() * self._pause_s + min(self.after_s, AFTER_MAX_S)
        self.after_s = 0.0
        self._pause_s = min(self._pause_s * 2.0, max(PAUSE_MAX_S, self.spread_s))
        return wait_s
