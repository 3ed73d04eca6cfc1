"""Writes a room's edits to storage in batches, and keeps them in memory while storage fails."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import accumulate
from typing import Final

from agent.core.yjs.update import Update, merge
from agent.rooms.interfaces import RoomError

INTERVAL_S: Final = 0.2
"""The first edit after a pause is written at once; continuous editing is written this often."""
BATCH_BYTES: Final = 1024 * 1024
RETRY_S: Final = 1.0


class Saver:
    def __init__(self, write: Callable[[bytes], Awaitable[None]], on_error: Callable[[RoomError], None]) -> None:
        self.unsaved_bytes = 0
        self.task: asyncio.Task[None] | None = None
        self._write = write
        self._on_error = on_error
        self._unsaved: list[Update] = []
        self._waiters: list[tuple[int, Callable[[], None]]] = []
        self._saved = 0

    def add(self, update: Update) -> None:
        self._unsaved.append(update)
        self.unsaved_bytes += update.size
        if self.task is None:
            self.task = asyncio.create_task(self._run())

    def when_saved(self, callback: Callable[[], None]) -> None:
        """Call back once every update added so far is durable."""
        if self._unsaved:
            self._waiters.append((self._saved + len(self._unsaved), callback))
        else:
            callback()

    async def _run(self) -> None:
        while self._unsaved:
            fitting = sum(size <= BATCH_BYTES for size in accumulate(update.size for update in self._unsaved))
            batch = self._unsaved[: max(fitting, 1)]
            try:
                await self._write(merge(batch).encode())
            except RoomError as error:
                self._on_error(error)
                await asyncio.sleep(RETRY_S)
                continue
            del self._unsaved[: len(batch)]
            self.unsaved_bytes -= sum(update.size for update in batch)
            self._saved += len(batch)
            while self._waiters and self._waiters[0][0] <= self._saved:
                self._waiters.pop(0)[1]()
            await asyncio.sleep(INTERVAL_S)
        self.task = None
