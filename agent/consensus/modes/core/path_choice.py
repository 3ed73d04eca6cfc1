"""Chooses between the fast and the ordered path for each command, from the latency that this member has measured on both. No I/O.

The fast path saves a round trip, but costs more messages. It saves nothing between close voters, on a contended key, or while a voter
is down. Both paths are safe in a fast epoch, so the choice needs no agreement and can change with every command.
"""

from typing import Final

GAIN: Final = 0.25
"""The share of the latency that the fast path must save."""
FAST_PROBE_EVERY: Final = 16
ORDERED_PROBE_EVERY: Final = 128
"""A probe of the ordered path is rarer, because it costs its command a round trip."""
PROBE_INTERVAL_S: Final = 0.1
"""Keeps probes rare on a busy member."""
WEIGHT: Final = 0.125
PROBE_WEIGHT: Final = 0.5


class PathChoice:
    def __init__(self) -> None:
        self._latency_s = {True: 0.0, False: 0.0}
        """The smoothed latency, by whether the path is the fast one."""
        self._prefers_fast = False
        self._since_probe = 0
        self._probe_at = 0.0

    def wants_fast(self, now: float) -> bool:
        every = ORDERED_PROBE_EVERY if self._prefers_fast else FAST_PROBE_EVERY
        is_probe = self._since_probe >= every and now >= self._probe_at
        return self._prefers_fast != is_probe

    def sent(self, now: float, is_fast: bool) -> None:
        """A command took this path. It may not have been eligible for the wanted one."""
        if is_fast == self._prefers_fast:
            self._since_probe += 1
        else:
            self._since_probe = 0
            self._probe_at = now + PROBE_INTERVAL_S

    def finished(self, is_fast: bool, latency_s: float) -> None:
        before_s = self._latency_s[is_fast] or latency_s
        weight = WEIGHT if is_fast == self._prefers_fast else PROBE_WEIGHT
        self._latency_s[is_fast] = before_s + weight * (latency_s - before_s)
        self._prefers_fast = self._latency_s[True] < (1.0 - GAIN) * self._latency_s[False]
