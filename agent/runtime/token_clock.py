"""Lets a busy agent pass on the tokens of all its streams together, since waking up costs more than a token."""

import asyncio
from collections.abc import Callable
from time import monotonic, process_time, time
from typing import Final

INTERVAL_S: Final = 0.1
"""Ticks fall on multiples of this on the wall clock, so that all agents tick together."""
BUSY_SHARE: Final = 0.25
"""An agent that uses more of a core than this is busy."""
CALM_SHARE: Final = 0.15
"""It stays busy down to this share, because joining tokens itself lowers its load."""
SAMPLE_S: Final = 1.0
EARLY_S: Final = 0.002
"""A timer may fire this much early, which must not repeat its tick."""


class TokenClock:
    """Measures the agent's load, and ticks while a stream waits."""

    def __init__(self) -> None:
        self._waiting: list[Callable[[], None]] = []
        self._sampled_at = monotonic()
        self._cpu_s = process_time()
        self._is_busy = False

    def is_busy(self) -> bool:
        """Return whether the agent was busy in about the last second. An older load does not count."""
        elapsed_s = monotonic() - self._sampled_at
        if elapsed_s >= SAMPLE_S:
            used_s = process_time() - self._cpu_s
            share = CALM_SHARE if self._is_busy else BUSY_SHARE
            self._is_busy = elapsed_s < 2 * SAMPLE_S and used_s > share * elapsed_s
            self._sampled_at += elapsed_s
            self._cpu_s += used_s
        return self._is_busy

    def at_next_tick(self, callback: Callable[[], None]) -> None:
        if not self._waiting:
            delay_s = INTERVAL_S - time() % INTERVAL_S
            asyncio.get_running_loop().call_later(delay_s if delay_s > EARLY_S else INTERVAL_S, self._tick)
        self._waiting.append(callback)

    async def wait_for_tick(self) -> None:
        ticked = asyncio.Event()
        self.at_next_tick(ticked.set)
        await ticked.wait()

    def _tick(self) -> None:
        loop = asyncio.get_running_loop()
        for callback in self._waiting:
            loop.call_soon(callback)  # one that fails must not strand the other streams
        self._waiting.clear()
