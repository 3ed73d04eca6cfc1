"""Installs discovered Services in the proxy, and maps destinations to them."""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from agent.core.layered import Layered, mark_explicit, merge
from agent.core.pod_environment import SERVICES_VARIABLE
from agent.features.control.spec import CONTROL
from agent.features.discovery import metrics
from agent.features.identity.spec import ISSUER_TRUST, POD_CALLERS
from agent.fleet.discovery.client import DiscoveryClient, Lookup
from agent.fleet.discovery.mesh import MeshDialer
from agent.fleet.discovery.messages import HOST_LENGTH_MAX, POD, Declaration, Resolution, ServiceInfo
from agent.fleet.discovery.own_services import OwnServices
from agent.fleet.discovery.routes import Routes
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.routing.config import Service, TrafficPolicy
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.telemetry.caller_report import caller_report
from agent.proxy.upstream.dialer import Destination
from agent.runtime import outbound

STARTUP_WAIT_S: Final = 30.0
FIRST_CERTIFICATE_WAIT_S: Final = 15.0
"""After this, the other features start without a certificate, so that the admin API can tell why the agent is not ready."""
POLL_S: Final = 0.02
SETS_MAX: Final = 64
"""Each shard set takes one of the control stream's topics for good. Requests for further ones are forwarded by the pod that gets them."""


class DiscoveryFeature(Feature):
    def setup(self, settings: Settings) -> None:
        self._client = DiscoveryClient(settings.discovery, self.agent.log, self._install)
        self._local_names = _local_names()
        self._installed: dict[str, ServiceInfo] = {}
        self._installed_stale = False
        self._sets: set[str] = set()
        self._own = self._follow_own_services(settings)
        may_own_shards = self._own is not None and not self._own.is_restored and _may_take_shards(settings)
        # An application that started before discovery would send plaintext despite mTLS, or serve the keys of other pods.
        self._ready_by = self.agent.loop.time() + STARTUP_WAIT_S if settings.identity is not None or may_own_shards else 0.0
        self.agent.path.discover = self._discover
        self.agent.path.connector.resolve = self._resolve
        self._routes = Routes(self._lookup, lambda: not self._client.connected, self._is_strict, self.agent.log)
        self._mesh = MeshDialer(self.agent.path.connector)
        if settings.identity is not None:
            self.agent.path.connector.route = self._routes.route
            outbound.use(self._mesh)

    def _follow_own_services(self, settings: Settings) -> OwnServices | None:
        pod = os.environ.get("POD_NAME", "")
        if not pod or settings.control is None:
            return None
        from agent.fleet.control.document_cache import DocumentCache

        directory = settings.control.directory
        cache = DocumentCache(Path(directory), self.agent.log) if directory else None
        own = OwnServices(cache, os.environ.get(SERVICES_VARIABLE, ""))
        self.agent.declared_shards = own.shards
        self._client.pinned = POD + pod, 0
        self._client.lookup(self._client.pinned)
        return own

    def _declarations(self) -> dict[str, Declaration]:
        """Build the `declarations` report section. It is empty while they may be out of date."""
        resolution = self._own_resolution()
        if resolution is None or resolution.stale or not self._client.connected:
            return {}
        return {membership.service: membership.declaration for membership in resolution.memberships}

    def _own_resolution(self) -> Resolution | None:
        client = self._client
        return client.lookups[client.pinned].resolution if client.pinned is not None else None

    def _is_strict(self) -> bool:
        identity = self.agent.settings.identity
        return identity is not None and identity.mode == "strict"

    def reconfigure(self, settings: Settings) -> None:
        self._installed = {}
        self._install()

    async def start(self) -> None:
        if self._own is not None:
            self.agent.require(CONTROL).report("declarations", self._declarations)
        name = None
        if trust := self.agent.get(ISSUER_TRUST):
            from agent.fleet.identity.authority import ISSUER_NAME  # imports cryptography

            name = ISSUER_NAME
            self._client.own_pod = self.agent.get(POD_CALLERS)  # only from a server that the CA vouches for
        self.agent.tasks.append(self.agent.loop.create_task(self._client.run(trust, name)))
        if trust is not None and self.agent.path.connector.workload is None:
            await self._wait_for_first_certificate()

    async def _wait_for_first_certificate(self) -> None:
        """Later features connect to Redis, PostgreSQL and other servers as they start, which needs the certificate and discovery."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_CERTIFICATE_WAIT_S):
                while self.agent.path.connector.workload is None or not self._client.connected:  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)

    def not_ready(self) -> str:
        if self._client.connected:
            self._ready_by = 0.0
        if self._own is not None and self._own.undecided and _may_take_shards(self.agent.settings):
            return f"the shard annotations of {self._own.undecided} have a mistake, and their last valid values are unknown"
        return "waiting for service discovery" if self.agent.loop.time() < self._ready_by else ""

    def tick(self, now: float) -> None:
        self._client.expire()

    def status(self) -> dict[str, object]:
        return {"discovery": {"connected": self._client.connected, "last_error": self._client.last_error}}

    def collect(self, families: Families) -> None:
        metrics.CLIENT.collect(families, self._client)
        metrics.ROUTES.collect(families, self._routes)

    async def stop(self) -> None:
        self._mesh.close()
        if trust := self.agent.get(ISSUER_TRUST):
            from agent.fleet.identity.authority import ISSUER_NAME

            await self._client.hand_in(caller_report(self.agent.path.inbound, self.agent.path.clock()), trust, ISSUER_NAME)

    def _discover(self, host: str, port: int, resume: Callable[[], None]) -> Destination | None:
        if host in self._local_names or len(host) > HOST_LENGTH_MAX:
            return Destination()
        lookup = self._client.lookup((host, port))
        if lookup.waiters is not None:
            lookup.waiters.append(resume)
            return None
        resolution = lookup.resolution
        return Destination(resolution.service, resolution.identity) if resolution is not None else Destination()

    async def _resolve(self, host: str, port: int) -> Destination:
        lookup = await self._lookup(host, port)
        resolution = lookup.resolution if lookup is not None else None
        return Destination(resolution.service, resolution.identity) if resolution is not None else Destination()

    async def _lookup(self, host: str, port: int) -> Lookup | None:
        """None for a name that cannot be a Service."""
        if host in self._local_names or len(host) > HOST_LENGTH_MAX:
            return None
        return await self._client.resolved(host, port)

    def _install(self) -> None:
        agent, client = self.agent, self._client
        resolutions = [lookup.resolution for lookup in client.lookups.values() if lookup.resolution and lookup.resolution.service]
        infos = {name: info for resolution in resolutions for name, info in resolution.services.items()}
        infos |= {resolution.service: resolution.services[resolution.service] for resolution in resolutions}  # these have the routes
        infos = {name: info for name, info in infos.items() if name not in agent.settings.services}
        changed = {name for name, info in infos.items() if info != self._installed.get(name) or client.stale != self._installed_stale}
        services = {name: self._service(name, info) if name in changed else agent.discovered_services[name] for name, info in infos.items()}
        if self._update_own_services() or services != agent.discovered_services:
            agent.install_discovered(services)
        for name in changed:
            self._install_endpoints(name, infos[name])
        self._installed, self._installed_stale = infos, client.stale

    def _update_own_services(self) -> bool:
        """Return whether the pod's shards have changed."""
        own, resolution = self._own, self._own_resolution()
        if own is None or resolution is None or resolution.memberships == own.memberships:
            return False
        own.update(resolution.memberships)
        if (control := self.agent.get(CONTROL)) is not None:
            self.agent.loop.call_soon(control.report_now)
        before, self.agent.declared_shards = self.agent.declared_shards, own.shards
        return own.shards != before

    def _service(self, name: str, info: ServiceInfo) -> Service:
        service, shards = self._policy(name, info), info.shards
        if shards is None or self.agent.settings.control is None or len(self._sets | {shards.set}) > SETS_MAX:
            return service
        self._sets.add(shards.set)
        return replace(service, shards=replace(shards.routing(), mode=None))

    def _policy(self, name: str, info: ServiceInfo) -> Service:
        base = self.agent.settings.egress.passthrough
        try:
            return _over_policy(info.config | info.newer_config, base)
        except msgspec.ValidationError as error:  # from a newer injector
            self.agent.log.warning("discovered policy ignored", service=name, error=str(error))
            return _over_policy({}, base)

    def _install_endpoints(self, name: str, info: ServiceInfo) -> None:
        agent = self.agent
        backends, origin = info.endpoints, "kubernetes"
        if info.cluster_ip is not None and (self._client.stale or not backends):
            backends, origin = [info.cluster_ip], "cluster-ip"
        mtls = agent.settings.identity is not None
        sources = agent.sources[name]
        sources.cluster.zone = agent.settings.agent.zone or self._client.zone
        sources.take_fixed(
            [EndpointSpec(one.host, one.port, zone=one.zone, origin=origin, identity=one.identity if mtls else "") for one in backends]
        )
        if origin == "cluster-ip" and sources.cluster.service.shards is None and sources.cluster.endpoints[0].pool is None:
            agent.path.passthrough.make_pool(sources.cluster)


def _may_take_shards(settings: Settings) -> bool:
    return settings.application is not None and settings.application.shards is None


def _over_policy(config: dict[str, Any], base: TrafficPolicy) -> Service:
    """The service, inheriting each field that it leaves out from `egress.passthrough`."""
    service = msgspec.convert(config, Service)
    mark_explicit(service, config)
    blocks = {}
    for name in base.__struct_fields__:
        below, above = getattr(base, name), getattr(service, name)
        blocks[name] = merge(below, above) if isinstance(below, Layered) else replace(below, **config.get(name, {}))
    return replace(service, **blocks)


def _local_names() -> set[str]:
    """The hosts file, which includes a pod's `hostAliases`, takes precedence over Services."""
    names = {"localhost"}
    with suppress(OSError):
        for line in Path("/etc/hosts").read_text(encoding="latin-1").lower().splitlines():
            names.update(line.partition("#")[0].split()[1:])
    return names
