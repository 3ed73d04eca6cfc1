"""Makes an agent's rooms relay and save together, so that they share network writes and commits."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

SAVE_INTERVAL_S: Final = 0.2
"""All agents save at multiples of this on the wall clock."""
RELAY_PAUSE_S: Final = 0.008
"""An edit after a longer pause is relayed at once."""


class RoomClock:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._saves: list[Callable[[], None]] = []
        self._relays: list[Callable[[], None]] = []
        self._relay_at = 0.0

    def at_next_save(self, callback: Callable[[], None]) -> None:
        if not self._saves:
            self._loop.call_later(SAVE_INTERVAL_S - time.time() % SAVE_INTERVAL_S, self._save)
        self._saves.append(callback)

    def at_next_relay(self, callback: Callable[[], None]) -> None:
        if not self._relays:
            self._loop.call_at(self._relay_at, self._relay)
        self._relays.append(callback)

    def _save(self) -> None:
        callbacks, self._saves = self._saves, []
        for callback in callbacks:
            callback()

    def _relay(self) -> None:
        self._relay_at = self._loop.time() + RELAY_PAUSE_S
        callbacks, self._relays = self._relays, []
        for callback in callbacks:
            callback()
