"""The membership, gossip and RPC state that the components of a cluster node share."""

import time
from collections.abc import Callable
from typing import Protocol

from agent.cluster.config import ClusterConfig
from agent.cluster.cpu_throttling import Throttle
from agent.cluster.discovery import Discovery
from agent.cluster.discovery.joiner import Joiner
from agent.cluster.events import Events
from agent.cluster.frame import FrameCodec
from agent.cluster.gossip.facts import Fact, RemoteRegions, readable
from agent.cluster.gossiper import Gossiper
from agent.cluster.keys import Keys
from agent.cluster.local_health import LocalHealth
from agent.cluster.packet_throttle import PacketThrottle
from agent.cluster.peers import Peers
from agent.cluster.publisher import Publisher
from agent.cluster.purges import Purges
from agent.cluster.rpc import MemberRpc
from agent.cluster.status import GatewayMember
from agent.cluster.swim.core import Swim
from agent.cluster.transport.driver import Driver
from agent.runtime.log import Logger


class RegionGateway(Protocol):
    """What the components need from this agent's WAN gateway."""

    remote_regions: RemoteRegions | None

    @property
    def wan(self) -> ClusterState | None: ...
    def members(self) -> list[GatewayMember]: ...
    async def across(self, what: str, argument: str, wait_s: float) -> dict[str, str]: ...


class ClusterState:
    """One agent's view of a gossip cluster."""

    # These exist once the node has started.
    keys: Keys
    throttle: PacketThrottle
    swim: Swim
    driver: Driver
    gossiper: Gossiper
    rpc: MemberRpc
    publisher: Publisher
    purges: Purges
    joiner: Joiner
    discovery: Discovery

    def __init__(self, config: ClusterConfig, name: str, region: str, zone: str, log: Logger, peers: Peers, events: Events) -> None:
        self.config = config
        self.name = name
        self.region = region
        self.zone = zone
        self.log = log
        self.stamps = FrameCodec(lambda: int(time.time() * 1000))
        self.local_health = LocalHealth(Throttle())
        self.running = False
        self.peers = peers
        self.events = events
        self.gateway: RegionGateway | None = None
        self.absent_replicas: Callable[[], dict[str, str]] = dict
        """The replicas whose return is expected, each with advice for the operator. Membership forgets them after an hour."""

    def facts_of(self, name: str) -> dict[str, Fact]:
        """Return the facts of this agent or a live peer by key. The result is empty for any other member."""
        state = self.gossiper.core.nodes.by_name.get(name)
        if state is None or (name != self.name and name not in self.peers.live):
            return {}
        facts = {key: readable(key, value) for key, value in state.live()}
        return {key: fact for key, fact in facts.items() if fact is not None}

    def fact_of(self, name: str, key: str) -> Fact | None:
        """Like `facts_of` for one key, or None."""
        state = self.gossiper.core.nodes.by_name.get(name)
        value = state.value(key) if state is not None and (name == self.name or name in self.peers.live) else None
        return readable(key, value) if value is not None else None

    def note_keys(self, why: str) -> None:
        """Log and publish a key ring change."""
        names = ", ".join(str(each["fingerprint"]) for each in self.keys.fingerprints())
        self.log.info("cluster_keys", why=why, keys=names)
        self.events.emit("key", self.name, f"{why}: {names}")
