"""Holds the requests about personas until every partition has left the first layout."""

import asyncio
from contextlib import suppress
from typing import Final

from agent.documents.interface.routes import Requests
from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import NotOwnerError, ReplicaStatus
from agent.documents.stored_names import InternalCollection
from agent.roleplay.chat.migrations.first_layout import move_progress
from agent.roleplay.chat.migrations.mover import Mover
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.ticks import next_tick

POLL_S: Final = 0.1
SWEEP_INTERVAL_S: Final = 1.0
REPORT_INTERVAL_S: Final = 5.0


class Migration:
    """Migrates the store's personas. Until it has, they are in `Requests.migrating`."""

    def __init__(self, requests: Requests, scanner: Scanner) -> None:
        self._requests = requests
        self._service = requests.service
        self._mover = Mover(requests, scanner)
        self._is_done = asyncio.Event()
        requests.migrating[COLLECTION] = self._wait
        requests.status.contributors.append(self._add_status)

    def _add_status(self, report: ReplicaStatus) -> None:
        if not self._service.state.has_received(COLLECTION):
            report["personas"] = "unused"
        else:
            report["personas"] = "by_user" if self._is_done.is_set() else "moving"

    async def _wait(self, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                await self._is_done.wait()
        except TimeoutError:
            detail = "the personas of an earlier release are being migrated; the agent's log shows the progress"
            raise ApiError(503, "catching_up", detail, NO) from None

    async def run(self) -> None:
        """Migrate, and then sleep until a partition opens or old data may have arrived. Runs until cancelled."""
        service = self._service
        await service.wait_for(lambda: service.has_joined, None)
        if self._pending_partitions():
            await self._wait_for_gossip()
            await self._migrate()
        del self._requests.migrating[COLLECTION]
        self._is_done.set()
        while True:
            await self._mover.wait_until_due()
            await next_tick(SWEEP_INTERVAL_S)
            await self._mover.sweep_all()

    async def _wait_for_gossip(self) -> None:
        """Give an agent that has joined members of an unsupported release the time to exit, before it changes their layout."""
        network = self._service.network
        while network is not None and not network.has_settled:
            if self._service.state.has_received(InternalCollection.PERSONA_LAYOUT):
                return
            await next_tick(POLL_S)

    def _pending_partitions(self) -> list[int]:
        state = self._service.state
        used = (partition for partition in ids.ALL_PARTITIONS if state.clock(partition, COLLECTION).seen)
        return [partition for partition in used if not move_progress(state.flags, partition).is_complete]

    async def _migrate(self) -> None:
        """Each owner sweeps its own partitions, and waits for the others."""
        service = self._service
        reporting = asyncio.create_task(self._report_progress())
        try:
            while True:
                await self._mover.sweep_all()
                with suppress(ApiError, NotOwnerError):  # the service logs storage failures
                    await service.worker.submit(service.worker.engine.store.load_flags, fresh=True)
                    if service.database.is_full and not await self._mover.has_work(self._pending_partitions()):
                        break  # a full or read-only database cannot record that
                if not self._pending_partitions():
                    break
                await next_tick(POLL_S)
        finally:
            reporting.cancel()
        if self._mover.moved_documents:
            service.log.info("personas_migrated", documents=self._mover.moved_documents)

    async def _report_progress(self) -> None:
        while True:
            await asyncio.sleep(REPORT_INTERVAL_S)
            left = len(self._pending_partitions())
            self._service.log.info("personas_migrating", documents=self._mover.moved_documents, partitions_left=left)
