"""Runs the agent's document store, or its client, and their APIs."""

import asyncio
from collections.abc import Coroutine
from pathlib import Path
from typing import TYPE_CHECKING, Final

from agent.documents.api import endpoints
from agent.documents.api.extension import layouts_of
from agent.documents.api.requests import Requests
from agent.documents.api.routes import Routes
from agent.documents.changes.broadcasts import Broadcasts
from agent.documents.changes.streams import ChangeStreams
from agent.documents.changes.subscriptions import Subscriptions
from agent.documents.config import DocumentsConfig
from agent.documents.consistency.levels import Consistency
from agent.documents.consistency.registers import Registers, Takeover
from agent.documents.events import endpoints as events
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.replication.network import Advertisement, Network
from agent.documents.scanner import Scanner
from agent.documents.service import DocumentService
from agent.documents.stats import DocumentStats, ReplicaStatus
from agent.documents.status import Status, client_status
from agent.documents.storage.database import Database
from agent.documents.store import JOINING
from agent.features.access.spec import MEMBER_GUARD
from agent.features.api.spec import API
from agent.features.cluster.spec import CLUSTER
from agent.features.consensus.spec import GLOBAL_STATE, HIERARCHY, STATE
from agent.features.control.spec import CONTROL
from agent.features.documents import metrics, spec
from agent.features.documents.routing import ROUTING
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.roleplay.rooms.storage.documents import YjsDocuments
from agent.runtime.api.errors import ApiError

if TYPE_CHECKING:
    from agent.documents.events.service import Webhooks

HAND_OVER_S: Final = 5.0
RELEASE_S: Final = 3.0
NOT_READY_MAX_S: Final = 60.0
"""A long migration, or a replica that cannot catch up, must not keep the pod's other traffic away or fail its startup probe.
Document requests go on failing."""


class DocumentsFeature(Feature):
    service: DocumentService | None = None
    """None on a client."""
    network: Network | None = None
    _requests: Requests | None = None
    _routes: Routes | None = None
    _subscriptions: Subscriptions | None = None
    _webhooks: Webhooks | None = None

    async def start(self) -> None:
        agent, config = self.agent, self.agent.settings.documents
        assert config is not None
        self._tasks: list[asyncio.Task[None]] = []
        self._started_at = agent.loop.time()
        databases, discovery, region = self._databases(config), None, agent.settings.agent.region
        if cluster := agent.get(CLUSTER):
            from agent.features.documents.discovery import ReplicaDiscovery

            discovery = ReplicaDiscovery(config, cluster, agent.get(MEMBER_GUARD))
            await discovery.listen()
            self.network = discovery.network
        if databases:
            from agent.features.documents.extensions import EXTENSIONS

            self.service = DocumentService(config, databases, agent.agent_id, region, agent.log, self.network, EXTENSIONS)
        service = self.service
        self._stats = service.stats if service is not None else DocumentStats()
        self._forwarder = Forwarder(service, self.network, self._stats, agent.log)
        self._streams = ChangeStreams(self._forwarder, agent.log)
        apis = await self._start_store(service, Scanner(service, databases)) if service is not None else {}
        if cluster is not None and service is not None:
            cluster.absent_replicas = self._status.absent_replicas
        if self.network is not None and not config.data:
            self._spawn(self._forwarder.follow_owners())
        if discovery is not None:
            self._spawn(
                discovery.run(self._upkeep.advertisement if service else Advertisement, lambda: bool(service and service.state.leads))
            )
        broadcasts = Broadcasts(self._forwarder, service, self._subscriptions, self.network)
        yjs = YjsDocuments(config, region, self._forwarder, self._streams, service, broadcasts)
        routes = self._routes = Routes(agent.require(API), self._forwarder, self._streams, self._requests, ROUTING, agent.log)
        routes.serve(endpoints.API, apis)
        routes.serve(events.API, apis)
        agent.provide(spec.DOCUMENT_ROUTES, routes)
        agent.provide(spec.BROADCASTS, broadcasts)
        agent.provide(spec.EXTERNAL_STORES, routes.external)
        agent.provide(spec.DOCUMENT_FORWARDER, self._forwarder)
        agent.provide(spec.CHANGE_STREAMS, self._streams)
        agent.provide(spec.YJS_DOCUMENTS, yjs)

    def started(self) -> None:
        self._forwarder.is_starting = False

    async def _start_store(self, service: DocumentService, scanner: Scanner) -> dict[str, object]:
        """Returns the request handlers, which a client never imports."""
        from agent.documents.api.documents import DocumentApi
        from agent.documents.api.queries import QueryApi
        from agent.documents.api.subjects import SubjectApi
        from agent.documents.events.resend import ResendApi
        from agent.documents.upkeep.periodic import Upkeep
        from agent.features.documents.extensions import EXTENSIONS

        agent, config = self.agent, service.config
        status = self._status = Status(service)
        self._scanner = scanner
        service.on_refused = agent.refuse_to_run
        self._upkeep = Upkeep(service, status)
        try:
            await self._upkeep.start()
        except ApiError as error:
            # A database outage or a full disk may pass, and must not stop the proxy. A migration continues.
            if config.data and error.code not in ("full", "catching_up"):
                await self.stop()
                raise OSError(f"documents.data: {error}") from None
        self._spawn(self._upkeep.run())
        if global_state := agent.get(GLOBAL_STATE):
            from agent.consensus.state.retired_regions import RetiredRegions
            from agent.documents.upkeep.retirement import retire_closed_regions

            self._spawn(retire_closed_regions(service, status, RetiredRegions(global_state).names))
        events_by_webhook = {}
        if config.webhooks:
            from agent.documents.events.service import Webhooks
            from agent.roleplay.events import RoleplayEvents

            events_by_webhook = {name: RoleplayEvents(webhook, service, scanner) for name, webhook in config.webhooks.items()}
            self._webhooks = Webhooks(service, status, self._forwarder, events_by_webhook)
            self._spawn(self._webhooks.run())
        agent.provide(spec.DOCUMENTS, service)
        self._subscriptions = Subscriptions(service, scanner, self._forwarder)
        if control := agent.get(CONTROL):
            control.report("documents", lambda: status.report() if service.state.leads or service.storage_error else None)
        consistency = Consistency(service, status, self._forwarder, *self._registers())
        requests = self._requests = Requests(service, status, consistency, self._forwarder, layouts_of(ROUTING))
        agent.provide(spec.DOCUMENT_REQUESTS, requests)
        agent.provide(spec.DOCUMENT_SCANNER, scanner)
        subjects = SubjectApi(requests, scanner, EXTENSIONS)
        self._spawn(subjects.resume_erasures())
        return {
            "documents": DocumentApi(requests),
            "queries": QueryApi(requests, scanner),
            "subjects": subjects,
            "webhooks": ResendApi(requests, scanner, events_by_webhook),
        }

    def _spawn(self, work: Coroutine[object, object, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    def _databases(self, config: DocumentsConfig) -> list[Database]:
        if config.servers:
            from agent.documents.storage.postgres import PostgresDatabase

            return [PostgresDatabase(dsn, config.password_file_of(index)) for index, dsn in enumerate(config.servers)]
        if not config.data:
            return []
        from agent.documents.storage.sqlite import SqliteDatabase

        try:
            folder = Path(config.data).absolute()
            self.agent.log.info("documents_folder", path=str(folder), exists=folder.exists())
            return [SqliteDatabase(folder, self.agent.agent_id)]
        except OSError as error:
            raise OSError(f"documents.data: {error}") from None

    def _registers(self) -> tuple[Registers | None, Takeover | None]:
        state = self.agent.get(STATE)
        if state is None:
            return None, None
        from agent.features.documents.registers import ConsensusRegisters

        regional = ConsensusRegisters(state, spans_regions=False)
        hierarchy = self.agent.get(HIERARCHY)
        if hierarchy is None:
            return regional, None
        spanning = ConsensusRegisters(self.agent.require(GLOBAL_STATE), spans_regions=True)
        if hierarchy.config.adopt_groups:
            return regional, Takeover(spanning, lambda: not hierarchy.is_alone)
        return spanning, None

    def not_ready(self) -> str:
        """A database outage must not take the pod out of service, but wrong settings must stop a rollout."""
        service = self.service
        if service is None:
            return ""
        if service.is_misconfigured:
            return "the documents database refuses this agent's settings; see `pilotfish documents status`"
        if self.agent.loop.time() - self._started_at >= NOT_READY_MAX_S:
            return ""
        if service.migrated is not None:
            return f"the document store is being converted, and {service.migrated:.0%} is done"
        if self._upkeep.refused_since is not None:
            return "another agent's lease on the documents database has yet to end"
        return "the document replica is catching up" if JOINING in service.state.flags else ""

    def _report(self) -> ReplicaStatus:
        if self.service is not None:
            return self._status.report()
        assert self.network is not None
        return client_status(self.network, self._forwarder.owners)

    def collect(self, families: Families) -> None:
        metrics.collect(families, self._stats, self._report(), self.network, len(self.service.state.owned) if self.service else 0)
        if self._routes is not None:
            metrics.ROUTES.collect(families, self._routes)
        if self._webhooks is not None:
            metrics.collect_webhooks(families, self._webhooks)

    def status(self) -> dict[str, object]:
        return {"documents": self._report()}

    async def hand_over(self) -> None:
        if self.service is not None:
            await self._upkeep.hand_over(self.agent.loop.time() + HAND_OVER_S)

    def reinstate(self) -> None:
        if self.service is not None:
            self._upkeep.accepts_partitions = True

    async def abort(self) -> None:
        await self.stop()

    async def stop(self) -> None:
        """Runs after the API has closed and rooms have saved their last edits."""
        if self._requests is not None:
            await self._requests.consistency.claims.close(RELEASE_S)
        if self.service is not None and self._tasks:
            await self._upkeep.depart()
        self._streams.stop()
        await self._forwarder.finish()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self.service is not None:
            await asyncio.to_thread(self._scanner.close)
            await self.service.worker.stop()
            await self._upkeep.release()
        if self.network is not None:
            await self.network.transport.stop()
