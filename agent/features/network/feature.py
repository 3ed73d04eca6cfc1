"""Runs the regional gateway, and points replication at its tunnels."""

from agent.core.security import StreamSecurity
from agent.features.cluster.spec import CLUSTER
from agent.features.network import metrics
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.framework.stream_security import secured
from agent.network.gateway import Gateway
from agent.network.router import Router
from agent.runtime.discovery import parse_place
from agent.runtime.peers.transport import REDIRECTS


class NetworkFeature(Feature):
    _gateway: Gateway | None = None

    async def start(self) -> None:
        agent, config = self.agent, self.agent.settings.network
        assert config is not None
        if config.bind:
            security = secured(StreamSecurity(keys=config.keys, tls=config.tls), agent.get(CLUSTER))
            self._gateway = Gateway(config, Router(config, agent.settings.agent.region, agent.log, *security), agent.log)
            await self._gateway.start()
        REDIRECTS.update({parse_place(replica, 0): parse_place(tunnel, 0) for replica, tunnel in config.redirects.items()})

    def collect(self, families: Families) -> None:
        if self._gateway is not None:
            metrics.collect(families, self._gateway)

    async def abort(self) -> None:
        await self.stop()

    async def stop(self) -> None:
        REDIRECTS.clear()
        if self._gateway is not None:
            await self._gateway.stop()
