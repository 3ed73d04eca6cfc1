"""Accepts local connections into tunnels, and connects other regions' tunnels to local exports."""

import asyncio
from collections.abc import Coroutine
from functools import partial
from time import monotonic
from typing import Final

from agent.network.config import NetworkConfig
from agent.network.messages import Accept, Open, Packet, Reset
from agent.network.router import Route, Router
from agent.network.stream import OPEN_TIMEOUT_S, RedirectedStream, Stream
from agent.runtime import outbound
from agent.runtime.discovery import parse_place
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

PROBE_INTERVAL_S: Final = 0.25
STREAMS_MAX: Final = 4096


class Gateway:
    def __init__(self, config: NetworkConfig, router: Router, log: Logger) -> None:
        self.config = config
        self.router = router
        self.streams: dict[int, Stream] = {}
        self.failures = 0
        self.last_failure: tuple[float, str] | None = None
        self.listen_errors: dict[str, str] = {}
        """By tunnel."""
        self._log = log
        self._agreed_relays: dict[str, frozenset[str]] = {}
        self._accepted: dict[tuple[str, int], Stream] = {}
        self._replica_streams: set[int] = set()
        self._servers: dict[tuple[str, str], asyncio.Server] = {}
        self._tasks = TaskSet()
        self._draining = False
        router.on_packet = self._receive

    async def start(self) -> None:
        """Raises OSError."""
        try:
            await self.router.transport.start(parse_place(self.config.bind, 0))
        except OSError as error:
            raise OSError(f"network.bind: {error}") from None
        await self._update_listeners()
        for name, problem in self.listen_errors.items():
            await self.stop()
            raise OSError(f"network.tunnels.{name}.listen: {problem}")
        self._spawn(self._maintain())
        self._spawn(self._maintain_listeners())

    def reconfigure(self, config: NetworkConfig) -> None:
        """Open connections continue, unless the new settings forbid them."""
        self.config = config
        for stream in list(self.streams.values()):
            if not self._permitted(stream):
                stream.abort("a configuration change removed or restricted the connection's tunnel or export")
        self.router.reconfigure(config)
        self._agreed_relays.clear()

    async def drain(self, deadline: float) -> None:
        """Refuse new connections and wait for requests in flight. Replicas never go quiet, and resume by themselves."""
        self._draining = True
        while asyncio.get_running_loop().time() < deadline:
            if not any(stream.busy(monotonic()) for stream in self.streams.values() if stream.id not in self._replica_streams):
                return
            await asyncio.sleep(0.05)

    async def stop(self) -> None:
        for server in self._servers.values():
            server.close()
        for stream in list(self.streams.values()):
            stream.abort("")
        await self._tasks.stop()
        await asyncio.sleep(0.02)  # lets the sockets reset; process exit would close them as if their data were complete
        await self.router.transport.stop()
        for link in self.router.links.values():
            link.clear()

    def routes(self) -> dict[str, Route]:
        """By tunnel, with the restrictions that applied to its latest connection."""
        return {
            name: self.router.route(one.region, one.traffic_class, self._agreed_relays.get(name, frozenset(one.via)))
            for name, one in self.config.tunnels.items()
        }

    def _permitted(self, stream: Stream) -> bool:
        config, route = self.config, stream.route
        if stream.tunnel:
            tunnel = config.tunnels.get(stream.tunnel)
            return tunnel is not None and tunnel.region == route.region and route.via <= {*tunnel.via}
        export = config.exports.get(stream.export)
        return export is not None and {route.region, *route.via} <= {*(export.regions or config.gateways)}

    def _spawn(self, work: Coroutine[object, object, None]) -> None:
        self._tasks.start(work)

    def _forget(self, stream: Stream, reason: str) -> None:
        del self.streams[stream.id]
        self._replica_streams.discard(stream.id)
        self._accepted.pop((stream.route.region, stream.remote_id), None)
        if reason:
            self.failures += 1
            self.last_failure = monotonic(), f"{stream.tunnel or stream.export} ({stream.route.region}): {reason}"
            self._log.warning("network_connection_failed", region=stream.route.region, export=stream.export, text=reason)

    async def _maintain(self) -> None:
        while True:
            now = monotonic()
            self.router.tick(now)
            for stream in list(self.streams.values()):
                stream.tick(now)
            await asyncio.sleep(PROBE_INTERVAL_S)

    async def _maintain_listeners(self) -> None:
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            await self._update_listeners()

    async def _update_listeners(self) -> None:
        wanted = {(name, tunnel.listen) for name, tunnel in self.config.tunnels.items() if not self._draining}
        for key in self._servers.keys() - wanted:
            self._servers.pop(key).close()
        loop, errors = asyncio.get_running_loop(), {}
        for name, address in wanted - self._servers.keys():
            try:
                self._servers[name, address] = await loop.create_server(partial(self._enter, name), *parse_place(address, 0), backlog=1024)
            except OSError as error:
                errors[name] = str(error)
                if name not in self.listen_errors:
                    self._log.error("network_listen_failed", tunnel=name, text=str(error))
        self.listen_errors = errors

    def _enter(self, name: str) -> asyncio.BaseProtocol:
        if (tunnel := self.config.tunnels.get(name)) is None:
            return _Closed()
        route = self.router.route(tunnel.region, tunnel.traffic_class, frozenset(tunnel.via))
        stream = (RedirectedStream if tunnel.redirected else Stream)(self.router, route, self._forget, tunnel.export or name, tunnel=name)
        self._register(stream, tunnel.redirected)
        if len(self.streams) > STREAMS_MAX:
            stream.abort(f"this gateway has {STREAMS_MAX} connections")
        return stream

    def _register(self, stream: Stream, redirected: bool) -> None:
        self.streams[stream.id] = stream
        if redirected:
            self._replica_streams.add(stream.id)

    def _receive(self, hop: str, packet: Packet) -> None:
        stream = self.streams.get(packet.destination_id)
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
        stream = self._accepted.get((packet.source, packet.source_id))
        if stream is None:
            export = self.config.exports.get(request.export)
            if export is None or packet.source not in (export.regions or self.router.links):
                return 0, Reset(f"{request.export!r} is not exported to region {packet.source!r}")
            if self._draining:
                return 0, Reset("the remote gateway is shutting down")
            if len(self.streams) >= STREAMS_MAX:
                return 0, Reset(f"the remote gateway has {STREAMS_MAX} connections")
            route = self.router.route(packet.source, packet.traffic_class, request.via.intersection(export.regions or request.via))
            stream = Stream(self.router, route, self._forget, request.export, remote_id=packet.source_id)
            self._accepted[packet.source, packet.source_id] = stream
            self._register(stream, request.redirected)
            self._spawn(self._connect(stream, export.address))
        return stream.id, Accept(stream.route.via)

    async def _connect(self, stream: Stream, address: str) -> None:
        try:
            async with asyncio.timeout(OPEN_TIMEOUT_S):
                await asyncio.get_running_loop().create_connection(lambda: stream, *await outbound.address(*parse_place(address, 0)))
        except OSError as error:
            stream.abort(f"cannot connect to the export at {address}: {str(error) or 'timed out'}")


class _Closed(asyncio.Protocol):
    """For a connection that arrives between a tunnel's removal and the closing of its port."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()
