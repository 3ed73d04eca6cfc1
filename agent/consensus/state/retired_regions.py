"""The regions that an operator has closed for good, as keys of the global group. Reads and changes raise ApiError without a quorum."""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from agent.consensus.machine.commands import Delete, Put
from agent.consensus.state.api import StateApi
from agent.consensus.state.client import StateClient
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import until_tick

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode

PREFIX: Final = b"pilotfish/documents/_regions/retired/"
TIMEOUT_S: Final = 10.0
RETRY_S: Final = 0.25
ANNOUNCE_S: Final = 2.0


class RetiredRegions:
    def __init__(self, global_state: StateApi) -> None:
        self._store = StateClient(global_state)

    async def names(self) -> set[str]:
        """Waits for a leader, since operators add regions just after a recovery."""
        deadline = _deadline()
        while True:
            try:
                return {item.key.removeprefix(PREFIX).decode() async for item in self._store.scan(PREFIX, deadline)}
            except ApiError:
                if self._store.now() + RETRY_S > deadline:
                    raise
            await asyncio.sleep(RETRY_S)

    async def add(self, region: str) -> None:
        await self._store.submit(Put(PREFIX + region.encode(), b""), _deadline())

    async def discard(self, region: str) -> None:
        if region in await self.names():
            await self._store.submit(Delete(PREFIX + region.encode()), _deadline())

    async def announce(self, node: ClusterNode) -> None:
        """Have a gateway announce the retired regions, so that key rotations and purges stop reporting them as unreachable.

        Runs until cancelled. It queries the global group only while a region is unreachable.
        """
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(until_tick(loop.time(), ANNOUNCE_S))
            gateway = node.gateway
            if gateway is not None and (unexplained := node.regions.unreachable().difference(gateway.retired)):
                with suppress(ApiError, TimeoutError):
                    names = await self.names()
                    gateway.retired.extend(sorted(names & unexplained))


def _deadline() -> float:
    return asyncio.get_running_loop().time() + TIMEOUT_S
