"""Advertises the replication port through gossip and WAN gateways, and finds the other replicas."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.cluster.directory import GossipDirectory
from agent.cluster.identity import WILDCARDS, advertised
from agent.cluster.node import ClusterNode
from agent.core.gossip.facts import RegionEndpoint
from agent.core.security import StreamSecurity
from agent.core.swim.members import place_of
from agent.documents.config import DocumentsConfig
from agent.documents.replication.network import Network
from agent.documents.replication.replicator import peer_name
from agent.framework.stream_security import secured
from agent.runtime.discovery import parse_place

GROUP: Final = "pilotfish.documents"
INTERVAL_S: Final = 0.5


class ReplicaDiscovery:
    def __init__(self, config: DocumentsConfig, cluster: ClusterNode) -> None:
        self._config = config
        self._cluster = cluster
        self._directory = GossipDirectory(cluster)
        self._advertised = ("", 0)
        name = peer_name(cluster.region, cluster.name)
        self.network = Network(config, cluster.config.name, name, cluster.log, *secured(StreamSecurity(), cluster))

    async def listen(self) -> None:
        """Raises OSError."""
        config, cluster, transport = self._config, self._cluster, self.network.transport
        host, port = parse_place((config.bind or cluster.config.bind).removesuffix(":0"), 1)
        try:
            await transport.start((host, port if config.bind.endswith(f":{port}") else 0))
        except OSError as error:
            raise OSError(f"documents.bind: {error}") from None
        member = cluster.swim.member(cluster.name)
        if not config.advertise and host in WILDCARDS and member is not None:
            self._advertised = place_of(member.address, member.port)[0], transport.place[1]
        else:
            self._advertised = advertised(config.advertise, transport.place)

    async def run(self, replicating: Callable[[], bool]) -> None:
        cluster = self._cluster
        while True:
            own = RegionEndpoint(address=self._advertised[0], port=self._advertised[1], leads=replicating())
            self._directory.advertise_endpoint(GROUP, own)
            local = {
                name: endpoint
                for name, profile in cluster.peers.live.items()
                if profile.region == cluster.region
                and isinstance(endpoint := cluster.peers.facts(name).get(f"door:{GROUP}"), RegionEndpoint)
            }
            self.network.connect({**self._directory.endpoints(GROUP), cluster.region: {**local, cluster.name: own}})
            await asyncio.sleep(INTERVAL_S)
