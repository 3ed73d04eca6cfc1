"""Has a gateway announce the retired regions, so that key rotations and purges stop reporting them as unreachable."""

import asyncio
from contextlib import suppress
from typing import Final

from agent.cluster.node import ClusterNode
from agent.consensus.state.retired_regions import RetiredRegions
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import until_tick

INTERVAL_S: Final = 2.0


async def announce_retired_regions(node: ClusterNode, retired: RetiredRegions) -> None:
    """Runs until cancelled. It queries the global group only while a region is unreachable."""
    loop = asyncio.get_running_loop()
    while True:
        await asyncio.sleep(until_tick(loop.time(), INTERVAL_S))
        gateway = node.gateway
        if gateway is not None and (unexplained := node.regions.unreachable().difference(gateway.retired)):
            with suppress(ApiError, TimeoutError):
                names = await retired.names()
                gateway.retired.extend(sorted(names & unexplained))
