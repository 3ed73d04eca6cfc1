"""The membership, gossip and RPC state that the components of a cluster node share, and the queries about its members."""

import time
from collections.abc import Callable, Iterable
from typing import Final, Protocol

import msgspec

from agent.cluster.config import ClusterConfig
from agent.cluster.discovery import Discovery
from agent.cluster.discovery.joiner import Joiner
from agent.cluster.events import Events
from agent.cluster.frame import FrameCodec
from agent.cluster.gossip.bloom import may_hold
from agent.cluster.gossip.facts import Fact, HotKeys, HotObjects, Load, RemoteRegions, readable
from agent.cluster.gossip.messages import Invalidation
from agent.cluster.gossiper import Gossiper
from agent.cluster.keys import Keys
from agent.cluster.local_health import LocalHealth, Throttle
from agent.cluster.packet_throttle import PacketThrottle
from agent.cluster.peers import Peers
from agent.cluster.publisher import Publisher
from agent.cluster.rpc import MemberRpc
from agent.cluster.status import GatewayMember
from agent.cluster.swim.core import Swim
from agent.cluster.swim.io import Remove
from agent.cluster.swim.members import place_of
from agent.cluster.swim.messages import DEAD
from agent.cluster.swim.serf import leave_intent
from agent.cluster.transport.driver import Driver
from agent.core.host_port import Place
from agent.runtime.log import Logger

PING_WAIT_S: Final = 2.0
CHOICE_WAIT_S: Final = 1.0
"""How quickly a member must answer a ping to be chosen by `request_any`. Candidates are pinged concurrently."""


class RegionGateway(Protocol):
    """What the components need from this agent's WAN gateway."""

    remote_regions: RemoteRegions | None

    @property
    def wan(self) -> ClusterState | None: ...
    def members(self) -> list[GatewayMember]: ...
    def on_lan_invalidation(self, item: Invalidation) -> None: ...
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
    joiner: Joiner
    discovery: Discovery

    def __init__(self, config: ClusterConfig, name: str, region: str, zone: str, log: Logger, peers: Peers) -> None:
        self.config = config
        self.name = name
        self.region = region
        self.zone = zone
        self.log = log
        self.stamps = FrameCodec(lambda: int(time.time() * 1000))
        self.local_health = LocalHealth(Throttle())
        self.running = False
        self.peers = peers
        self.events = Events()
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

    def holders(self, keys: tuple[bytes, ...]) -> tuple[list[str], int]:
        """Return the live members whose hot key filter matches any key (0.8% false positives), and how many publish a filter."""
        found: list[str] = []
        publishers = 0
        for name in sorted(self.peers.live):
            hot = self.fact_of(name, "hot")
            if isinstance(hot, HotKeys):
                publishers += 1
                if any(may_hold(hot, key) for key in keys):
                    found.append(name)
        return found, publishers

    def hot_object_rates(self) -> list[dict[bytes, float]]:
        """Return each live peer's request rates for its hottest objects."""
        facts = (self.fact_of(name, "asked") for name in self.peers.live)
        return [fact.rates for fact in facts if isinstance(fact, HotObjects)]

    def live_places(self) -> list[Place]:
        """Return the addresses of alive and suspect members."""
        return [place_of(node.address, node.port) for node in self.swim.members() if node.state < DEAD]

    def knows_members(self) -> bool:
        """Whether every live member's gossiped state has arrived or, without one, the first search for members has ended."""
        if self.peers.live:
            return all(self.fact_of(name, "health") is not None for name in self.peers.live)
        sources = self.discovery.source_status.values()
        return all(source.answers or source.failures for source in sources) and self.joiner.has_tried_all()

    def remove(self, name: str) -> None:
        """Mark a dead member as having left. Raises LookupError if it is unknown, or ValueError if it is alive."""
        node = self.swim.member(name)
        if node is None or not self.running:
            raise LookupError(f"no member is called {name}")
        if node.state < DEAD:
            raise ValueError(f"{name} is alive: run `pilotfish cluster leave` on that agent")
        self.driver.feed(leave_intent(name, int(time.time())))  # for members of another program
        self.driver.feed(Remove(name))

    async def ping(self, name: str) -> float:
        """Return the round-trip time to a member in seconds. Raises LookupError if it is unknown, or TimeoutError."""
        node = self.swim.member(name)
        if node is None or not self.running:
            raise LookupError(f"no member is called {name}")
        if name == self.name:
            return 0.0
        if name not in self.peers.live and node.state < DEAD and self.swim.rtt_s(name) > 0.0:
            return self.swim.rtt_s(name)  # not a Pilotfish agent, so use the probe measurement
        began = time.monotonic()
        responses = await self.rpc.request((name,), self.stamps.now(), "echo", (), PING_WAIT_S)
        if name not in responses:
            raise TimeoutError(f"{name} has not answered within {PING_WAIT_S:g} s")
        return time.monotonic() - began

    async def query_load(self, name: str, wait_s: float) -> Load:
        """Query a member's current load. Raises TimeoutError, or ValueError for a malformed response."""
        responses = await self.rpc.request((name,), self.stamps.now(), "load", (), wait_s) if self.running else {}
        if name not in responses:
            raise TimeoutError(f"{name} has not answered within {wait_s:g} s")
        return msgspec.json.decode("".join(responses[name].values[:1]), type=Load)

    async def request_any(self, names: Iterable[str], method: str, arguments: tuple[str, ...], wait_s: float) -> tuple[str, ...]:
        """Send a request to the first of these members that answers a ping. Return its values, or none if no member responds."""
        pinged = await self.rpc.request(names, self.stamps.now(), "echo", (), min(CHOICE_WAIT_S, wait_s / 2), enough=1)
        if not pinged:
            return ()
        name = next(iter(pinged))
        responses = await self.rpc.request((name,), self.stamps.now(), method, arguments, wait_s)
        return responses[name].values if name in responses else ()
