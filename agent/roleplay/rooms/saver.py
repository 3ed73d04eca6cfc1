"""Writes a room's edits to storage in batches, and keeps them in memory while storage fails."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from itertools import accumulate
from typing import Final

from agent.documents.yjs.update import Update, combined
from agent.roleplay.rooms.clock import SAVE_INTERVAL_S, RoomClock
from agent.roleplay.rooms.interfaces import RoomError

BATCH_BYTES: Final = 1024 * 1024
RETRY_S: Final = 1.0


class Saver:
    """Gathers one room's edits, and stores them in order."""

    def __init__(self, write: Callable[[bytes], Awaitable[None]], on_error: Callable[[RoomError], None], clock: RoomClock) -> None:
        self.unsaved_bytes = 0
        self.task: asyncio.Task[None] | None = None
        self._write = write
        self._on_error = on_error
        self._unsaved: list[Update] = []
        self._waiters: list[tuple[int, Callable[[], None]]] = []
        self._saved = 0
        self._clock = clock
        self._is_due = asyncio.Event()
        self._may_hurry_at = 0.0
        self._quiet_from = 0.0

    def add(self, update: Update) -> None:
        """The first edit after a pause is saved at once, and later ones together with the other rooms'."""
        self._unsaved.append(update)
        self.unsaved_bytes += update.size
        now = time.monotonic()
        if now >= self._quiet_from:
            self.hurry()
        self._quiet_from = now + SAVE_INTERVAL_S
        if self.task is None:
            self.task = asyncio.create_task(self._run())

    def when_saved(self, callback: Callable[[], None]) -> None:
        """Call back once every update added so far is durable."""
        if self._unsaved:
            self._waiters.append((self._saved + len(self._unsaved), callback))
            self.hurry()
        else:
            callback()

    def hurry(self) -> None:
        """Save without waiting for the other rooms, at most once in an interval."""
        now = time.monotonic()
        if self._unsaved and now >= self._may_hurry_at:
            self._may_hurry_at = now + SAVE_INTERVAL_S
            self._is_due.set()

    async def _run(self) -> None:
        while self._unsaved:
            self._clock.at_next_save(self._is_due.set)
            await self._is_due.wait()
            self._is_due = asyncio.Event()
            fitting = sum(size <= BATCH_BYTES for size in accumulate(update.size for update in self._unsaved))
            batch = self._unsaved[: max(fitting, 1)]
            try:
                await self._write(combined(batch).encode())
            except RoomError as error:
                self._on_error(error)
                await asyncio.sleep(RETRY_S)
                continue
            del self._unsaved[: len(batch)]
            self.unsaved_bytes -= sum(update.size for update in batch)
            self._saved += len(batch)
            while self._waiters and self._waiters[0][0] <= self._saved:
                self._waiters.pop(0)[1]()
        self.task = None
