"""The deterministic event scheduler: runs callbacks by time, breaking ties by scheduling order."""

from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Any
from zlib import crc32

MASK = (1 << 64) - 1
CALLS_PER_INSTANT_MAX = 1_000_000
"""This many calls without time advancing are treated as an infinite loop."""


class Engine:
    """`random` is the run's only source of randomness. `trace` hashes all events, so equal seeds give equal traces."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.now = 0.0
        self.trace = 0
        self.events = 0
        self._order = 0
        self._calls: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []

    def at(self, when: float, call: Callable[..., None], *args: Any) -> None:
        """Schedule a call. One scheduled in the past runs next."""
        self._order += 1
        heappush(self._calls, (when, self._order, call, args))

    def after(self, seconds: float, call: Callable[..., None], *args: Any) -> None:
        self.at(self.now + seconds, call, *args)

    def run(self, until: float) -> None:
        """Advance time to `until`. Exceptions are annotated with the seed and the time."""
        calls = self._calls
        still = 0
        try:
            while calls and calls[0][0] <= until:
                when, _, call, args = heappop(calls)
                if when > self.now:
                    self.now = when
                    still = 0
                else:
                    still += 1
                    assert still < CALLS_PER_INSTANT_MAX, "time stands still"
                self.events += 1
                call(*args)
        except Exception as error:
            error.add_note(f"simulated: seed {self.seed}, at {self.now:.6f} s, event {self.events}")
            raise
        self.now = max(self.now, until)

    def mark(self, number: int) -> None:
        """Mix a number and the current time into the trace."""
        self.trace = (self.trace * 0x100000001B3 + int(self.now * 1e6) * 8191 + number) & MASK

    def mark_text(self, text: str) -> None:
        # Not hash(), which differs from process to process.
        self.mark(crc32(text.encode()))
