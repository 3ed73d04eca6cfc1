"""Tells whether all of a name's data lies in the name's partition, as it does once personas are spread by user."""

import asyncio
from contextlib import suppress
from typing import Final

from agent.chat.personas.ownership import move_progress
from agent.documents.interface.routes import Requests
from agent.documents.interface.service import NotOwnerError
from agent.documents.replication.core.partitions import PARTITIONS
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 0.5
STARTING_S: Final = 15.0
"""A new store has nothing to spread, but its owners take a moment to find that out."""


class Spreading:
    def __init__(self, requests: Requests) -> None:
        self.complete = asyncio.Event()
        self._requests = requests
        self._service = requests.service
        self._expected_by = requests.loop.time() + STARTING_S

    async def run(self) -> None:
        """Ends when spreading is complete."""
        await self._service.wait_for(lambda: self._service.has_joined, None)
        self._expected_by = self._requests.loop.time() + STARTING_S
        while True:
            with suppress(ApiError, NotOwnerError):  # the service logs storage failures
                await self._requests.layout.spread_if_unused()
                if not self._requests.layout.is_spread:
                    self._expected_by = 0.0
                elif await self._service.worker.submit(self._has_moved_all):
                    self.complete.set()
                    return
            await next_tick(INTERVAL_S)

    def _has_moved_all(self) -> bool:
        store = self._service.worker.engine.store
        store.load_flags()
        return all(move_progress(store.flags, partition).is_complete for partition in range(PARTITIONS))

    async def wait(self) -> bool:
        """Whether spreading is complete. Waits only just after the start."""
        if not self.complete.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout_at(self._expected_by):
                    await self.complete.wait()
        return self.complete.is_set()
