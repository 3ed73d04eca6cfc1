"""Advertises the replication port through gossip and WAN gateways, and finds the other replicas."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.cluster.config import ClusterDiscovery
from agent.cluster.discovery import parse_place
from agent.cluster.gossip.facts import RegionEndpoint
from agent.cluster.identity import WILDCARDS, advertised
from agent.cluster.node import ClusterNode
from agent.cluster.swim.members import place_of
from agent.consensus.gossip_directory import GossipDirectory
from agent.core.security import StreamSecurity
from agent.documents.config import DocumentsConfig
from agent.documents.replication.members import MemberGuard
from agent.documents.replication.network import Advertisement, Network
from agent.documents.replication.streams import peer_name
from agent.framework.stream_security import secured
from agent.runtime.ticks import until_tick

GROUP: Final = "pilotfish.documents"
INTERVAL_S: Final = 0.5
STARTING_INTERVAL_S: Final = 0.1
SETTLE_S: Final = 3.0
"""How long advertisements take to pass through two gateways."""
SETTLE_ALONE_S: Final = 1.0
SETTLE_MAX_S: Final = 10.0
"""Seeds that stay silent for this long do not keep a restored store from serving."""


class ReplicaDiscovery:
    def __init__(self, config: DocumentsConfig, cluster: ClusterNode, guard: MemberGuard | None = None) -> None:
        self._config = config
        self._cluster = cluster
        self._directory = GossipDirectory(cluster)
        name = peer_name(cluster.region, cluster.name)
        self.network = Network(config, cluster.config.name, name, cluster.log, *secured(StreamSecurity(), cluster), guard)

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
            self.network.place = place_of(member.address, member.port)[0], transport.place[1]
        else:
            self.network.place = advertised(config.advertise, transport.place)

    async def run(self, advertisement: Callable[[], Advertisement], leads: Callable[[], bool]) -> None:
        cluster, network = self._cluster, self.network
        # Counted in rounds, because gossip makes no progress while the process is stalled.
        running_s = joined_s = answered_s = 0.0
        published = None
        while True:
            own = advertisement().endpoint(network.place, leads())
            if own != published:
                self._directory.advertise_endpoint(GROUP, published := own)
            local = {
                name: endpoint
                for name, profile in cluster.peers.live.items()
                if profile.region == cluster.region
                and isinstance(endpoint := cluster.peers.facts(name).get(f"door:{GROUP}"), RegionEndpoint)
            }
            network.connect({**self._directory.endpoints(GROUP), cluster.region: {**local, cluster.name: own}})
            interval_s = INTERVAL_S if running_s > SETTLE_MAX_S else STARTING_INTERVAL_S
            if not network.has_settled:
                joined_s = joined_s + interval_s if self._has_joined() else 0.0
                network.has_settled = joined_s > self._settle_s() or running_s > SETTLE_MAX_S
            if advertisement().joining:
                network.silent_seeds = self._silent_seeds()
                answered_s = 0.0 if network.silent_seeds else answered_s + interval_s
                network.has_heard_seeds = answered_s > self._settle_s()
            running_s += interval_s
            await asyncio.sleep(until_tick(asyncio.get_running_loop().time(), interval_s) if network.has_settled else interval_s)

    def _settle_s(self) -> float:
        return SETTLE_ALONE_S if self._is_alone() else SETTLE_S

    def _nodes(self) -> list[ClusterNode]:
        gateway = self._cluster.gateway
        return [self._cluster, *([gateway.wan] if gateway is not None and gateway.wan is not None else [])]

    def _silent_seeds(self) -> list[str]:
        """The addresses that do not answer, and the names that do not resolve. Any of them may belong to a replica that is down."""
        silent = []
        for node in self._nodes():
            own = node.swim.member(node.name)
            is_ipv6 = own is not None and ":" in place_of(own.address, own.port)[0]
            silent += [f"{host}:{port}" for host, port in node.joiner.silent() if (":" in host) == is_ipv6]  # a name may have both kinds
            for source, status in node.discovery.source_status.items():
                if status.left_out or not status.answers:
                    silent.append(status.left_out or f"{source}: {status.last_error or 'no result yet'}")
        return silent

    def _is_alone(self) -> bool:
        """Whether there is no other member, and no gateway or lookup that could still reveal one."""
        cluster = self._cluster
        return cluster.gateway is None and cluster.config.discovery == ClusterDiscovery() and not cluster.peers.live.keys() - {cluster.name}

    def _has_joined(self) -> bool:
        """Whether gossip has reached another member, or knows of no address to try. A gateway must also reach the other regions."""
        return all(node.peers.live.keys() - {node.name} or not node.joiner.attempts for node in self._nodes())
