"""Accepts local connections into tunnels, and connects other regions' tunnels to local exports."""

import asyncio
from collections import Counter
from collections.abc import Callable
from time import monotonic
from typing import Final

from agent.cluster.discovery import parse_place
from agent.cluster.network.client_streams import ApplicationStream, RedirectedStream
from agent.cluster.network.config import NetworkConfig, NetworkTunnel
from agent.cluster.network.core.limits import GatewayLimits
from agent.cluster.network.listeners import TunnelListeners
from agent.cluster.network.messages import Accept, Open, Packet, Reset
from agent.cluster.network.router import Route, Router
from agent.cluster.network.stream import OPEN_TIMEOUT_S, Stream
from agent.cluster.network.stream_table import StreamTable
from agent.runtime import outbound
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

PROBE_INTERVAL_S: Final = 0.25
PATHLESS_TICKS_MAX: Final = 2
"""A tunnel stays open for this many ticks without a path, which covers a reconnection or a stall of this process."""
SILENT_TICKS_MAX: Final = 20
"""Replaces that while the direct link is connected but silent. Such gaps often pass, and a caller may have no other gateway."""


class Gateway:
    def __init__(self, config: NetworkConfig, router: Router, limits: Callable[[], GatewayLimits], log: Logger) -> None:
        self.config = config
        self.router = router
        self.streams = StreamTable(router, limits, log)
        self.listeners = TunnelListeners(self._enter, log)
        self.closed_tunnels: dict[str, str] = {}
        """The tunnels that cannot deliver a new connection, each with the reason. Their ports refuse, so that callers go elsewhere."""
        self.export_errors: dict[str, str] = {}
        """The exports whose last connection failed."""
        self._agreed_relays: dict[str, frozenset[str]] = {}
        self._pathless_ticks: Counter[str] = Counter()
        self._reached: set[str] = set()
        """The tunnels that have had a path."""
        self._started_at = self._useful_at = monotonic()
        self._tasks = TaskSet()
        router.on_packet = self._receive
        router.exports_for = self._exports_for

    async def start(self) -> None:
        """Raises OSError."""
        try:
            await self.router.transport.start(parse_place(self.config.bind, 0))
        except OSError as error:
            raise OSError(f"network.bind: {error}") from None
        await self.listeners.open(self._open_ports())
        for name, problem in self.listeners.errors.items():
            await self.stop()
            raise OSError(f"network.tunnels.{name}.listen: {problem}")
        self._tasks.start(self._maintain())
        self._tasks.start(self._maintain_listeners())

    def reconfigure(self, config: NetworkConfig) -> None:
        """Open connections continue, unless the new settings forbid them."""
        before, self.config = self.config.exports, config
        self.export_errors = {name: error for name, error in self.export_errors.items() if config.exports.get(name) == before.get(name)}
        for stream in self.streams.all():
            self._apply_restrictions(stream)
        self.router.reconfigure(config)
        self._agreed_relays.clear()

    async def drain(self, deadline: float) -> None:
        """Refuse new connections, and wait for the open ones. The clients' gateways close those that are provably idle."""
        self.router.is_draining = True
        self._close_tunnels(monotonic())
        loop = asyncio.get_running_loop()
        while loop.time() < deadline and not all(stream.is_replica for stream in self.streams.by_id.values()):  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    async def stop(self) -> None:
        await self._tasks.stop()
        self.listeners.keep_only({})
        for stream in self.streams.all():
            stream.abort("")
        await asyncio.sleep(0.02)  # lets the sockets reset; process exit would close them as if their data were complete
        await self.router.transport.stop()
        for link in self.router.links.values():
            link.clear()

    def not_ready(self) -> str:
        """Why callers should use another gateway: this one is of no use to any region."""
        return "" if self._is_useful() or self._may_block_links() else "no tunnel has a path to its region"

    def _is_useful(self) -> bool:
        """One that has never had a path counts as useful, because the other regions may not be installed yet."""
        tunnels, router = self.config.tunnels, self.router
        if self._reached.isdisjoint(tunnels) or not self.closed_tunnels.keys() >= tunnels.keys():
            return True
        callers = [name for name, link in router.links.items() if link.quality is not None and not router.is_region_draining(name)]
        return any(map(self._exports_for, callers))

    def _may_block_links(self) -> bool:
        """Whether being unready may be what keeps the links down, because a load balancer in front of `bind` checks readiness too."""
        timeout_s, router = self.config.unready_timeout, self.router
        if timeout_s == 0:
            return False
        is_one_way = any(link.quality is None and router.transport.connected(name) for name, link in router.links.items())
        return is_one_way or monotonic() - self._useful_at > timeout_s

    def routes(self) -> dict[str, Route]:
        """By tunnel, with the restrictions that applied to its latest connection."""
        return {
            name: self.router.route(one.region, one.traffic_class, self._agreed_relays.get(name, frozenset(one.via)))
            for name, one in self.config.tunnels.items()
        }

    def full_tunnels(self) -> list[str]:
        return [name for name in self.config.tunnels if not self.streams.has_room(self.streams.by_tunnel[name])]

    # -- restrictions

    def _apply_restrictions(self, stream: Stream) -> None:
        relays = self._permitted_relays(stream)
        if relays is not None and stream.route.via <= relays:
            return
        if relays is not None and stream.peer_reads_ack_via:
            stream.narrow(relays)
        else:
            stream.abort("a configuration change removed or restricted the connection's tunnel or export")

    def _permitted_relays(self, stream: Stream) -> frozenset[str] | None:
        """None if the connection itself is no longer permitted."""
        config, region = self.config, stream.route.region
        if stream.tunnel:
            tunnel = config.tunnels.get(stream.tunnel)
            return frozenset(tunnel.via) if tunnel is not None and tunnel.region == region else None
        export = config.exports.get(stream.export)
        regions = frozenset(export.regions or config.gateways) if export is not None else frozenset()
        return regions if region in regions else None

    def _exports_for(self, region: str) -> dict[str, str]:
        names = [name for name, export in self.config.exports.items() if not export.regions or region in export.regions]
        return {name: self.export_errors.get(name, "") for name in names}

    # -- upkeep

    async def _maintain(self) -> None:
        while True:
            now = monotonic()
            self.router.tick(now)
            self._close_tunnels(now)
            if self._is_useful():
                self._useful_at = now
            self.streams.tick(now)
            await asyncio.sleep(PROBE_INTERVAL_S)

    async def _maintain_listeners(self) -> None:
        """Apart from `_maintain`, because a port's name may be slow to resolve."""
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            await self.listeners.open(self._open_ports())

    def _open_ports(self) -> dict[str, str]:
        refusing = {*self.closed_tunnels, *self.full_tunnels()}
        return {name: tunnel.listen for name, tunnel in self.config.tunnels.items() if name not in refusing}

    def _close_tunnels(self, now: float) -> None:
        reasons = {name: self._reason_to_close(name, tunnel, now) for name, tunnel in self.config.tunnels.items()}
        self.closed_tunnels.clear()
        self.closed_tunnels.update({name: reason for name, reason in reasons.items() if reason})
        self.listeners.keep_only(self._open_ports())
        for name, reason in self.closed_tunnels.items():
            is_stopping = self.router.is_draining or self.router.is_region_draining(self.config.tunnels[name].region)
            for stream in list(self.streams.by_tunnel[name]):
                stream.wind_down(now, reason)
                if is_stopping:
                    stream.announce_stop()

    def _reason_to_close(self, name: str, tunnel: NetworkTunnel, now: float) -> str:
        if self.router.is_draining:
            return "this gateway is shutting down"
        if self.router.next_hop(self._route_of(tunnel)) is not None:
            self._reached.add(name)
            self._pathless_ticks[name] = 0
            return "the remote gateway is shutting down" if self.router.is_region_draining(tunnel.region) else ""
        self._pathless_ticks[name] += 1
        is_starting = name not in self._reached and now - self._started_at < OPEN_TIMEOUT_S
        ticks_max = SILENT_TICKS_MAX if self.router.transport.connected(tunnel.region) else PATHLESS_TICKS_MAX
        is_brief = self._pathless_ticks[name] <= ticks_max and name not in self.closed_tunnels
        return "" if is_starting or is_brief else "no permitted path to the region"

    # -- connections

    def _route_of(self, tunnel: NetworkTunnel) -> Route:
        return self.router.route(tunnel.region, tunnel.traffic_class, frozenset(tunnel.via))

    def _enter(self, name: str) -> asyncio.BaseProtocol:
        if (tunnel := self.config.tunnels.get(name)) is None:
            return _Closed()
        streams, route, export = self.streams, self._route_of(tunnel), tunnel.export or name
        stream: Stream
        if tunnel.redirected:
            stream = RedirectedStream(streams, route, export, tunnel=name)
            stream.is_replica = True
        else:
            stream = ApplicationStream(streams, route, export, name, self.closed_tunnels)
        has_room = streams.has_room(streams.by_tunnel[name])
        streams.add(stream)
        if not has_room:
            stream.abort(f"this gateway has {len(streams)} connections, and no room for more in this tunnel")
        return stream

    def _receive(self, hop: str, packet: Packet) -> None:
        stream = self.streams.by_id.get(packet.destination_id)
        if isinstance(packet.body, Open):
            self._reply(hop, packet, *self._open(packet, packet.body))
        elif stream is not None and stream.route.region == packet.source and stream.remote_id in (0, packet.source_id):
            stream.receive(packet)
            if isinstance(packet.body, Accept):
                self._agreed_relays[stream.tunnel] = stream.route.via
        elif not isinstance(packet.body, Reset):
            self._reply(hop, packet, packet.destination_id, Reset())

    def _reply(self, hop: str, packet: Packet, stream_id: int, body: Accept | Reset) -> None:
        self.router.send(hop, Packet(self.router.region, packet.source, stream_id, packet.source_id, packet.traffic_class, body))

    def _open(self, packet: Packet, request: Open) -> tuple[int, Accept | Reset]:
        streams = self.streams
        stream = streams.accepted.get((packet.source, packet.source_id))
        if stream is None:
            export = self.config.exports.get(request.export)
            if export is None or packet.source not in (export.regions or self.router.links):
                return 0, Reset(f"{request.export!r} is not exported to region {packet.source!r}")
            if self.router.is_draining:
                return 0, Reset("the remote gateway is shutting down")
            if not streams.has_room(streams.by_export[request.export]):
                return 0, Reset(f"the remote gateway has {len(streams)} connections, and no room for more to this export")
            route = self.router.route(packet.source, packet.traffic_class, request.via.intersection(export.regions or request.via))
            stream = Stream(streams, route, request.export, remote_id=packet.source_id)
            stream.is_replica = request.redirected
            stream.peer_reads_ack_via = request.reads_ack_via
            streams.add(stream)
            self._tasks.start(self._connect(stream, export.address))
        return stream.id, Accept(stream.route.via, reads_ack_via=True)

    async def _connect(self, stream: Stream, address: str) -> None:
        try:
            async with asyncio.timeout(OPEN_TIMEOUT_S):
                await asyncio.get_running_loop().create_connection(lambda: stream, *await outbound.address(*parse_place(address, 0)))
        except OSError as error:
            problem = self.export_errors[stream.export] = f"cannot connect to the export at {address}: {str(error) or 'timed out'}"
            stream.abort(problem)
        else:
            self.export_errors.pop(stream.export, None)


class _Closed(asyncio.Protocol):
    """For a connection that arrives between a tunnel's removal and the closing of its port."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()
