"""Carries replication messages and ephemeral broadcasts over the encrypted peer transport."""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from random import Random
from typing import TYPE_CHECKING, Final

import msgspec
import zstandard
from msgspec import Struct

from agent.core.gossip.facts import RegionEndpoint
from agent.core.replication.messages import Message
from agent.core.swim.messages import Place
from agent.documents.config import DocumentsConfig
from agent.documents.replication.replicator import decode_message, peer_name, region_of
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import RECORD_BYTES_MAX, REPLICA, SERVICE, Frame, PeerError

if TYPE_CHECKING:
    from agent.runtime.transport.tls import MutualTls

PROTOCOL: Final = "documents.1"
HUBS: Final = 2
RECENT_BROADCASTS: Final = 16_384
CONGESTED_BYTES: Final = 1024 * 1024


class Broadcast(Struct, frozen=True, array_like=True):
    id: int
    collection: str
    topic: str
    payload: bytes


_decode_broadcast = msgspec.msgpack.Decoder(Broadcast).decode


class Network:
    """Every agent connects to its region's two hubs, and each hub to a hub of every other region."""

    def __init__(
        self,
        config: DocumentsConfig,
        cluster: str,
        name: str,
        log: Logger,
        keys: Callable[[], tuple[bytes, ...]],
        tls: "MutualTls | None",
    ) -> None:
        self.on_message: Callable[[str, Message], None] = lambda peer, message: None
        self.on_broadcast: Callable[[Broadcast], None] = lambda broadcast: None
        self.regions: set[str] = set()
        """Other regions in which gossip currently shows a replica."""
        self._config = config
        self._random = Random()
        self.transport = PeerTransport(f"{cluster}.documents", name, self._on_frames, self._on_unreachable, log, self._random, keys, tls)
        self._connected: set[str] = set()
        self.transport.on_connected = self._connected.add
        self.transport.relays = lambda peer: config.relays(region_of(name), region_of(peer))
        self._hubs: dict[str, list[tuple[str, Place]]] = {}
        self._passive: set[str] = set()
        self._recent: OrderedDict[int, None] = OrderedDict()
        self._compress = zstandard.ZstdCompressor(level=1).compress
        self._decompress = zstandard.ZstdDecompressor().decompress

    def connect(self, endpoints: Mapping[str, Mapping[str, RegionEndpoint]]) -> None:
        """Choose links from the gossiped endpoints, by region and agent. `leads` marks the agents that replicate.

        A region that drops out of gossip keeps its last hubs, so that the loss of a gateway does not stop replication.
        """
        own, home = self.transport.name, region_of(self.transport.name)
        for region, agents in endpoints.items():
            if hubs := sorted((peer_name(region, name), (at.address, at.port)) for name, at in agents.items() if at.leads):
                self._hubs[region] = hubs[:HUBS]
        self._passive = {peer_name(home, name) for name, at in endpoints[home].items() if not at.leads}
        self.regions = endpoints.keys() - {home}
        wanted = dict(self._hubs.get(home, ()))
        if own in wanted:
            rank = list(wanted).index(own)
            wanted.update(hubs[rank % len(hubs)] for hubs in self._hubs.values())
        self.transport.want(wanted)
        self.transport.recheck()

    def replicating_peers(self) -> set[str]:
        return {peer for peer in self._connected - self._passive if self.transport.connected(peer)}

    def send(self, peer: str, message: bytes) -> None:
        self.transport.send(peer, Frame(PROTOCOL, REPLICA, 0, 0, self._compress(message)))

    def broadcast(self, collection: str, topic: str, payload: bytes) -> None:
        self._flood(Broadcast(self._random.getrandbits(63), collection, topic, payload), "")

    def _flood(self, broadcast: Broadcast, source: str) -> None:
        self._recent[broadcast.id] = None
        if len(self._recent) > RECENT_BROADCASTS:
            self._recent.popitem(last=False)
        frame = Frame(PROTOCOL, SERVICE, 0, 0, msgspec.msgpack.encode(broadcast))
        for peer in self._connected - {source}:
            if self._config.allows(broadcast.collection, region_of(peer)) and self.transport.waiting_bytes(peer) < CONGESTED_BYTES:
                self.transport.send(peer, frame)

    def _on_unreachable(self, peer: str) -> None:
        if not self.transport.connected(peer):
            self._connected.discard(peer)

    def _on_frames(self, peer: str, frames: list[Frame]) -> None:
        for frame in frames:
            message = self._decode(frame)
            if not isinstance(message, Broadcast):
                self.on_message(peer, message)
            elif message.id not in self._recent:
                self._flood(message, peer)
                self.on_broadcast(message)

    def _decode(self, frame: Frame) -> Message | Broadcast:
        try:
            if frame.group != PROTOCOL:
                raise ValueError(f"the peer speaks {frame.group!r}, not {PROTOCOL!r}")
            if frame.channel == SERVICE:
                return _decode_broadcast(frame.payload)
            if not 0 <= zstandard.frame_content_size(frame.payload) <= RECORD_BYTES_MAX:
                raise ValueError("the message is too large")
            message: Message = decode_message(self._decompress(frame.payload))
        except (ValueError, msgspec.MsgspecError, zstandard.ZstdError) as error:
            raise PeerError("malformed", f"document replication: {error}") from None
        return message
