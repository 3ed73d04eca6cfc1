"""Loads the workload's certificate, keeps it current, and guards the ingress listener."""

import asyncio
import os
import socket
import ssl
from collections.abc import Callable
from functools import partial
from time import time
from typing import Any, cast

from msgspec.structs import replace

from agent.core.identity.config import IdentityConfig
from agent.core.pod_environment import UID_VARIABLE
from agent.features.identity import metrics
from agent.features.identity.spec import ISSUER_TRUST, POD_CALLERS
from agent.features.identity.status import IdentityStatus
from agent.features.tcp.spec import CONNECTIONS
from agent.fleet.identity.callers import combined_authorization, injected_callers
from agent.fleet.identity.live_callers import LiveCallers
from agent.fleet.identity.renewal import Renewal
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.addresses import parse_address
from agent.proxy.authorization import Authorizer
from agent.proxy.listener_context import INGRESS, ListenerContext
from agent.proxy.routing.table import RouteTable
from agent.proxy.tcp.acceptor import Acceptor
from agent.proxy.telemetry.counters import ListenerCounters
from agent.proxy.tls_contexts import WorkloadTls, offers_post_quantum
from agent.proxy.upstream import liveness
from agent.runtime.sockets import is_own_address
from agent.runtime.tls.mutual import TlsFiles


class ExposedPorts:
    """The listeners of `identity.expose`."""

    def __init__(self, agent: AgentContext, authorizer: Authorizer) -> None:
        self._agent = agent
        self._context = ListenerContext(agent.path, INGRESS, RouteTable({}), ListenerCounters("expose"))
        self._context.authorizer = authorizer
        self._servers: dict[str, asyncio.Server] = {}
        self._changing = asyncio.Lock()

    async def listen(self, addresses: tuple[str, ...]) -> None:
        """Open and close listeners to match. Established connections continue. Raises OSError."""
        agent = self._agent
        async with self._changing:
            for address in self._servers.keys() - set(addresses):
                self._servers.pop(address).close()
            if addresses and self._context.counters not in agent.path.listeners:
                agent.path.listeners.append(self._context.counters)
            for address in set(addresses) - self._servers.keys():
                place = parse_address(address)
                assert place is not None, "validated"
                factory = partial(Acceptor, agent.require(CONNECTIONS), self._context, ("127.0.0.1", place[1]))
                try:
                    self._servers[address] = await agent.loop.create_server(
                        cast("Callable[[], asyncio.Protocol]", factory), *place, backlog=1024
                    )
                except OSError as error:
                    raise OSError(f"identity.expose: {error}") from None


class IdentityFeature(Feature):
    def setup(self, settings: Settings) -> None:
        agent, config = self.agent, settings.identity
        assert config is not None
        self._connector = connector = agent.path.connector
        self._callers: LiveCallers | None = None
        self._injected = injected = injected_callers(os.environ)
        if injected is not None and config.issuer is not None and (uid := os.environ.get(UID_VARIABLE)):
            self._callers = LiveCallers(uid, injected, config.issuer.directory, lambda: self.reconfigure(agent.settings), agent.log)
            agent.provide(POD_CALLERS, self._callers)
            agent.tasks.append(agent.loop.create_task(self._callers.run()))
        self._authorizer = Authorizer(self._with_callers(config), agent.log)
        self._exposed = ExposedPorts(agent, self._authorizer)
        self._renewal = Renewal(config.issuer, config.trust_domain, connector) if config.issuer is not None else None
        if self._renewal is not None:
            agent.provide(ISSUER_TRUST, self._renewal.issuer_context)
            agent.tasks.append(agent.loop.create_task(self._renewal.run()))
        else:
            try:
                connector.workload = WorkloadTls(TlsFiles(config.certificate, config.key, config.authorities), config.trust_domain)
            except OSError as error:
                raise OSError(f"identity: cannot load the certificate, key and authorities: {error}") from error
            agent.tasks.append(agent.loop.create_task(connector.workload.watch(agent.log)))
        for listener_context in agent.listener_contexts:
            if listener_context.kind == INGRESS:
                self._ingress = listener_context
                listener_context.authorizer = self._authorizer
                connector.hairpin = self._hairpin if config.all_ports else None

    def _with_callers(self, config: IdentityConfig) -> IdentityConfig:
        """The configuration to enforce: the file's rules combined with the pod's current caller lists."""
        callers = self._callers.current if self._callers is not None else self._injected
        if callers is None:
            return config
        return replace(config, authorization=combined_authorization(config.authorization, callers, config.trust_domain))

    async def start(self) -> None:
        await self._exposed.listen(self._authorizer.config.expose)

    async def _update_exposed(self) -> None:
        try:
            await self.start()
        except OSError as error:
            self.agent.log.error("cannot start", error=str(error))

    async def stop_accepting(self) -> None:
        await self._exposed.listen(())

    async def _hairpin(self, host: str, port: int) -> socket.socket | None:
        if not is_own_address(host) or (host, port) in self._ingress.own_addresses:
            return None
        near, far = socket.socketpair()
        acceptor: Any = Acceptor(self.agent.require(CONNECTIONS), self._ingress, (host, port))  # a protocol by duck typing
        await self.agent.loop.connect_accepted_socket(lambda: acceptor, far)
        return near

    def reconfigure(self, settings: Settings) -> None:
        if settings.identity is not None and (config := self._with_callers(settings.identity)) != self._authorizer.config:
            self._authorizer.config = config
            self.agent.tasks.append(self.agent.loop.create_task(self._update_exposed()))
            for connection in list(self.agent.path.connections):
                connection.reauthorize()

    def not_ready(self) -> str:
        workload = self._connector.workload
        if workload is None:
            return "waiting for a certificate from the issuer"
        return "the workload certificate has expired" if workload.expires < time() else ""

    def collect(self, families: Families) -> None:
        workload = self._connector.workload
        if workload is not None:
            metrics.WORKLOAD.collect(families, workload)
        if source := self._renewal or workload:
            metrics.RENEWAL.collect(families, source)
        metrics.AUTHORIZER.collect(families, self._authorizer)
        metrics.FLOWS.collect(families, liveness.STATS)

    def status(self) -> dict[str, object]:
        workload = self._connector.workload
        policy = self._authorizer.config.authorization
        status: IdentityStatus = {
            "id": workload.identity if workload else "",
            "mode": self._authorizer.config.mode,
            "allowed_callers": sorted({caller for rule in policy.rules for caller in rule.callers}) if policy is not None else None,
            "expires_in_s": round(workload.expires - time(), 1) if workload else 0.0,
            "renewal_error": self._renewal.error if self._renewal else "",
            "openssl": ssl.OPENSSL_VERSION,
            "post_quantum": offers_post_quantum(),
        }
        return {"identity": status}
