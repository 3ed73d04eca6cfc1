"""Delivers packets to other regions, directly or through one relay."""

from collections import Counter
from collections.abc import Callable
from random import Random
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple

from agent.core.network.paths import PathSelector, path_cost
from agent.network.config import BUILT_IN_CLASSES, DEFAULT_CLASS, NetworkConfig
from agent.network.link import RegionLink
from agent.network.messages import Packet, Probe, ProbeReply, Reset, Segment, decode, encode
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import Frame, PeerError

if TYPE_CHECKING:
    from agent.runtime.transport.tls import MutualTls


class Route(NamedTuple):
    region: str
    traffic_class: str
    via: frozenset[str]


class Router:
    def __init__(
        self, config: NetworkConfig, region: str, log: Logger, keys: Callable[[], tuple[bytes, ...]], tls: "MutualTls | None"
    ) -> None:
        self.region = region
        self.on_packet: Callable[[str, Packet], None] = lambda hop, packet: None
        self.transport = PeerTransport("pilotfish.network", region, self.receive, lambda peer: None, log, Random(), keys, tls)
        self._classes = BUILT_IN_CLASSES | config.classes
        self.links = {
            name: RegionLink(name, remote.bandwidth, self._classes, self.transport)
            for name, remote in config.gateways.items()
            if name != region
        }
        self.relayed_bytes = 0
        self.path_changes: Counter[str] = Counter()
        self.drops: Counter[str] = Counter()
        self._log = log
        self._selectors: dict[Route, PathSelector] = {}

    def route(self, region: str, traffic_class: str, via: frozenset[str]) -> Route:
        return Route(region, traffic_class if traffic_class in self._classes else DEFAULT_CLASS, via.intersection(self.links))

    def next_hop(self, route: Route) -> str | None:
        if route not in self._selectors:
            self._selectors[route] = PathSelector(route.region)
            self._selectors[route].update(self._costs(route), monotonic())
        return self._selectors[route].next_hop

    def tick(self, now: float) -> None:
        self.transport.recheck()
        for link in self.links.values():
            link.probe(now)
        for route, selector in self._selectors.items():
            previous = selector.next_hop
            selector.update(self._costs(route), now)
            if selector.next_hop != previous:
                self.path_changes[route.region] += 1
                self._log.info("network_path_changed", region=route.region, traffic_class=route.traffic_class, next_hop=selector.next_hop)

    def _costs(self, route: Route) -> dict[str, float]:
        size, costs = self._classes[route.traffic_class].transfer_size, {}
        for hop, link in self.links.items():
            if link.quality is not None and hop == route.region:
                costs[hop] = path_cost([link.quality], size)
            elif link.quality is not None and hop in route.via and route.region in link.onward:
                costs[hop] = path_cost([link.quality, link.onward[route.region]], size)
        return costs

    def send(self, hop: str, packet: Packet) -> None:
        link = self.links[hop]
        queue = link.class_queue(packet.traffic_class)
        if isinstance(packet.body, Reset):
            queue.discard(packet.source_id)
        if not isinstance(packet.body, Segment):
            link.send_control(packet)
        elif queue.push(packet.source_id, packet.body.sequence, encode(packet)):
            link.wake()
        else:
            self.drops["queue_full"] += 1

    def receive(self, peer: str, frames: list[Frame]) -> None:
        link = self.links.get(peer)
        if link is None:
            raise PeerError("name", f"region {peer!r} is not in network.gateways")
        for frame in frames:
            message = decode(frame)
            if isinstance(message, Probe):
                link.send_control(ProbeReply(message.sent_at, {name: one.quality for name, one in self.links.items() if one.quality}))
            elif isinstance(message, ProbeReply):
                now = monotonic()
                link.estimator.observe_rtt(max(0.0, now - message.sent_at), now)
                link.onward = message.links
            elif message.destination == self.region:
                self.on_packet(peer, message)
            elif message.source == peer and message.destination in self.links:
                # Only from the source and only to the destination, so no packet can loop.
                self.relayed_bytes += len(frame.payload)
                self.send(message.destination, message)
            else:
                self.drops["unroutable"] += 1
