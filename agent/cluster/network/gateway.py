"""Accepts local connections into tunnels, and connects other regions' tunnels to local exports."""

import asyncio
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

from agent.cluster.discovery import parse_place
from agent.cluster.network.config import NetworkConfig, NetworkTunnel
from agent.cluster.network.core.goaway import GoawayInserter
from agent.cluster.network.core.http_tracker import HttpTracker, Phase
from agent.cluster.network.core.limits import GatewayLimits
from agent.cluster.network.core.windows import window_ceiling
from agent.cluster.network.messages import Accept, Open, Packet, Reset
from agent.cluster.network.router import Route, Router
from agent.cluster.network.stream import OPEN_TIMEOUT_S, Stream, StreamOwner
from agent.core.http import fields, undelivered
from agent.runtime import outbound
from agent.runtime.log import Logger
from agent.runtime.peers.redirects import HEADER_BYTES_MAX, parse_header
from agent.runtime.task_set import TaskSet

PROBE_INTERVAL_S: Final = 0.25
PATHLESS_TICKS_MAX: Final = 2
"""A tunnel stays open for this many ticks without a path, which covers a reconnection or a stall of this process."""
SILENT_TICKS_MAX: Final = 20
"""Replaces that while the direct link is connected but silent. Such gaps often pass, and a caller may have no other gateway."""
BACKLOG: Final = 4096
SWEEP_MIN: Final = 125
SWEEP_TICKS_MAX: Final = 40
"""Each tick visits `SWEEP_MIN` connections, or as many as it takes to visit all within this many ticks. That is 10 s, a third of the
silence after which the other end gives up."""
IDLE_S: Final = 0.2
"""A connection that has only just had its response may be about to carry the next request, which closing it would cut."""
FIRST_BYTES_S: Final = 0.5
"""A connection that is refused before its first request waits this long for one to answer."""
LINGER_S: Final = 2.0
"""Closing a socket with unread data resets it, which could destroy a refusal before the client has read it."""
_REFUSAL_BODY: Final = b"the gateway could not deliver the request to the other region\n"
_EMPTY_SETTINGS: Final = bytes.fromhex("000000 04 00 00000000")
_GOAWAY_BEFORE_ANY_STREAM: Final = bytes.fromhex("000008 07 00 00000000 00000000 00000000")


class ApplicationStream(Stream):
    """The client's end of a tunnelled connection, for applications and for replicas.

    Lets an HTTP client move to another gateway without losing a request.

    While the tunnel takes no connections, an idle one is closed. A request that provably never left for its server is refused in a way
    that lets the caller send it again: with `X-Pilotfish-Undelivered` for an agent, or with GOAWAY in HTTP/2. When a gateway stops,
    an established HTTP/2 connection gets GOAWAY too, and its open streams finish.
    """

    def __init__(self, owner: StreamOwner, route: Route, export: str, tunnel: str, closed: dict[str, str]) -> None:
        super().__init__(owner, route, export, tunnel=tunnel)
        self._closed_tunnels = closed
        self._http = HttpTracker()
        self._goaway: GoawayInserter | None = None
        self._request_start = 0
        """The first segment of the request in flight."""
        self._written_at = 0.0
        self._pending_reset: asyncio.TimerHandle | None = None

    def wind_down(self, now: float, reason: str) -> None:
        if self._refusal(is_undelivered=False):
            self.abort(reason)
        elif self._http.phase is Phase.IDLE and now - self._written_at > IDLE_S and self._is_flushed():
            self.abort("")

    def announce_stop(self) -> None:
        transport = self._transport
        if self._goaway is None or transport is None or transport.is_closing() or self._ended or self._eof_delivered:
            return
        if frame := self._goaway.request():
            transport.write(frame)

    def _is_flushed(self) -> bool:
        """A stopping gateway exits after its last stream, and only what the kernel holds is still sent then."""
        return self._transport is None or self._transport.get_write_buffer_size() == 0

    def _consume(self, data: bytes) -> None:
        if self._ended:
            if self._pending_reset is not None:
                self._pending_reset.cancel()
                self._pending_reset = None
                self._http.on_client_data(data)
                self._release_socket(is_undelivered=True)
            return
        if self._http.is_between_requests:
            self._request_start = self._sent
        self._http.on_client_data(data)
        if self.tunnel in self._closed_tunnels and self._refusal(is_undelivered=False):
            self.abort("")
        else:
            super()._consume(data)

    def _write(self, transport: asyncio.Transport, data: bytes) -> None:
        if self._http.phase is Phase.HTTP2:
            self._goaway = GoawayInserter()
        if self._http.phase is not Phase.OPAQUE:
            self._http.on_server_data(data)
            self._written_at = monotonic()
        transport.write(data if self._goaway is None else self._goaway.forward(data))

    def _refusal(self, *, is_undelivered: bool) -> bytes:
        """Return the bytes that let the client repeat its request, or none if that is unsafe or the client would not understand."""
        if self._transport is None or not (is_undelivered or self._transmitted <= self._request_start):
            return b""
        if self._http.phase is Phase.HTTP2:
            return _EMPTY_SETTINGS + _GOAWAY_BEFORE_ANY_STREAM
        request = self._http.request
        if self._http.phase is not Phase.REQUEST or request is None or not request.flags & fields.VIA:
            return b""
        tag = undelivered.connection_tag(self._transport.get_extra_info("peername"))
        lines = (
            b"HTTP/1.1 503 Service Unavailable",
            b"Content-Type: text/plain",
            b"Content-Length: %d" % len(_REFUSAL_BODY),
            b"%b: %b" % (undelivered.HEADER, tag),
            b"Connection: close",
            b"",
            b"" if request.method == b"HEAD" else _REFUSAL_BODY,
        )
        return b"\r\n".join(lines)

    def _release_socket(self, *, is_undelivered: bool) -> None:
        transport = self._transport
        if transport is None or transport.is_closing() or self._eof_delivered:
            super()._release_socket(is_undelivered=is_undelivered)
        elif refusal := self._refusal(is_undelivered=is_undelivered):
            transport.write(refusal)
            with suppress(OSError):
                transport.write_eof()
            if not self._reading:
                transport.resume_reading()
            asyncio.get_running_loop().call_later(LINGER_S, transport.close)
        elif self._http.phase is Phase.UNUSED and not self._eof_sent:
            self._pending_reset = asyncio.get_running_loop().call_later(FIRST_BYTES_S, self._reset_socket)
        elif self._http.phase is Phase.IDLE:
            transport.close()
        else:
            super()._release_socket(is_undelivered=is_undelivered)


class RedirectedStream(Stream):
    """A replica's connection, which opens only once the replica has listed the regions that its data may cross."""

    _header: bytes | None = b""

    def _consume(self, data: bytes) -> None:
        if self._header is not None:
            self._header, complete, data = (self._header + data).partition(b"\n")
            if not complete and len(self._header) <= HEADER_BYTES_MAX:
                return
            try:
                relays = parse_header(self._header)
            except ValueError as error:
                self.abort(f"the tunnel {self.tunnel!r} accepts only agents that list it in `network.redirects`: {error}")
                return
            self._header = None
            self._restrict(self.route.via if relays is None else relays)
            self._open()
        super()._consume(data)

    def _open(self) -> None:
        if self._header is None:
            super()._open()


class StreamTable:
    """A gateway's open connections: their limits, and their share of each tick."""

    def __init__(self, router: Router, limits: Callable[[], GatewayLimits], log: Logger) -> None:
        self.router = router
        self.limits = limits
        self.by_id: dict[int, Stream] = {}
        self.by_tunnel: defaultdict[str, set[Stream]] = defaultdict(set)
        self.by_export: defaultdict[str, set[Stream]] = defaultdict(set)
        self.accepted: dict[tuple[str, int], Stream] = {}
        """The servers' ends, by the client's region and stream ID."""
        self.active: set[Stream] = set()
        self.failures = 0
        self.last_failure: tuple[float, str] | None = None
        self._log = log
        self._unswept: deque[int] = deque()

    def __len__(self) -> int:
        return len(self.by_id)

    def all(self) -> list[Stream]:
        return list(self.by_id.values())

    def has_room(self, group: set[Stream]) -> bool:
        """Whether a tunnel or an export with these connections may have another."""
        return self.limits().admits(len(group), len(self.by_id))

    def add(self, stream: Stream) -> None:
        self.by_id[stream.id] = stream
        self._group(stream).add(stream)
        if not stream.tunnel:
            self.accepted[stream.route.region, stream.remote_id] = stream

    def forget(self, stream: Stream, reason: str) -> None:
        del self.by_id[stream.id]
        self._group(stream).discard(stream)
        self.active.discard(stream)
        if not stream.tunnel:
            self.accepted.pop((stream.route.region, stream.remote_id), None)
        if reason:
            self.failures += 1
            self.last_failure = monotonic(), f"{stream.tunnel or stream.export} ({stream.route.region}): {reason}"
            self._log.warning("network_connection_failed", region=stream.route.region, export=stream.export, text=reason)

    def _group(self, stream: Stream) -> set[Stream]:
        return self.by_tunnel[stream.tunnel] if stream.tunnel else self.by_export[stream.export]

    def tick(self, now: float) -> None:
        for stream in self.active | self._next_to_sweep():
            stream.tick(now)
        self._limit_unread_data()

    def _next_to_sweep(self) -> set[Stream]:
        if not self._unswept:
            self._unswept.extend(self.by_id)
        count = min(max(SWEEP_MIN, len(self.by_id) // SWEEP_TICKS_MAX + 1), len(self._unswept))
        found = (self.by_id.get(self._unswept.popleft()) for _ in range(count))
        return {stream for stream in found if stream is not None}

    def _limit_unread_data(self) -> None:
        """Shrink the windows as memory fills.

        Data that a window has admitted cannot be given back, so the last resort is to reset the readers that have paused longest.
        """
        unread, unread_max = self.router.unread_segments(), self.limits().unread_segments_max
        self.router.limit_windows(window_ceiling(unread, unread_max))
        excess = unread - unread_max
        if excess <= 0:
            return
        paused = [stream for stream in self.by_id.values() if stream.paused_at is not None and stream.unread_segments]
        for stream in sorted(paused, key=lambda stream: stream.paused_at or 0.0):
            excess -= stream.unread_segments
            stream.abort("its reader has paused the longest, and the gateway has no more memory for unread data")
            if excess <= 0:
                return


class TunnelListeners:
    """Opens and closes the tunnels' ports. `accept` returns the protocol for a new connection to the named tunnel."""

    def __init__(self, accept: Callable[[str], asyncio.BaseProtocol], log: Logger) -> None:
        self.errors: dict[str, str] = {}
        """By tunnel."""
        self._accept = accept
        self._log = log
        self._servers: dict[tuple[str, str], asyncio.Server] = {}

    def keep_only(self, addresses: Mapping[str, str]) -> None:
        """Close the other tunnels' ports. Established connections continue."""
        for key in self._servers.keys() - addresses.items():
            self._servers.pop(key).close()

    async def open(self, addresses: Mapping[str, str]) -> None:
        """Listen for these tunnels, where that is possible."""
        loop, errors = asyncio.get_running_loop(), {}
        for name, address in addresses.items() - self._servers.keys():
            try:
                factory = partial(self._accept, name)
                self._servers[name, address] = await loop.create_server(factory, *parse_place(address, 0), backlog=BACKLOG)
            except OSError as error:
                errors[name] = str(error)
                if name not in self.errors:
                    self._log.error("network_listen_failed", tunnel=name, text=str(error))
        self.errors = errors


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
        if relays is not None and stream.remote_id:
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
            streams.add(stream)
            self._tasks.start(self._connect(stream, export.address))
        return stream.id, Accept(stream.route.via)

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
