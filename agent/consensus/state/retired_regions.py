"""The regions that an operator has closed for good, as keys of the global group. Every method raises ApiError without a quorum."""

import asyncio
from typing import Final

from agent.consensus.machine.commands import Delete, Put
from agent.consensus.state.api import StateApi
from agent.consensus.state.client import StateClient
from agent.runtime.api.errors import ApiError

PREFIX: Final = b"pilotfish/documents/_regions/retired/"
TIMEOUT_S: Final = 10.0
RETRY_S: Final = 0.25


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


def _deadline() -> float:
    return asyncio.get_running_loop().time() + TIMEOUT_S
