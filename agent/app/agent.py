"""The agent's lifecycle: starts the proxy and the enabled features, applies reloads, drains and stops."""

import asyncio
import os
import socket
import threading
from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from time import thread_time, time
from typing import Any, Final

from msgspec.structs import replace

from agent.app.config_env import redact_substitutions
from agent.app.ineffective import ineffective_settings
from agent.app.refused_writes import refused_writes
from agent.app.registry import FEATURES
from agent.app.settings import fingerprint, redacted
from agent.app.sidecar_auth import auth_plugins, declared_services, protect_application, services_of_application
from agent.cache.http.config import CachePolicy
from agent.core.host_port import host_and_port
from agent.core.security import on_loopback
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.framework.feature import Feature, FeatureSet
from agent.framework.spec import FeatureSpec, StopPhase
from agent.proxy.addresses import endpoint_specs, listen_addresses, parse_address
from agent.proxy.downstream.listener import BACKLOG, Listener
from agent.proxy.http.forwarding import SUFFIXES
from agent.proxy.listener_context import EGRESS, INGRESS, KIND_NAMES, TCP, TRANSPARENT, ListenerContext
from agent.proxy.mirror import send_for_plugin
from agent.proxy.mux.server import ServerMux
from agent.proxy.passthrough import Passthrough
from agent.proxy.plugins.service_call import start_call
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.predictive.cluster import make_cluster
from agent.proxy.routing.table import RouteTable
from agent.proxy.shards.shard_set import OWNERS
from agent.proxy.telemetry.access_log import AccessLogger
from agent.proxy.telemetry.counters import INBOUND, ListenerCounters
from agent.proxy.telemetry.explain import explanation_json
from agent.proxy.upstream.health import check_health, keep_resolved
from agent.proxy.upstream.pool import Pool
from agent.proxy.upstream.sources import Sources
from agent.runtime.log import Logger
from agent.runtime.resolver import is_name
from agent.runtime.ticks import IDLE_TICK_S, until_tick

CLUSTERS_AT_ONCE: Final = 200
TICK_S: Final = 0.1
IDLE_AFTER_S: Final = 5.0
BUSY_SHARE: Final = 0.1
"""An event loop that uses more of a core than this is serving something, even if the proxy is not."""


class TickRate:
    """Slows the agent's housekeeping tick while the agent is idle, because waking up is then most of its CPU time."""

    def __init__(self) -> None:
        self._polled_at = 0.0
        self._cpu_s = 0.0
        self._busy_at = 0.0

    def next_interval_s(self, now: float, cpu_s: float, *, is_needed: bool) -> float:
        """Call before each tick. `cpu_s` is the event loop's total CPU time. `is_needed` means that some work relies on prompt ticks."""
        is_first = not self._polled_at
        is_working = cpu_s - self._cpu_s > BUSY_SHARE * max(now - self._polled_at, TICK_S)
        self._polled_at = now
        self._cpu_s = cpu_s
        if is_first or is_needed or is_working:
            self._busy_at = now
        return IDLE_TICK_S if now - self._busy_at > IDLE_AFTER_S else TICK_S


def own_places(host: str, port: int) -> set[tuple[str, int]]:
    """Return every (address, port) at which this machine can reach a listener on `host`."""
    addresses = {(host, port)}
    if host in ("0.0.0.0", "::"):
        import psutil  # about 1 MiB, which loopback listeners do not need

        families = (socket.AF_INET,) if host == "0.0.0.0" else (socket.AF_INET, socket.AF_INET6)
        for rows in psutil.net_if_addrs().values():
            addresses.update((row.address.partition("%")[0], port) for row in rows if row.family in families)
    if host in ("127.0.0.1", "::1", "0.0.0.0", "::"):
        addresses.add(("localhost", port))
    return addresses


class Agent(AgentContext):
    """A running agent.

    `start` brings up the proxy and then the features. `install` applies settings, both then and at each reload, and `_tick` gives the
    proxy's parts and the features their periodic work. Shutdown has two steps: `drain` withdraws, hands over and finishes the requests in
    flight, and `stop` ends the tasks.
    """

    def __init__(self, settings: Settings, log: Logger, specs: Sequence[FeatureSpec] = FEATURES) -> None:
        super().__init__(settings, log, specs)
        self.features = FeatureSet(self)
        self.listeners: list[Listener] = []
        self.drained = asyncio.Event()
        self._leaving = False
        self._ingress = RouteTable({})
        self._background: dict[str, list[asyncio.Task[None]]] = {}

    async def start(self) -> None:
        """Start the proxy, then the features. Raises PluginError, ListenError or OSError."""
        settings = self.settings
        self.plugins.load(settings.plugins)
        protect_application(settings, [entry.plugin for entry in self.plugins.loaded])
        self.path.agent_id = self.agent_id
        self.path.connector.log = self.log
        SUFFIXES.warn = self.log.warning
        self.path.zone = settings.agent.zone
        self._make_listener_contexts(settings)
        self.path.passthrough = Passthrough(self.path, settings.agent.zone)
        self.features.load(settings)
        self.install(settings)
        self.plugins.sender = partial(send_for_plugin, self.path, None)
        self.plugins.caller = partial(start_call, self.path)
        self.plugins.downloader = _download
        self.plugins.has_ingress = settings.listen.ingress is not None
        self.plugins.start(self.agent_id)
        own: set[tuple[str, int]] = set()
        for listener in self.listeners:
            await listener.open(self.loop)
            own.update(own_places(listener.host, listener.port))
            self.addresses.setdefault(listener.listener_context.counters.name, []).append(listener.address())
        for listener_context in self.listener_contexts:
            listener_context.own_addresses = frozenset(own)
        await self.features.start()
        self.tasks.append(self.loop.create_task(self._tick()))

    def started(self, admin_address: str) -> None:
        """Finish start-up once the admin server listens."""
        self.admin_address = admin_address
        bound = [host_and_port(address) for address in (admin_address, *self.management_addresses) if not address.startswith("unix:")]
        self.path.local_ports = frozenset(port for host, port in bound if on_loopback(host))
        for feature in self.features:
            feature.started()

    def _make_listener_contexts(self, settings: Settings) -> None:
        listen = settings.listen
        http = (EGRESS, "", listen.egress), (INGRESS, "", listen.ingress), (TRANSPARENT, "", listen.transparent)
        for kind, service, value in (*http, *((TCP, name, address) for name, address in listen.tcp.items())):
            addresses = listen_addresses(value)
            if not addresses:
                continue
            counters = ListenerCounters(f"tcp:{service}" if service else KIND_NAMES[kind])
            listener_context = ListenerContext(self.path, kind, self.path.table, counters)
            listener_context.service = service
            self.path.listeners.append(counters)
            self.listener_contexts.append(listener_context)
            for address in addresses:
                place = parse_address(address, 0)
                assert place is not None, "validated"
                self.listeners.append(Listener(listener_context, place[0], place[1], listen.reuse_port, BACKLOG))

    # -- configuration

    def install(self, settings: Settings) -> None:
        """Apply validated settings, at start-up and at each reload."""
        path = self.path
        self._configure_logs(settings)
        added = self.features.load(settings)
        path.http = settings.http
        path.overload.memory_share = self.memory.share
        path.mux.streams_max = settings.http.sidecar_streams_max
        path.buffers.limit = settings.http.responses_bytes_max
        path.client_timeouts = settings.timeouts
        path.headers = settings.headers
        path.why = settings.why
        if path.recent.maxlen != settings.why.recent:
            path.recent = deque(path.recent, settings.why.recent)
        path.explain = explanation_json
        plugins = [entry.plugin for entry in self.plugins.loaded]
        path.allows_preflights = any(auth.config.allow_preflights for auth in auth_plugins(settings, plugins))
        path.unmatched_pass = settings.egress.unmatched == "pass"
        path.passthrough.configure(settings.egress.passthrough, settings.egress.pin_connections)
        path.store.resize(settings.cache.size, settings.cache.object_bytes_max)
        self._install_services(settings)
        self.settings = settings
        self.plugins.inbound_services = services_of_application(settings)
        self.plugins.memo_budget.clear = self.plugins.forget_results
        self.memory.tables["plugins"] = [self.plugins.memo_budget, self.plugins.copies]
        self.memory.tables["tokens"] = [auth.checker for auth in auth_plugins(settings, plugins) if auth.checker is not None]
        for auth in auth_plugins(settings, plugins):
            auth.declared_services = declared_services(settings, os.environ)
        self.plugins.forget_results()
        self.refused_writes = refused_writes(settings)
        self.ineffective_settings = ineffective_settings(settings, plugins, is_complete=True)
        if self.ineffective_settings:
            self.log.error("settings match no request", problems=self.ineffective_settings)
        for feature in self.features:
            feature.reconfigure(settings)
        path.records_requests = settings.why.recent > 0 or path.tracer is not None
        if added:
            self.tasks.append(self.loop.create_task(self._start_added(added)))

    def install_discovered(self, services: dict[str, Service]) -> None:
        self.discovered_services = services
        self._install_services(self.settings)

    def _install_services(self, settings: Settings) -> None:
        path = self.path
        now = self.loop.time()
        services = dict(settings.services)
        clusters: dict[str, Cluster] = {}
        for name, service in (self.discovered_services | services).items():
            clusters[name] = self._cluster(name, service, path.clusters.get(name), now)
        application = self._with_declared_shards(settings.application) if settings.application is not None else None
        if application is not None:
            name = "application"
            clusters[name] = self._cluster(name, application, path.clusters.get(name), now)
            self.application = clusters[name]
            path.inbound.set_application_port(next((endpoint.port for endpoint in self.application.endpoints), 0))
            if (owners := _relay_service(settings, self.application.service)) is not None:
                clusters[OWNERS] = self._cluster(OWNERS, owners, path.clusters.get(OWNERS), now)
        for name, old in path.clusters.items():
            if clusters.get(name) is not old:
                kept = {endpoint.pool for endpoint in clusters[name].endpoints} if name in clusters else set()
                for endpoint in old.endpoints:
                    if endpoint.pool not in kept and isinstance(endpoint.pool, Pool):
                        endpoint.pool.close()
                if name not in clusters:
                    self._stop_background(name)
        for name in list(path.counters):
            if name not in clusters and name not in ("passthrough", INBOUND):
                del path.counters[name]  # drop a removed service's metric series
        table = self.build_routes(services)
        path.install(table, clusters, self.shard_uses(clusters))
        inbound = {"application": _catch_all(application)} if application is not None else {}
        ingress = self._ingress = RouteTable(inbound, self._ingress)
        self.memory.tables["rate limits"] = table.keyed_buckets() + ingress.keyed_buckets()
        for listener_context in self.listener_contexts:
            listener_context.table = ingress if listener_context.kind == INGRESS else table
        self.sources = {name: source for name, source in self.sources.items() if name in clusters}

    def _with_declared_shards(self, application: Service) -> Service:
        """Add the shards of a Service's annotations. They switch the cache off, because a former owner must not serve a shard."""
        declared = self.declared_shards
        if declared is None or application.shards is not None:
            return application
        routes = tuple(replace(route, cache=None) for route in application.routes)
        sharded = replace(application, shards=declared.routing(), cache=CachePolicy(), routes=routes)
        has_cache = application.cache.enabled or routes != application.routes
        if has_cache and (self.application is None or self.application.service != sharded):
            text = f"the annotations on {declared.service} shard the application; cache on the calling side, with pilotfish.io/cache"
            self.log.warning("application.cache ignored", text=text)
        return sharded

    async def _start_added(self, features: list[Feature]) -> None:
        """Start features that a reload enabled."""
        for feature in features:
            try:
                await feature.start()
            except OSError as error:
                self.log.error("cannot start", error=redact_substitutions(str(error)))
            else:
                feature.started()

    def redacted_settings(self) -> dict[str, Any]:
        return redacted(self.settings)

    def settings_fingerprint(self) -> str:
        return fingerprint(self.settings)

    def _configure_logs(self, settings: Settings) -> None:
        self.log.configure(settings.log.level, settings.log.format)
        path = self.path
        old = path.access_log
        config = settings.log.access
        if old is not None and old.config != config:
            threading.Thread(target=old.close, daemon=True).start()  # closing may block on disk I/O
            path.access_log = None
        if config.path and path.access_log is None:
            path.access_log = AccessLogger(config)

    def _cluster(self, name: str, service: Service, old: Cluster | None, now: float) -> Cluster:
        if old is not None and old.service == service:
            return old
        identity = self.settings.agent
        cluster = make_cluster(name, service, identity.zone, self.path.random_u32(), identity.region)
        specs = endpoint_specs(service)
        ready = [spec for spec in specs if spec.port == 0 or not is_name(spec.host)]
        before = self.sources.get(name)
        static = len(ready) == len(specs) and service is not self.discovered_services.get(name)
        known = ready if static else before.fixed if before is not None else []
        sources = self.sources[name] = Sources(cluster, known)
        if service.discovered:
            sources.announced = self.discovered_endpoints(name)
        sources.install()
        if old is not None:
            cluster.inherit(old, now)
            for endpoint in cluster.endpoints:
                if isinstance(endpoint.pool, Pool):
                    endpoint.pool.limits = self.path.pool_limits(cluster)
        cluster.concurrency.attach(self.path.stall_detector, inbound=name == "application")
        self._stop_background(name)
        tasks = self._background.setdefault(name, [])
        if len(ready) != len(specs):
            tasks.append(self.loop.create_task(keep_resolved(cluster, specs, sources.take_fixed)))
        if service.health.path or service.health.tcp or service.health.grpc:
            tasks.append(self.loop.create_task(check_health(cluster, self.random, self.path.connector)))
        return cluster

    def _stop_background(self, name: str) -> None:
        for task in self._background.pop(name, []):
            task.cancel()

    # -- running

    async def _tick(self) -> None:
        last_second = 0
        rate = TickRate()
        while True:
            before = self.loop.time()
            interval_s = rate.next_interval_s(before, thread_time(), is_needed=self._needs_prompt_ticks())
            pause_s = until_tick(before, interval_s)
            await asyncio.sleep(pause_s)
            now = self.loop.time()
            self.path.set_wall()
            self.loop_lag_s = max(now - before - pause_s, 0.0)
            self.loop_lag_max_s = max(self.loop_lag_max_s, self.loop_lag_s, self.collector.pause_max_s)
            now = await self._tick_clusters(now)
            for feature in self.features:
                feature.tick(now)
            self.path.store.sweep(time(), 50)
            if int(now) != last_second:
                last_second = int(now)
                self._report_log_errors()
                self.collector.poll()
                self.memory.check()
                self.plugins.tick(now)

    async def _tick_clusters(self, now: float) -> float:
        """Let requests run between batches, because thousands of services take several milliseconds. Returns the time afterwards."""
        for number, cluster in enumerate(list(self.path.clusters.values()), 1):
            cluster.tick(now)
            for event in cluster.drain_events():
                event.pop("at")
                self.log.info(event.pop("event"), **event)
            if number % CLUSTERS_AT_ONCE == 0:
                await asyncio.sleep(0)
                now = self.loop.time()
        return now

    def _needs_prompt_ticks(self) -> bool:
        has_traffic = bool(self.path.connections or self.path.in_flight)
        return has_traffic or any(feature.needs_prompt_ticks() for feature in self.features)

    def _report_log_errors(self) -> None:
        access = self.path.access_log
        if access is not None and access.last_error:
            self.log.warning("access log cannot be written", path=access.config.path, error=access.last_error, lines_lost=access.lost)
            access.last_error = ""

    def ready(self) -> tuple[bool, str]:
        ok, why = self.ready_outbound()
        if ok and self.application is not None and not any(endpoint.healthy for endpoint in self.application.endpoints):
            return False, "the application fails its health checks"
        plugins = [entry.plugin for entry in self.plugins.loaded]
        if ok and any(auth.awaits_keys() for auth in auth_plugins(self.settings, plugins)):
            return False, "waiting for the identity provider's keys"
        return ok, why

    def ready_outbound(self) -> tuple[bool, str]:
        if self.path.draining:
            return False, "draining"
        waits = next(filter(None, (feature.not_ready() for feature in self.features)), "")
        return (False, waits) if waits else (True, "ready")

    def withdraw(self) -> float:
        self._leaving = True
        return self._stop_advertising()

    def retire(self) -> float:
        self.retired = True
        return self._stop_advertising()

    def reinstate(self) -> None:
        if not self._leaving:
            self.retired = self.path.draining = False
            for feature in self.features:
                feature.reinstate()

    def _stop_advertising(self) -> float:
        self.path.draining = True  # every response now closes its connection
        return max((feature.withdraw() for feature in reversed(self.features)), default=0.0)

    async def hand_over(self) -> bool:
        for feature in reversed(self.features):
            await feature.hand_over()
        return all(feature.handed_over() for feature in self.features)

    async def drain(self) -> None:
        """Withdraw, hand over, stop accepting, and finish requests in flight within `drain.timeout`."""
        if self.draining:
            await self.drained.wait()
            return
        self.draining = True
        config = self.settings.drain
        self.log.info("draining", delay_s=config.delay, timeout_s=config.timeout, in_flight=self.path.in_flight)
        withdraw_s = self.withdraw()
        await self.hand_over()
        await asyncio.sleep(max(config.delay, withdraw_s))
        await asyncio.gather(*(listener.close() for listener in self.listeners), *(feature.stop_accepting() for feature in self.features))
        now = self.loop.time()
        deadline = now + config.timeout
        idle_until = now + min(config.idle, config.timeout)
        while self.path.connections and self.loop.time() < deadline:
            is_grace_over = self.loop.time() >= idle_until
            for connection in list(self.path.connections):
                # A multiplexed connection is a listener too: each stream that it accepts needs the whole grace period.
                if is_grace_over or isinstance(connection, ServerMux):
                    connection.begin_drain()
            await asyncio.sleep(0.02)
        for connection in list(self.path.connections):
            connection.transport.abort()
        for feature in reversed(self.features):
            await feature.drain(deadline)
        self.log.info("drained", cut=len(self.path.connections))
        self.drained.set()

    async def stop(self) -> None:
        """End every task; to be called after `drain`."""
        for phase in StopPhase:
            if phase is StopPhase.TELEMETRY:
                await self._stop_proxy()
            await self.features.stop(phase)
        self.collector.close()

    async def _stop_proxy(self) -> None:
        for task in self.tasks:
            task.cancel()
        for name in list(self._background):
            self._stop_background(name)
        await self.plugins.stop()
        if self.path.access_log is not None:
            self.path.access_log.close()


def _relay_service(settings: Settings, application: Service) -> Service | None:
    """Return how to reach the other instances of a sharded application. None if they expect a client that knows their certificate."""
    if application.shards is None or (settings.listen.tls is not None and settings.identity is None):
        return None
    is_undiscovered = settings.identity is not None and not settings.discovery.server
    return Service(shards=application.shards, identity="/*" if is_undiscovered else "", limits=application.limits)


def _catch_all(service: Service) -> Service:
    return service if service.hosts else replace(service, hosts=("*",))


async def _download(url: str, bytes_max: int, headers: Mapping[str, str], authorities: str, proxy: str) -> bytes:
    from agent.proxy.plugins.download import download  # few plugins need an HTTP client

    return await download(url, bytes_max, headers, authorities, proxy)
