"""Puts the connection layer in front of every listener except egress."""

import ipaddress
import os

from agent.core.host_port import port_of
from agent.features.tcp import metrics
from agent.features.tcp.spec import CONNECTIONS
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.listener_context import EGRESS, INGRESS, TRANSPARENT
from agent.proxy.tcp.acceptor import ConnectionLayer
from agent.proxy.tcp.refusals import can_check_servers
from agent.proxy.tcp.shortcut import HttpShortcut
from agent.proxy.telemetry.counters import INBOUND
from agent.proxy.tls_contexts import HTTP_ALPN, ServerTls
from agent.runtime.tls.mutual import TlsFiles


class TcpFeature(Feature):
    def setup(self, settings: Settings) -> None:
        agent = self.agent
        self._layer = layer = agent.provide(CONNECTIONS, ConnectionLayer())
        if tls := settings.listen.tls:
            is_tcp = settings.application is not None and settings.application.protocol == "tcp"
            try:
                layer.tls = ServerTls(TlsFiles(tls.certificate, tls.key, tls.authorities), () if is_tcp else HTTP_ALPN)
            except OSError as error:
                raise OSError(f"listen.tls: cannot load {tls.certificate}: {error}") from error
            agent.tasks.append(agent.loop.create_task(layer.tls.watch(agent.log)))
        self._shortcuts = [
            HttpShortcut(layer, listener_context) for listener_context in agent.listener_contexts if listener_context.kind != EGRESS
        ]
        for shortcut in self._shortcuts:
            shortcut.listener_context.acceptor = shortcut.protocol
            shortcut.listener_context.terminates_tls = layer.tls is not None

    def reconfigure(self, settings: Settings) -> None:
        layer = self._layer
        layer.by_address = {host: name for name, one in settings.services.items() if one.protocol == "tcp" for host in one.hosts}
        layer.routes_by_host = any(one.hosts and one.protocol != "tcp" for one in settings.services.values())
        for name in layer.stats.keys() - {"passthrough", INBOUND, *self.agent.path.clusters}:
            del layer.stats[name]
        application = settings.application
        plain_ingress = not settings.identity and not layer.tls and application is not None and application.protocol != "tcp"
        for shortcut in self._shortcuts:
            shortcut.enabled = {INGRESS: plain_ingress, TRANSPARENT: not layer.by_address}.get(shortcut.listener_context.kind, False)
        if can_check_servers(os.environ):
            self._configure_checks(settings)

    def _configure_checks(self, settings: Settings) -> None:
        """Spare the ports of configured services, whose names can also replace discovered ones, and the application's."""
        hosts = self._layer.by_address
        ports = {port for name in (*hosts, *settings.services) if (port := port_of(name))}
        if (application := self.agent.path.clusters.get("application")) is not None:
            ports |= {endpoint.port for endpoint in application.endpoints}
        claims_every_port = any(map(_is_ip_address, hosts))
        self._layer.refusals.configure(checks_servers=not claims_every_port, reserved_ports=ports)

    def tick(self, now: float) -> None:
        self._layer.refusals.refresh(self.agent.path.clusters)

    def withdraw(self) -> float:
        for shortcut in self._shortcuts:
            shortcut.flush()  # so that the drain waits for these connections
        return 0.0

    def collect(self, families: Families) -> None:
        metrics.LAYER.collect(families, self._layer)
        for name, stats in self._layer.stats.items():
            metrics.RELAY.collect(families, stats, name)


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
