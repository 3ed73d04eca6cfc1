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


async def retire_closed_regions(service: DocumentService, status: Status, retired_regions: Callable[[], Awaitable[set[str]]]) -> None:
    """Runs until cancelled. The replica's leader queries the global group, and only while a replica is lost."""
    loop = asyncio.get_running_loop()
    while True:
        await asyncio.sleep(until_tick(loop.time(), INTERVAL_S))
        if not service.state.leads or not _lost_elsewhere(service, status):
            continue
        with suppress(ApiError, NotOwnerError, TimeoutError):
            regions = await retired_regions()
            for lost in _lost_elsewhere(service, status):
                if lost.region in regions:
                    await service.worker.submit(partial(service.worker.engine.replicator.retire, lost.replica), Phase.WRITE)
                    service.log.info("documents_replica_retired", replica=lost.replica, peer_region=lost.region)


def _lost_elsewhere(service: DocumentService, status: Status) -> list[Progress]:
    lost = filter(status.is_lost, service.replicas)
    return [known.progress for known in lost if known.progress.region != service.region]
