"""Delivers packets to other regions, directly or through one relay."""

from collections import Counter, defaultdict
from collections.abc import Callable
from time import monotonic
from typing import NamedTuple

from agent.cluster.discovery import parse_place
from agent.cluster.network.config import BUILT_IN_CLASSES, DEFAULT_CLASS, NetworkConfig
from agent.cluster.network.core.paths import PathSelector, path_cost
from agent.cluster.network.core.windows import BufferBudget
from agent.cluster.network.link import RegionLink
from agent.cluster.network.messages import Packet, Probe, ProbeReply, Reset, Segment, decode, encode
from agent.cluster.network.transport import Credentials, GatewayTransport
from agent.runtime.log import Logger
from agent.runtime.peers.wire import Frame, PeerError


class Route(NamedTuple):
    region: str
    traffic_class: str
    via: frozenset[str]


class Router:
    def __init__(self, config: NetworkConfig, region: str, log: Logger, credentials: Credentials, agent_id: str = "") -> None:
        self.region = region
        self.agent_id = agent_id
        self.is_draining = False
        self.exports_for: Callable[[str], dict[str, str]] = lambda region: {}
        """Returns `ProbeReply.exports` for a region."""
        self.on_packet: Callable[[str, Packet], None] = lambda hop, packet: None
        self.transport = GatewayTransport(region, self.receive, log, credentials)
        self.links: dict[str, RegionLink] = {}
        self.budgets: defaultdict[tuple[str, str], tuple[BufferBudget, BufferBudget]] = defaultdict(
            lambda: (BufferBudget(), BufferBudget())
        )
        """Send and receive buffers by region and class, so that a cut link or a bulk transfer shrinks no other windows."""
        self.relayed_bytes = 0
        self.path_changes: Counter[str] = Counter()
        self.drops: Counter[str] = Counter()
        self._log = log
        self._selectors: dict[Route, PathSelector] = {}
        self.reconfigure(config)

    def reconfigure(self, config: NetworkConfig) -> None:
        self.classes = BUILT_IN_CLASSES | config.classes
        self._addresses = {name: parse_place(remote.address, 0) for name, remote in config.gateways.items() if name != self.region}
        self.transport.expect(
            {name: remote.identity for name, remote in config.gateways.items() if remote.identity and name != self.region}
        )
        for name in self.links.keys() - self._addresses.keys():
            self.links[name].clear()
        self.links = {name: self.links.get(name) or RegionLink(name, self.transport) for name in self._addresses}
        for name, link in self.links.items():
            link.configure(config.gateways[name].bandwidth, self.classes)
        self._selectors = {route: one for route, one in self._selectors.items() if {route.region, *route.via} <= self.links.keys()}

    def route(self, region: str, traffic_class: str, via: frozenset[str]) -> Route:
        return Route(region, traffic_class if traffic_class in self.classes else DEFAULT_CLASS, via.intersection(self.links))

    def next_hop(self, route: Route) -> str | None:
        if route not in self._selectors:
            self._selectors[route] = PathSelector(route.region)
            self._selectors[route].update(self.costs(route), monotonic())
        return self._selectors[route].next_hop

    def is_region_draining(self, region: str) -> bool:
        """Whether the region's gateway is stopping, by its own report or else by a relay's."""
        direct = self.links.get(region)
        if direct is not None and direct.quality is not None:
            return region in direct.report.draining
        return any(link.quality is not None and region in link.report.draining for link in self.links.values())

    def unread_segments(self) -> int:
        return sum(receive_budget.segments for _, receive_budget in self.budgets.values())

    def limit_windows(self, ceiling: int) -> None:
        for _, receive_budget in self.budgets.values():
            receive_budget.window_ceiling = ceiling

    def tick(self, now: float) -> None:
        self.transport.recheck()
        self.transport.want({name: place for name, place in self._addresses.items() if not self.links[name].claim_redial(now)})
        for link in self.links.values():
            link.probe(now, self.agent_id)
        for route, selector in self._selectors.items():
            previous = selector.next_hop
            selector.update(self.costs(route), now)
            if selector.next_hop != previous:
                self.path_changes[route.region] += 1
                self._log.info("network_path_changed", region=route.region, traffic_class=route.traffic_class, next_hop=selector.next_hop)

    def costs(self, route: Route) -> dict[str, float]:
        size, costs = self.classes.get(route.traffic_class, self.classes[DEFAULT_CLASS]).transfer_size, {}
        for hop, link in self.links.items():
            if link.quality is not None and hop == route.region:
                costs[hop] = path_cost([link.quality], size)
            elif link.quality is not None and hop in route.via and route.region in link.report.links:
                costs[hop] = path_cost([link.quality, link.report.links[route.region]], size)
        return costs

    def send(self, hop: str, packet: Packet) -> None:
        if (link := self.links.get(hop)) is None:  # removed by a reload
            return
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
                self._answer_probe(peer, link, message)
            elif isinstance(message, ProbeReply):
                if message.agent_id in ("", self.agent_id):  # a duplicate's probes are answered on this gateway's connection
                    now = monotonic()
                    link.estimator.observe_rtt(max(0.0, now - message.sent_at), now)
                    link.report = message
            elif message.destination == self.region:
                self.on_packet(peer, message)
            elif message.source == peer and message.destination in self.links:
                # Only from the source and only to the destination, so no packet can loop.
                self.relayed_bytes += len(frame.payload)
                self.send(message.destination, message)
            else:
                self.drops["unroutable"] += 1

    def _answer_probe(self, peer: str, link: RegionLink, probe: Probe) -> None:
        now = monotonic()
        was_known = bool(link.duplicates(now))
        link.note_prober(probe.agent_id, now)
        if not was_known and (duplicates := link.duplicates(now)):
            text = "two gateways claim this region; link each to a gateway of its own"
            self._log.error("network_duplicate_gateway", region=peer, agents=duplicates, text=text)
        working = {name: one.quality for name, one in self.links.items() if one.quality is not None}
        draining = {name for name in working if name in self.links[name].report.draining}
        if self.is_draining:
            draining.add(self.region)
        link.send_control(ProbeReply(probe.sent_at, working, frozenset(draining), self.exports_for(peer), probe.agent_id))
