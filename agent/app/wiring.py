"""Introduces the parts of an agent to one another, swaps them at a reload, and takes them down in order."""

import asyncio
import os
import socket
from collections import deque
from time import time
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from agent.app import prefetching
from agent.app.config import Settings
from agent.app.outlets import install_outlets
from agent.app.placing import shard_uses
from agent.app.take_down import take_down
from agent.app.validate import announced_specs, endpoint_specs, listen_addresses, parse_address
from agent.core.cache.store import CacheStore
from agent.core.http.errors import BadMessage
from agent.core.http.head import RequestHead, parse_request_head
from agent.core.routing.cluster import Cluster
from agent.core.routing.config import Service
from agent.core.routing.table import RouteTable
from agent.proxy.counters import ListenerCounters
from agent.proxy.datapath import DataPath
from agent.proxy.explain import told
from agent.proxy.gate import EGRESS, INGRESS, KIND_NAMES, TRANSPARENT, Gate
from agent.proxy.health import check_health, keep_resolved
from agent.proxy.listener import Listener
from agent.proxy.passthrough import Passthrough
from agent.proxy.plugins import PluginHost
from agent.proxy.pool import Pool
from agent.proxy.resolver import is_name
from agent.proxy.sources import Sources
from agent.runtime.garbage import Collector
from agent.runtime.log import Logger
from agent.runtime.places import own_places
from agent.runtime.wheel import TimerWheel

if TYPE_CHECKING:
    from agent.app.mesh import Mesh
    from agent.app.sharding import Sharding
    from agent.app.sharing import Sharing
    from agent.app.shifting import Shifting
    from agent.cluster.consensus.service import Consensus
    from agent.cluster.fabric import Fabric
    from agent.cluster.hierarchy.service import Hierarchy
    from agent.control.control import Control
    from agent.coordinator.service import Coordinator
    from agent.objects.coherence import Coherence
    from agent.objects.service import ObjectService
    from agent.proxy.prefetch import Prefetcher
    from agent.runtime.api.server import ApiServer
    from agent.runtime.otlp.exporter import Exporter
    from agent.runtime.redis.tier import RedisTier
    from agent.state.api import StateApi

TICK_S = 0.1
DRAIN_OBJECTS_S = 1.0
"""Writes of objects that wait for a tier have so long at least, whatever the connections took of the limit."""


class Agent:
    """A running agent."""

    def __init__(self, settings: Settings, log: Logger) -> None:
        self.settings = settings
        self.log = log
        self.collector = Collector()
        self.loop = asyncio.get_running_loop()
        self.started_at = time()
        self.agent_id = settings.agent.id or socket.gethostname()
        self.plugins = PluginHost(log.warning, log.info)
        store = CacheStore(settings.cache.size, settings.cache.policy, settings.cache.object_bytes_max)
        self.path = DataPath(self.loop, TimerWheel(self.loop), store, self.plugins)
        self.path.seed(int.from_bytes(os.urandom(8), "big"))
        self.gates: list[Gate] = []
        self.listeners: list[Listener] = []
        self.addresses: dict[str, list[str]] = {}
        self.draining = False
        self.drained = asyncio.Event()
        self.loop_lag_s = 0.0
        self.loop_lag_max_s = 0.0
        self.application: Cluster | None = None
        self.fabric: Fabric | None = None
        """The cluster, where one is configured."""
        self.consensus: Consensus | None = None
        """This agent's part in a group that agrees, where one is configured,"""
        self.state_api: StateApi | None = None
        """and what applications see of it."""
        self.hierarchy: Hierarchy | None = None
        """The region's part in the group of all regions, where one is configured,"""
        self.global_api: StateApi | None = None
        """and what applications see of that."""
        self.api: ApiServer | None = None
        """Where applications reach what this agent has for them."""
        self.tiers: list[RedisTier] = []
        """Redis behind this agent's own memory: L2, L3, as configured."""
        self.objects: ObjectService | None = None
        """The cache of the application's objects, where it is configured…"""
        self.coherence: Coherence | None = None
        """…and what keeps it in step with others'."""
        self.sources: dict[str, Sources] = {}
        """Where the endpoints of each service come from."""
        self.prefetcher: Prefetcher | None = None
        """There where a service fetches ahead."""
        self.sharing: Sharing | None = None
        """What it shares of its cache with other agents and has in tiers, where either is configured."""
        self.exporter: Exporter | None = None
        """What sends spans of requests, where they are traced."""
        self.mesh: Mesh | None = None
        """There where a cluster is configured."""
        self.coordinator: Coordinator | None = None
        """The replica of the fleet's coordinator that runs here, where one is configured."""
        self.control: Control | None = None
        self.shifting: Shifting | None = None
        """The way to a coordinator, where one is configured."""
        self.shards: Sharding | None = None
        """There where a service takes part in a shard set."""
        self.reload: dict[str, Any] = {"generation": 1, "result": "ok", "at": self.started_at, "problems": []}
        self.reload["counts"] = dict.fromkeys(("ok", "unchanged", "refused", "invalid", "failed"), 0)
        self._ingress = RouteTable({})
        self.background: dict[str, list[asyncio.Task[None]]] = {}
        self.tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Build, bind and begin. Raises PluginError or ListenError."""
        settings = self.settings
        self.plugins.load(settings.plugins)
        self.path.agent_id = self.agent_id
        self.path.zone = settings.agent.zone
        self._make_gates(settings)
        self.path.passthrough = Passthrough(self.path, settings.agent.zone)
        fabric: Fabric | None = None
        if settings.cluster is not None:
            from agent.app.fabric_wiring import make_fabric  # and with it all that only a cluster needs
            from agent.app.mesh import Mesh

            self.mesh = Mesh(self, settings.cluster.keep_endpoints)
            fabric = self.fabric = make_fabric(self, settings)
            self.mesh.attach(fabric)
        if settings.control is not None:
            from agent.app.control_wiring import make_control

            self.control = make_control(self, settings.control)
        self.install(settings)
        if settings.plugins:
            from agent.proxy.aside import Asides

            self.plugins.sender = Asides(self.path).send
        self.plugins.start(self.agent_id)
        own: set[tuple[str, int]] = set()
        for listener in self.listeners:
            await listener.open(self.loop)
            own.update(own_places(listener.host, listener.port))
            self.addresses.setdefault(KIND_NAMES[listener.gate.kind], []).append(listener.address())
        for gate in self.gates:
            gate.own_addresses = frozenset(own)
        if fabric is not None:
            try:
                await fabric.start()
            except OSError as error:
                raise OSError(f"cluster.{error}") from None
        if settings.tiers.l2 is not None or settings.tiers.l3 is not None:
            from agent.app.tiers_wiring import make_tiers  # and with it Redis

            self.tiers = make_tiers(settings.tiers, self.log)
        if (fabric is not None and settings.consensus is not None) or settings.objects is not None:
            from agent.app.api_wiring import start_api

            await start_api(self, settings, fabric)
        if self.tiers or (settings.cluster is not None and settings.cluster.peers is not None):
            from agent.app.sharing import Sharing

            self.sharing = Sharing(self, settings, fabric)
            await self.sharing.start()
        for tier in self.tiers:
            tier.start()  # after those who have a part in them
        if self.coherence is not None:
            self.coherence.start()
        if settings.coordinator is not None:
            from agent.app.coordinator_wiring import start_coordinator

            self.coordinator = await start_coordinator(self, settings.coordinator)
        self.tasks.append(self.loop.create_task(self._tick()))

    def _make_gates(self, settings: Settings) -> None:
        listen = settings.listen
        for kind, value in ((EGRESS, listen.egress), (INGRESS, listen.ingress), (TRANSPARENT, listen.transparent)):
            addresses = listen_addresses(value)
            if not addresses:
                continue
            counters = ListenerCounters(KIND_NAMES[kind])
            gate = Gate(self.path, kind, self.path.table, counters)
            self.path.listeners.append(counters)
            self.gates.append(gate)
            for address in addresses:
                place = parse_address(address, 0)
                assert place is not None, "validated"
                self.listeners.append(Listener(gate, place[0], place[1], listen.reuse_port, listen.backlog))

    # -- configuration

    def install(self, settings: Settings) -> None:
        """Swap every cell to what the (valid) settings say."""
        path = self.path
        now = self.loop.time()
        install_outlets(self, settings)
        path.http = settings.http
        path.client_timeouts = settings.timeouts
        path.headers = settings.headers
        path.why = settings.why
        path.tells = settings.why.recent > 0 or path.tracer is not None
        if path.recent.maxlen != settings.why.recent:
            path.recent = deque(path.recent, settings.why.recent)
        path.explain = told
        path.unmatched_pass = settings.egress.unmatched == "pass"
        path.passthrough.configure(settings.egress.passthrough, settings.egress.pin_connections)
        path.store.resize(settings.cache.size, settings.cache.object_bytes_max)
        services = dict(settings.services)
        clusters: dict[str, Cluster] = {}
        for name, service in services.items():
            clusters[name] = self._cluster(name, service, path.clusters.get(name), now)
        if settings.application is not None:
            name = "application"
            clusters[name] = self._cluster(name, settings.application, path.clusters.get(name), now)
            self.application = clusters[name]
        for name, old in path.clusters.items():
            if clusters.get(name) is not old:
                kept = {endpoint.address for endpoint in clusters[name].endpoints} if name in clusters else set()
                for endpoint in old.endpoints:
                    if endpoint.address not in kept and isinstance(endpoint.pool, Pool):
                        endpoint.pool.close()
                if name not in clusters:
                    self.stop_background(name)
        for name in list(path.counters):
            if name not in clusters and name != "passthrough":
                del path.counters[name]  # the series of a service that is gone go with it
        table = self.shifting.table(services) if self.shifting is not None else RouteTable(services, path.table)
        path.install(table, clusters, shard_uses(self, settings, clusters))
        if self.shards is not None:
            self.shards.place()
        application = {"application": _catch_all(settings.application)} if settings.application is not None else {}
        ingress = self._ingress = RouteTable(application, self._ingress)
        for gate in self.gates:
            gate.table = ingress if gate.kind == INGRESS else table
        if self.fabric is not None and settings.cluster is not None:
            self.fabric.reconfigure(settings.cluster)
        self.sources = {name: source for name, source in self.sources.items() if name in clusters}
        self.settings = settings
        if self.coordinator is not None and settings.coordinator is not None:
            self.coordinator.reconfigure(settings.coordinator)
        prefetching.install(self, settings)
        if self.sharing is not None:
            self.sharing.install()
        if self.mesh is not None and settings.cluster is not None:
            self.mesh.directory.keep_s = settings.cluster.keep_endpoints
            self.mesh.install(announced_specs(settings))

    def _cluster(self, name: str, service: Service, old: Cluster | None, now: float) -> Cluster:
        if old is not None and old.service == service:
            return old
        identity = self.settings.agent
        cluster = Cluster(name, service, identity.zone, self.path.random_u32(), identity.region)
        specs = endpoint_specs(service)
        ready = [spec for spec in specs if spec.port == 0 or not is_name(spec.host)]
        before = self.sources.get(name)
        known = ready if len(ready) == len(specs) else before.fixed if before is not None else []
        sources = self.sources[name] = Sources(cluster, known)
        if service.discovered and self.mesh is not None:
            sources.announced = self.mesh.announced(name)
        sources.install()
        if old is not None:
            cluster.inherit(old, now)
            for endpoint in cluster.endpoints:
                if isinstance(endpoint.pool, Pool):
                    endpoint.pool.limits = self.path.pool_limits(cluster)
        self.stop_background(name)
        tasks = self.background.setdefault(name, [])
        if len(ready) != len(specs):
            tasks.append(self.loop.create_task(keep_resolved(cluster, specs, sources.take_fixed)))
        if service.health.path or service.health.tcp:
            tasks.append(self.loop.create_task(check_health(cluster, self.share)))
        return cluster

    def share(self) -> float:
        """A random number from 0 to 1."""
        return self.path.random_u32() / 4_294_967_296.0

    def stop_background(self, name: str) -> None:
        for task in self.background.pop(name, []):
            task.cancel()

    # -- running

    async def _tick(self) -> None:
        last_second = 0
        while True:
            before = self.loop.time()
            await asyncio.sleep(TICK_S)
            now = self.loop.time()
            self.path.set_wall()
            self.loop_lag_s = max(now - before - TICK_S, 0.0)
            self.loop_lag_max_s = max(self.loop_lag_max_s, self.loop_lag_s)
            for cluster in self.path.clusters.values():
                cluster.tick(now)
                for event in cluster.drain_events():
                    event.pop("at")
                    self.log.info(event.pop("event"), **event)
            if self.shards is not None:
                self.shards.tick(now)
            self.path.store.sweep(time(), 50)
            if int(now) != last_second:
                last_second = int(now)
                self._tell_log_errors()
                self.collector.look()
                self.plugins.tick(now)
                if self.mesh is not None:
                    self.mesh.tick(now)

    def _tell_log_errors(self) -> None:
        access = self.path.access_log
        if access is not None and access.last_error:
            self.log.warning("access log cannot be written", path=access.config.path, error=access.last_error, lines_lost=access.lost)
            access.last_error = ""

    def ready(self) -> tuple[bool, str]:
        """Whether the agent and the application behind it take requests."""
        ok, why = self.ready_outbound()
        if ok and self.application is not None and not any(endpoint.healthy for endpoint in self.application.endpoints):
            return False, "the application fails its health checks"
        return ok, why

    def ready_outbound(self) -> tuple[bool, str]:
        """Whether the agent alone takes requests."""
        if self.path.draining:
            return False, "draining"
        waits = (self.sharing.warming if self.sharing is not None else "") or (self.shards.waiting if self.shards is not None else "")
        return (False, waits) if waits else (True, "ready")

    def explain_route(self, raw: bytes) -> list[dict[str, Any]]:
        """What the routing rules say of a request head."""
        try:
            head: RequestHead = parse_request_head(raw)
        except BadMessage as error:
            return [{"step": "head", "error": error.reason}]
        return self.path.table.explain(head)

    def withdraw(self) -> float:
        """Tell everybody that it is about to leave, and go on as before; how long others need to see it."""
        self.path.draining = True  # from here on every response says that it is its connection's last
        if self.sharing is not None:
            self.sharing.withdraw()
        return self.mesh.withdraw() if self.mesh is not None else 0.0

    async def drain(self) -> None:
        """Leave: say so, stop accepting, finish what is under way within the limit."""
        if self.draining:
            await self.drained.wait()
            return
        self.draining = True
        config = self.settings.drain
        self.log.info("draining", delay_s=config.delay, timeout_s=config.timeout, in_flight=self.path.in_flight)
        withdraw_s = self.withdraw()
        if self.shards is not None:
            await self.shards.hand_over()
        if self.hierarchy is not None:
            await self.hierarchy.hand_over()
        if self.consensus is not None:
            await self.consensus.hand_over()
        await asyncio.sleep(max(config.delay, withdraw_s))
        await asyncio.gather(*(listener.close() for listener in self.listeners))
        now = self.loop.time()
        deadline = now + config.timeout
        idle_until = now + min(config.idle, config.timeout)
        while self.path.connections and self.loop.time() < deadline:
            if self.loop.time() >= idle_until:
                for connection in list(self.path.connections):
                    connection.begin_drain()
            await asyncio.sleep(0.02)
        for connection in list(self.path.connections):
            connection.transport.abort()
        if self.objects is not None:
            left = await self.objects.drain(max(deadline - self.loop.time(), DRAIN_OBJECTS_S))
            if left:
                self.log.warning("writes of objects that the tiers did not take are lost", writes=left)
        self.log.info("drained", cut=len(self.path.connections))
        self.drained.set()

    async def stop(self) -> None:
        """End every task; to be called after `drain`."""
        await take_down(self)


def _catch_all(service: Service) -> Service:
    return service if service.hosts else replace(service, hosts=("*",))
