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
PATIENCE_S: Final = 5.0
"""How long the other replicas have to show that they have spread their personas, and gossip to drop an agent that has stopped."""
_REFUSAL: Final = (
    "agents of 0.8.0 serve personas that are not spread by user: {}; "
    "return this agent to 0.8.0 and run `pilotfish documents spread-personas` there, or stop all agents and then start this version"
)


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

    # -- agents of 0.8.0

    def _has_only_first_layout(self) -> bool:
        state = self._service.state
        return state.has_received(COLLECTION) and not state.has_received(InternalCollection.PERSONA_LAYOUT)

    async def refusal(self) -> str:
        """Why the agent must not start, and what the operator can do. Empty unless an agent of 0.8.0 serves the first layout.

        It waits for gossip only if this store has that layout too.
        """
        network = self._service.network
        deadline = self._requests.loop.time() + PATIENCE_S
        while network is not None and self._has_only_first_layout():
            if network.has_settled:
                peers = sorted(name for name, agent in network.agents.items() if agent.store.runs_0_8)
                if not peers:
                    break
                if self._requests.loop.time() > deadline:
                    return _REFUSAL.format(", ".join(peers[:10]))
            await next_tick(POLL_S)
        return ""

    # -- the migration

    async def run(self) -> None:
        """Migrate, and then keep moving what arrives in the first layout. Runs until cancelled."""
        service = self._service
        await service.wait_for(lambda: service.has_joined, None)
        if refusal := await self.refusal():  # a new replica has only now received the personas
            service.on_refused(refusal)
            return
        if self._pending_partitions():
            await self._migrate()
        del self._requests.migrating[COLLECTION]
        self._is_done.set()
        while True:
            await next_tick(SWEEP_INTERVAL_S)
            await self._mover.sweep_all()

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
