"""Runs the regional gateway, and points replication at its tunnels."""

import msgspec

from agent.cluster.discovery import parse_place
from agent.cluster.network.core.limits import GatewayLimits
from agent.cluster.network.gateway import Gateway
from agent.cluster.network.router import Router
from agent.cluster.network.status import gateway_status
from agent.cluster.network.transport import Credentials
from agent.core.security import StreamSecurity, key_bytes
from agent.features.cluster.spec import CLUSTER
from agent.features.control.spec import CONTROL
from agent.features.network import metrics
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.keyring import KeyringFile
from agent.framework.metrics import Families
from agent.framework.stream_security import secured
from agent.runtime.peers.redirects import REDIRECTS


class NetworkFeature(Feature):
    _gateway: Gateway | None = None
    _keys: tuple[bytes, ...] = ()

    def reconfigure(self, settings: Settings) -> None:
        config = settings.network
        assert config is not None
        # Changing to another kind of credentials needs a restart, so that a reload can never leave the gateway without any.
        self._keys = tuple(key_bytes(key) for key in config.keys) or self._keys
        REDIRECTS.clear()
        REDIRECTS.update({parse_place(replica, 0): parse_place(tunnel, 0) for replica, tunnel in config.redirects.items()})
        if self._gateway is not None and config != self._gateway.config:
            self._gateway.reconfigure(config)

    async def start(self) -> None:
        agent, config = self.agent, self.agent.settings.network
        assert config is not None
        if not config.bind:
            return
        keyring = KeyringFile("network.keyring_file", config.keyring_file) if config.keyring_file else None
        inherited, tls = secured(StreamSecurity(keys=config.keys, tls=config.tls), None if keyring else agent.get(CLUSTER))
        credentials = Credentials(
            keys=lambda: keyring.keys if keyring else self._keys or inherited(),
            tls=tls,
            workload=lambda: agent.path.connector.workload,
            has_own_keys=bool(keyring or config.keys),
        )
        router = Router(config, agent.settings.agent.region, agent.log, credentials, agent.agent_id)
        self._gateway = Gateway(config, router, self._limits, agent.log)
        await self._gateway.start()
        if files := keyring or tls:
            agent.tasks.append(agent.loop.create_task(files.watch(agent.log)))
        if control := agent.get(CONTROL):
            control.report("network", lambda: self.status()["network"])

    def _limits(self) -> GatewayLimits:
        """The proxy's limit is half of the open files, because each of its connections may need two."""
        path = self.agent.path
        return GatewayLimits(2 * (path.limiter.clients_max - len(path.connections)), self.agent.memory.limit_bytes)

    def not_ready(self) -> str:
        if self._gateway is None or _has_other_traffic(self.agent.settings):
            return ""
        return self._gateway.not_ready()

    def status(self) -> dict[str, object]:
        return {"network": msgspec.to_builtins(gateway_status(self._gateway)) if self._gateway is not None else None}

    async def drain(self, deadline: float) -> None:
        if self._gateway is not None:
            await self._gateway.drain(deadline)

    def collect(self, families: Families) -> None:
        if self._gateway is not None:
            metrics.collect(families, self._gateway)

    async def abort(self) -> None:
        await self.stop()

    async def stop(self) -> None:
        REDIRECTS.clear()
        if self._gateway is not None:
            await self._gateway.stop()


def _has_other_traffic(settings: Settings) -> bool:
    """Whether the agent is more than a gateway. A lost region must not take its other roles out of service."""
    is_proxy = settings.application is not None or bool(settings.services) or bool(settings.listen.transparent)
    stores = (settings.consensus, settings.objects, settings.documents, settings.cells, settings.rooms, settings.database)
    servers = (settings.completions, settings.coordinator, settings.injector)
    return is_proxy or any(section is not None for section in (*stores, *servers))
