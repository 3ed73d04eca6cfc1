"""Accepts local connections into tunnels, and connects other regions' tunnels to local exports."""

import asyncio
from collections.abc import Coroutine
from functools import partial
from time import monotonic
from typing import Final

from agent.network.config import NetworkConfig
from agent.network.messages import Accept, Open, Packet, Reset
from agent.network.router import Router
from agent.network.stream import OPEN_TIMEOUT_S, Stream
from agent.runtime.discovery import parse_place
from agent.runtime.log import Logger

PROBE_INTERVAL_S: Final = 0.25
STREAMS_MAX: Final = 4096


class Gateway:
    def __init__(self, config: NetworkConfig, router: Router, log: Logger) -> None:
        self.router = router
        self.routes = {name: router.route(one.region, one.traffic_class, frozenset(one.via)) for name, one in config.tunnels.items()}
        self.streams: dict[int, Stream] = {}
        self.failures = 0
        self._config = config
        self._log = log
        self._accepted: dict[tuple[str, int], Stream] = {}
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        router.on_packet = self._receive

    async def start(self) -> None:
        """Raises OSError."""
        config, setting = self._config, "bind"
        try:
            await self.router.transport.start(parse_place(config.bind, 0))
            for name, tunnel in config.tunnels.items():
                setting = f"tunnels.{name}.listen"
                self._servers.append(await asyncio.start_server(partial(self._enter, name), *parse_place(tunnel.listen, 0), backlog=1024))
        except OSError as error:
            await self.stop()
            raise OSError(f"network.{setting}: {error}") from None
        self.router.transport.want({region: parse_place(remote.address, 0) for region, remote in config.gateways.items()})
        self._spawn(self._maintain())

    async def stop(self) -> None:
        for server in self._servers:
            server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.router.transport.stop()
        for link in self.router.links.values():
            link.clear()

    def _spawn(self, work: Coroutine[object, object, None], stream: Stream | None = None) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if stream is not None:
            self.streams[stream.id] = stream
            task.add_done_callback(lambda _: self._forget(stream))

    def _forget(self, stream: Stream) -> None:
        del self.streams[stream.id]
        self._accepted.pop((stream.route.region, stream.remote_id), None)
        if stream.failure:
            self._report(stream.route.region, stream.failure)

    def _report(self, region: str, reason: str) -> None:
        self.failures += 1
        self._log.warning("network_connection_failed", region=region, text=reason)

    async def _maintain(self) -> None:
        while True:
            now = monotonic()
            self.router.tick(now)
            for stream in self.streams.values():
                stream.tick(now)
            await asyncio.sleep(PROBE_INTERVAL_S)

    def _enter(self, tunnel: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self.streams) >= STREAMS_MAX:
            self._report(self.routes[tunnel].region, f"this gateway has {STREAMS_MAX} connections")
            writer.transport.abort()
            return
        stream = Stream(self.router, self.routes[tunnel], export=self._config.tunnels[tunnel].export or tunnel)
        self._spawn(stream.run(reader, writer), stream)

    def _receive(self, hop: str, packet: Packet) -> None:
        stream = self.streams.get(packet.destination_id)
        if isinstance(packet.body, Open):
            self._reply(hop, packet, *self._open(packet, packet.body))
        elif stream is not None and stream.route.region == packet.source and stream.remote_id in (0, packet.source_id):
            stream.receive(packet)
        elif not isinstance(packet.body, Reset):
            self._reply(hop, packet, packet.destination_id, Reset())

    def _reply(self, hop: str, packet: Packet, stream_id: int, body: Accept | Reset) -> None:
        self.router.send(hop, Packet(self.router.region, packet.source, stream_id, packet.source_id, packet.traffic_class, body))

    def _open(self, packet: Packet, request: Open) -> tuple[int, Accept | Reset]:
        stream = self._accepted.get((packet.source, packet.source_id))
        if stream is None:
            export = self._config.exports.get(request.export)
            if export is None or packet.source not in (export.regions or self.router.links):
                return 0, Reset(f"{request.export!r} is not exported to region {packet.source!r}")
            if len(self.streams) >= STREAMS_MAX:
                return 0, Reset(f"the remote gateway has {STREAMS_MAX} connections")
            route = self.router.route(packet.source, packet.traffic_class, request.via.intersection(export.regions or request.via))
            stream = self._accepted[packet.source, packet.source_id] = Stream(self.router, route, remote_id=packet.source_id)
            self._spawn(self._connect(stream, export.address), stream)
        return stream.id, Accept(stream.route.via)

    async def _connect(self, stream: Stream, address: str) -> None:
        try:
            async with asyncio.timeout(OPEN_TIMEOUT_S):
                reader, writer = await asyncio.open_connection(*parse_place(address, 0))
        except OSError as error:
            stream.failure = f"cannot connect to the export at {address}: {str(error) or 'timed out'}"
            stream.send(Reset(stream.failure))
        else:
            await stream.run(reader, writer)
