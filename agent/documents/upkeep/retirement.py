"""Retires the replicas of a region that an operator has closed for good, once they have stopped.

Silence from another region may be a partition, so only the operator's command ends the wait for it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from agent.documents.engine.jobs import Phase
from agent.documents.replication.core.messages import Progress
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import until_tick

INTERVAL_S: Final = 2.0


class RegionRetirement:
    def __init__(self, service: DocumentService, status: Status, retired_regions: Callable[[], Awaitable[set[str]]]) -> None:
        self._service = service
        self._status = status
        self._retired_regions = retired_regions

    async def run(self) -> None:
        """Runs until cancelled. The replica's leader queries the global group, and only while a replica is lost."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(until_tick(loop.time(), INTERVAL_S))
            if self._service.state.leads and self._lost_elsewhere():
                with suppress(ApiError, NotOwnerError, TimeoutError):
                    await self._retire_in(await self._retired_regions())

    def _lost_elsewhere(self) -> list[Progress]:
        lost = filter(self._status.is_lost, self._service.replicas)
        return [known.progress for known in lost if known.progress.region != self._service.region]

    async def _retire_in(self, regions: set[str]) -> None:
        for lost in self._lost_elsewhere():
            if lost.region in regions:
                await self._service.worker.submit(partial(self._retire, lost.replica), Phase.WRITE)
                self._service.log.info("documents_replica_retired", replica=lost.replica, peer_region=lost.region)

    def _retire(self, replica: str) -> None:
        self._service.worker.engine.replicator.retire(replica)
