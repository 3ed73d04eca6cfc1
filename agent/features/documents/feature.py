"""Runs the agent's document replica and its APIs."""

import asyncio
import sys
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Final

from agent.documents.api import DocumentApi
from agent.documents.config import DocumentsConfig
from agent.documents.consistency import Consistency, Registers
from agent.documents.openapi import describe
from agent.documents.personas.api import PersonaApi
from agent.documents.requests import Requests
from agent.documents.service import DocumentService
from agent.documents.storage.database import Database
from agent.documents.storage.sqlite import SqliteDatabase
from agent.features.api.spec import API
from agent.features.cluster.spec import CLUSTER
from agent.features.consensus.spec import GLOBAL_STATE, STATE
from agent.features.control.spec import CONTROL
from agent.features.documents import metrics
from agent.features.documents.spec import DOCUMENTS
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.runtime.api.errors import ApiError

SWITCH_INTERVAL_S: Final = 0.0005
"""How long the event loop and the storage thread may keep the GIL from each other. The default, 5 ms, would dominate latency."""
DRAIN_S: Final = 2.0


class DocumentsFeature(Feature):
    async def start(self) -> None:
        agent, config = self.agent, self.agent.settings.documents
        assert config is not None
        sys.setswitchinterval(SWITCH_INTERVAL_S)
        self._tasks: list[asyncio.Task[None]] = []
        database, discovery = self._database(config), None
        if cluster := agent.get(CLUSTER):
            from agent.features.documents.discovery import ReplicaDiscovery

            discovery = ReplicaDiscovery(config, cluster)
            await discovery.listen()
        network = discovery.network if discovery else None
        service = self.service = DocumentService(config, database, agent.agent_id, agent.settings.agent.region, agent.log, network)
        try:
            await service.tick()
        except ApiError as error:
            # A database outage or a full disk may pass, and must not stop the proxy.
            if config.data and error.code != "full":
                await self.stop()
                raise OSError(f"documents.data: {error}") from None
        self._spawn(service.run())
        if discovery is not None:
            self._spawn(discovery.run(lambda: service.replicator.active))
        if config.postgres:
            self._spawn(self._follow_commits(config.postgres))
        self._serve(config)
        agent.provide(DOCUMENTS, service)
        if control := agent.get(CONTROL):
            control.report("documents", lambda: service.status() if service.replicator.active or service.storage_error else None)

    def _spawn(self, work: Coroutine[object, object, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    def _database(self, config: DocumentsConfig) -> Database:
        if config.postgres:
            from agent.documents.storage.postgres import PostgresDatabase

            return PostgresDatabase(config.postgres)
        try:
            return SqliteDatabase(Path(config.data), self.agent.agent_id)
        except OSError as error:
            raise OSError(f"documents.data: {error}") from None

    async def _follow_commits(self, dsn: str) -> None:
        from agent.documents.storage.postgres import listen

        committed = asyncio.Event()
        self._spawn(listen(dsn, committed.set))
        while await committed.wait():
            committed.clear()
            with suppress(ApiError):
                await self.service.refresh()

    def _registers(self) -> Registers | None:
        state = self.agent.get(GLOBAL_STATE) or self.agent.get(STATE)
        if state is None:
            return None
        from agent.features.documents.registers import ConsensusRegisters

        return ConsensusRegisters(state, spans_regions=self.agent.get(GLOBAL_STATE) is not None)

    def _serve(self, config: DocumentsConfig) -> None:
        server, index = self.agent.require(API), None
        if config.personas.qdrant:
            from agent.documents.personas.similarity import SimilarityIndex

            index = SimilarityIndex(self.service)
            self._spawn(index.run())
        requests = Requests(self.service, Consistency(self.service, self._registers()), server.router, self.agent.log)
        DocumentApi(requests)
        PersonaApi(requests, index)
        server.documents.append(describe)

    def collect(self, families: Families) -> None:
        metrics.collect(families, self.service)

    def status(self) -> dict[str, object]:
        return {"documents": self.service.status()}

    async def drain(self, deadline: float) -> None:
        """Give another replica time to receive our last writes, in case this disk does not come back."""
        service = self.service

        def handed_over() -> bool:
            backlogs = [service.backlog(known) for known in service.replicas if service.is_reachable(known)]
            return not backlogs or 0 in backlogs

        if service.config.data:
            await service.wait_for(handed_over, min(deadline, self.agent.loop.time() + DRAIN_S))

    async def abort(self) -> None:
        await self.stop()

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.service.worker.stop()
        if self.service.network is not None:
            await self.service.network.transport.stop()
