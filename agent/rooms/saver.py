"""Writes a room's edits to storage in batches, and keeps them in memory while storage fails."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pycrdt import merge_updates

from agent.rooms.interfaces import RoomError

INTERVAL_S: Final = 0.2
"""The first edit after a pause is written at once; continuous editing is written this often."""
RETRY_S: Final = 1.0
MERGE_FAN_IN: Final = 32


def merge(updates: list[bytes]) -> bytes:
    """Merge as a tree, because `merge_updates` is quadratic in its number of arguments."""
    while len(updates) > 1:
        updates = [merge_updates(*updates[start : start + MERGE_FAN_IN]) for start in range(0, len(updates), MERGE_FAN_IN)]
    return updates[0]


class Saver:
    def __init__(self, write: Callable[[bytes], Awaitable[None]], on_error: Callable[[RoomError], None]) -> None:
        self.unsaved_bytes = 0
        self.task: asyncio.Task[None] | None = None
        self._write = write
        self._on_error = on_error
        self._unsaved: list[bytes] = []
        self._waiters: list[Callable[[], None]] = []

    def add(self, update: bytes) -> None:
        self._unsaved.append(update)
        self.unsaved_bytes += len(update)
        if self.task is None:
            self.task = asyncio.create_task(self._run())

    def when_saved(self, callback: Callable[[], None]) -> None:
        """Call back once every update added so far is durable."""
        if self._unsaved:
            self._waiters.append(callback)
        else:
            callback()

    async def _run(self) -> None:
        while self._unsaved:
            batch, waiting = self._unsaved.copy(), len(self._waiters)
            try:
                await self._write(merge(batch))
            except RoomError as error:
                self._on_error(error)
                await asyncio.sleep(RETRY_S)
                continue
            del self._unsaved[: len(batch)]
            self.unsaved_bytes -= sum(map(len, batch))
            if not self._unsaved:
                waiting = len(self._waiters)
            saved, self._waiters = self._waiters[:waiting], self._waiters[waiting:]
            for callback in saved:
                callback()
            await asyncio.sleep(INTERVAL_S)
        self.task = None
