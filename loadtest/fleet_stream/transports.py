"""``python -m loadtest.fleet_stream.transports``: server CPU µs per heartbeat for each candidate transport.

A child process serves. This one holds 200 connections, each with one heartbeat in flight.
"""

import asyncio
import statistics
import sys
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import uvloop

from agent.core.control.messages import LABEL, Heartbeat, HeartbeatAck, encode, from_agent
from agent.runtime.log import Logger
from agent.runtime.peers.counters import PeerCounters
from agent.runtime.peers.link import Link
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import SERVICE, Frame
from agent.runtime.transport.tls import MutualTls
from loadtest.harness.processes import PROXY_CORE, Process, cpu_s, free_port

CONNECTIONS: Final = 200
BEATS: Final = 10_000
ROUNDS: Final = 3
KEY: Final = bytes(range(32))
_KEPT: Final[list[Any]] = []
"""Keeps grpcio servers alive: one stops when its last reference is dropped."""
METHOD: Final = "/pilotfish.Control/Stream"
ROOT: Final = Path(__file__).resolve().parents[2]


def answer(data: bytes) -> bytes:
    """Return the acknowledgement of a heartbeat."""
    message = from_agent(data)
    assert isinstance(message, Heartbeat)
    return encode(HeartbeatAck(message.number))


# -- servers


async def serve_peers(port: int, keys: tuple[bytes, ...]) -> None:
    def on_frames(name: str, frames: list[Frame]) -> None:
        for frame in frames:
            transport.send(name, Frame("", SERVICE, 0, 0, answer(frame.payload)))

    import random

    transport = PeerTransport(LABEL, "head", on_frames, lambda name: None, Logger("error"), random.Random(1), lambda: keys)
    await transport.start(("127.0.0.1", port))


async def serve_websocket(port: int) -> None:
    from aiohttp import WSMsgType, web

    async def stream(request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse(compress=False)
        await socket.prepare(request)
        async for message in socket:
            if message.type == WSMsgType.BINARY:
                await socket.send_bytes(answer(message.data))
        return socket

    app = web.Application()
    app.router.add_get("/", stream)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()


async def serve_grpc(port: int) -> None:
    import grpc

    async def stream(requests: Any, context: Any) -> Any:
        async for data in requests:
            yield answer(data)

    server = grpc.aio.server()
    handler = grpc.stream_stream_rpc_method_handler(stream)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("pilotfish.Control", {"Stream": handler}),))
    server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    _KEPT.append(server)


# -- clients: each connects and returns a function that sends a heartbeat and awaits the reply


Asker = Callable[[bytes], Awaitable[None]]


class _Owner:
    """Receives one link's callbacks."""

    def __init__(self, name: str, keys: tuple[bytes, ...]) -> None:
        self.cluster, self.name = LABEL, name
        self.tls: MutualTls | None = None
        self.keys = lambda: keys
        self.counters, self.log = PeerCounters(), Logger("error")
        self.heard: asyncio.Future[None] | None = None

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        assert self.heard is not None
        self.heard.set_result(None)

    def on_open(self, link: Link) -> None: ...
    def on_closed(self, link: Link) -> None: ...
    def on_overflow(self, link: Link) -> None: ...


async def ask_peers(port: int, number: int, keys: tuple[bytes, ...]) -> Asker:
    loop = asyncio.get_running_loop()
    owner = _Owner(f"agent-{number}", keys)
    link = Link(owner, loop, dials=True)
    await loop.create_connection(lambda: link, "127.0.0.1", port)
    await link.proved

    async def exchange(data: bytes) -> None:
        owner.heard = loop.create_future()
        link.queue(Frame("", SERVICE, 0, 0, data))
        link.flush()
        await owner.heard

    return exchange


async def ask_websocket(port: int, number: int) -> Asker:
    import aiohttp

    session = aiohttp.ClientSession()  # one per agent; it closes with its socket
    socket = await session.ws_connect(f"http://127.0.0.1:{port}/")
    session.detach()

    async def exchange(data: bytes) -> None:
        await socket.send_bytes(data)
        await socket.receive()

    return exchange


async def ask_grpc(port: int, number: int) -> Asker:
    import grpc

    options = (("grpc.use_local_subchannel_pool", 1),)  # one connection per agent, as on separate machines
    call = grpc.aio.insecure_channel(f"127.0.0.1:{port}", options).stream_stream(METHOD)()

    async def exchange(data: bytes) -> None:
        await call.write(data)
        await call.read()

    return exchange


WAYS: Final[dict[str, tuple[Callable[[int], Awaitable[None]], Callable[[int, int], Awaitable[Asker]]]]] = {
    "ours, sealed by keys": (lambda port: serve_peers(port, (KEY,)), lambda port, number: ask_peers(port, number, (KEY,))),
    "ours, plain": (lambda port: serve_peers(port, ()), lambda port, number: ask_peers(port, number, ())),
    "WebSocket (aiohttp), plain": (serve_websocket, ask_websocket),
    "gRPC (grpcio), plain": (serve_grpc, ask_grpc),
}


async def _beat(process: Process, port: int, transport_name: str) -> float:
    connect = WAYS[transport_name][1]
    askers = [await connect(port, number) for number in range(CONNECTIONS)]

    async def beat(exchange: Asker, count: int) -> None:
        for number in range(count):
            await exchange(encode(Heartbeat(number)))

    await asyncio.gather(*(beat(exchange, 5) for exchange in askers))
    before = cpu_s(process.pid)
    await asyncio.gather(*(beat(exchange, BEATS // CONNECTIONS) for exchange in askers))
    return (cpu_s(process.pid) - before) / BEATS * 1e6


def measure(way: str, folder: Path) -> float:
    """One round."""
    port = free_port()
    process = Process((sys.executable, "-m", "loadtest.fleet_stream.transports", way, str(port)), PROXY_CORE, folder / "log", ROOT)
    try:
        return asyncio.run(_ready(process, port, way))
    finally:
        process.kill()


async def _ready(process: Process, port: int, transport_name: str) -> float:
    while True:
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.close()
            return await _beat(process, port, transport_name)
        except ConnectionRefusedError:
            await asyncio.sleep(0.05)


async def _serve(transport_name: str, port: int) -> None:
    await WAYS[transport_name][0](port)
    await asyncio.Event().wait()


def main(arguments: list[str]) -> int:
    """Serve one transport, or measure all of them in interleaved rounds."""
    if arguments:
        uvloop.run(_serve(arguments[0], int(arguments[1])))
        return 0
    found: dict[str, list[float]] = {transport_name: [] for transport_name in WAYS}
    with tempfile.TemporaryDirectory() as folder:
        for _ in range(ROUNDS):
            for transport_name, samples in found.items():
                samples.append(measure(transport_name, Path(folder)))
    for transport_name, samples in found.items():
        print(f"{transport_name:<30}{statistics.median(samples):6.1f} µs ({min(samples):.1f} to {max(samples):.1f})")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
