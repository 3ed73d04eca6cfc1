"""Carries replication, forwarded requests and presence over the encrypted peer transport."""

from collections.abc import Callable, Mapping
from compression.zstd import ZstdCompressor
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from agent.cluster.gossip.facts import RegionEndpoint
from agent.core import zstd
from agent.core.host_port import Place
from agent.documents.config import DocumentsConfig
from agent.documents.replication.core.messages import PartitionMessages, Report
from agent.documents.replication.core.roster import RegionState
from agent.documents.replication.members import MemberGuard, MemberTransport, is_member
from agent.documents.replication.streams import peer_name, region_of
from agent.documents.storage.formats import FORMAT
from agent.runtime.api.errors import ApiError
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import RECORD_BYTES_MAX, REPLICA, SERVICE, Frame, PeerError

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

PROTOCOL: Final = "documents.2"
BROADCAST_PROTOCOL: Final = "documents.1"
FORWARDING: Final = 2
HUBS: Final = 2
INCOMING_MAX: Final = 16_384
CONGESTED_BYTES: Final = 1024 * 1024
DIRECTORY: Final = "directory"
"""The purpose of a client's link to the agent that tells it the owners."""


class Broadcast(Struct, frozen=True, array_like=True):
    id: int
    collection: str
    topic: str
    payload: bytes


class Advertisement(NamedTuple):
    """What an agent gossips about its store. It travels in two numbers of `RegionEndpoint`."""

    format: int = 0
    """0 for a client, and while the store has not been opened."""
    replica: str = ""
    joining: bool = False

    def endpoint(self, place: Place, leads: bool) -> RegionEndpoint:
        state = (not self.format) | self.joining << 1 | self.format << 3
        return RegionEndpoint(state, int(self.replica or "0", 16), *place, leads)

    @classmethod
    def of(cls, endpoint: RegionEndpoint) -> Advertisement:
        state = endpoint.member
        return cls(state >> 3, f"{endpoint.group_id:012x}", bool(state & 2))


class GossipedAgent(NamedTuple):
    store: Advertisement
    place: Place
    leads: bool


_decode_message = msgspec.msgpack.Decoder(PartitionMessages | Report | RegionState).decode
_decode_broadcast = msgspec.msgpack.Decoder(Broadcast).decode


class Network:
    """Leaders connect to their region's two hubs, and each hub to a hub of every other region. `require` adds the links to owners."""

    def __init__(
        self,
        config: DocumentsConfig,
        cluster: str,
        name: str,
        log: Logger,
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None,
        guard: MemberGuard | None = None,
    ) -> None:
        self._guard = guard
        self.name = name
        self.on_message: Callable[[str, Any], None] = lambda peer, message: None
        self.on_broadcast: Callable[[str, Broadcast], None] = lambda peer, broadcast: None
        self.on_forwarded: Callable[[str, bytes], None] = lambda peer, payload: None
        self.on_lost: Callable[[str], None] = lambda peer: None
        self.agents: dict[str, GossipedAgent] = {}
        """The other agents that gossip currently shows, by peer name."""
        self.regions: set[str] = set()
        """Other regions in which gossip currently shows a replica."""
        self.has_settled = False
        """Gossip has had time to show the cluster's replicas."""
        self.silent_seeds: list[str] = []
        self.has_heard_seeds = False
        """Every seed has answered, and gossip has had time to show their replicas. Both are kept only while the store is joining."""
        self.connected: set[str] = set()
        self.place: Place = ("", 0)
        """The advertised address."""
        self._config = config
        kind = PeerTransport if guard is None else MemberTransport
        self.transport = kind(f"{cluster}.documents", name, self._on_frames, self._on_unreachable, log, Random(), keys, tls)
        if guard is not None and isinstance(self.transport, MemberTransport):
            self.transport.guard_with(guard)
        self.transport.incoming_max = INCOMING_MAX
        self.transport.on_connected = self.connected.add
        self.transport.relays = lambda peer: config.relays(region_of(name), region_of(peer))
        self._hubs: dict[str, list[tuple[str, Place]]] = {}
        self._chosen: dict[str, Place] = {}
        self._required: dict[str, Mapping[str, Place]] = {}
        self._reporters: set[str] = set()
        self._compressor = ZstdCompressor(level=1)

    def guard_for(self, peer: str) -> MemberGuard | None:
        """None if the peer is trusted."""
        return self._guard if is_member(peer) else None

    def connect(self, endpoints: Mapping[str, Mapping[str, RegionEndpoint]]) -> None:
        """Choose links from the gossiped endpoints, by region and agent. `leads` marks the leaders of replicas.

        A region that drops out of gossip keeps its last hubs, so that the loss of a gateway does not stop replication.
        """
        own = self.name
        home = region_of(own)
        agents = {}
        for region, named in endpoints.items():
            for name, at in named.items():
                agents[peer_name(region, name)] = GossipedAgent(Advertisement.of(at), (at.address, at.port), at.leads)
        for region in endpoints:
            leaders = [(name, agent) for name, agent in agents.items() if agent.leads and region_of(name) == region]
            if leaders:
                compatible = [(name, agent.place) for name, agent in leaders if agent.store.format == FORMAT]
                self._hubs[region] = sorted(compatible)[:HUBS]
        leads = agents.pop(own).leads
        self.agents = agents
        self.regions = {region_of(name) for name, agent in agents.items() if agent.store.format} - {home}
        self._chosen = dict(self._hubs.get(home, ())) if leads else {}
        if own in self._chosen:
            rank = list(self._chosen).index(own)
            self._chosen.update(hubs[rank % len(hubs)] for hubs in self._hubs.values() if hubs)
        self._dial()
        self.transport.recheck()

    def require(self, purpose: str, peers: Mapping[str, Place]) -> None:
        """Keep connections to these peers, in place of the earlier ones for the same purpose."""
        if self._required.get(purpose) != peers:
            self._required[purpose] = peers
            self._dial()

    def _dial(self) -> None:
        # Addresses from gossip win. A table of owners is refreshed over these links, so its old address for a moved peer would never go.
        by_precedence = (*self._required.values(), self._required.get(DIRECTORY, {}), self._chosen)
        self.transport.want({name: place for peers in by_precedence for name, place in peers.items()})

    def leaders(self) -> set[str]:
        """The connected peers that lead another replica."""
        return self.connected & {*self._chosen, *self._reporters}

    def send(self, peer: str, message: bytes) -> None:
        if not is_member(peer):
            payload = self._compressor.compress(message, ZstdCompressor.FLUSH_FRAME)
            self.transport.send(peer, Frame(PROTOCOL, REPLICA, 0, 0, payload))

    def forward(self, peer: str, payload: bytes) -> bool:
        """False if there is no connection."""
        return self.transport.send(peer, Frame(PROTOCOL, FORWARDING, 0, 0, payload))

    def broadcast(self, peers: set[str], broadcast: Broadcast) -> None:
        """Best effort."""
        frame = Frame(BROADCAST_PROTOCOL, SERVICE, 0, 0, msgspec.msgpack.encode(broadcast))
        for peer in peers & self.connected:
            guard = self.guard_for(peer)
            if guard is not None and not guard.may_read(peer, broadcast.collection, broadcast.topic):
                continue
            if self._config.allows(broadcast.collection, region_of(peer)) and self.transport.waiting_bytes(peer) < CONGESTED_BYTES:
                self.transport.send(peer, frame)

    def _on_unreachable(self, peer: str) -> None:
        if not self.transport.connected(peer):
            self.connected.discard(peer)
            self._reporters.discard(peer)
        self.on_lost(peer)

    def _on_frames(self, peer: str, frames: list[Frame]) -> None:
        try:
            for frame in frames:
                self._on_frame(peer, frame)
        except (ValueError, msgspec.MsgspecError) as error:
            raise PeerError("malformed", f"document replication: {error}") from None

    def _on_broadcast(self, peer: str, broadcast: Broadcast) -> None:
        if guard := self.guard_for(peer):
            try:
                guard.check(peer, "broadcast", broadcast)
            except ApiError:
                return
        self.on_broadcast(peer, broadcast)

    def _on_frame(self, peer: str, frame: Frame) -> None:
        if frame.group not in (PROTOCOL, BROADCAST_PROTOCOL):
            raise ValueError(f"the peer speaks {frame.group!r}, not {PROTOCOL}")
        if frame.channel == SERVICE:
            self._on_broadcast(peer, _decode_broadcast(frame.payload))
        elif frame.channel == FORWARDING:
            if region_of(peer) != region_of(self.name):
                raise ValueError("only agents of this region may forward requests")
            self.on_forwarded(peer, frame.payload)
        elif guard := self.guard_for(peer):
            guard.record_refusal(peer, "replicate")
        elif frame.group == PROTOCOL:
            message = _decode_message(zstd.decompress(frame.payload, RECORD_BYTES_MAX))
            if isinstance(message, Report):
                self._reporters.add(peer)
            self.on_message(peer, message)
