"""``python -m loadtest.fleet_stream.transports``: µs of CPU that a server has for a heartbeat and its answer, over each transport that was
considered for the stream. One process serves, this one has 200 connections and says the next heartbeat on each when the last is answered.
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
"""A server of grpcio ends with its last reference."""
METHOD: Final = "/pilotfish.Control/Stream"
ROOT: Final = Path(__file__).resolve().parents[2]


def answer(octets: bytes) -> bytes:
    """What a coordinator says to a heartbeat."""
    message = from_agent(octets)
    assert isinstance(message, Heartbeat)
    return encode(HeartbeatAck(message.number))


# -- servers


async def serve_peers(port: int, keys: tuple[bytes, ...]) -> None:
    def take(name: str, frames: list[Frame]) -> None:
        for frame in frames:
            transport.send(name, Frame("", SERVICE, 0, 0, answer(frame.payload)))

    import random

    transport = PeerTransport(LABEL, "head", take, lambda name: None, Logger("error"), random.Random(1), lambda: keys)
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
        async for octets in requests:
            yield answer(octets)

    server = grpc.aio.server()
    handler = grpc.stream_stream_rpc_method_handler(stream)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("pilotfish.Control", {"Stream": handler}),))
    server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    _KEPT.append(server)


# -- clients: each connects and gives what says a heartbeat and waits for the answer


Asker = Callable[[bytes], Awaitable[None]]


class _Owner:
    """Of one link."""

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

    async def ask(octets: bytes) -> None:
        owner.heard = loop.create_future()
        link.queue(Frame("", SERVICE, 0, 0, octets))
        link.flush()
        await owner.heard

    return ask


async def ask_websocket(port: int, number: int) -> Asker:
    import aiohttp

    session = aiohttp.ClientSession()  # one each, as agents have; it ends with its socket
    socket = await session.ws_connect(f"http://127.0.0.1:{port}/")
    session.detach()

    async def ask(octets: bytes) -> None:
        await socket.send_bytes(octets)
        await socket.receive()

    return ask


async def ask_grpc(port: int, number: int) -> Asker:
    import grpc

    options = (("grpc.use_local_subchannel_pool", 1),)  # a connection each, as agents on machines of their own have
    call = grpc.aio.insecure_channel(f"127.0.0.1:{port}", options).stream_stream(METHOD)()

    async def ask(octets: bytes) -> None:
        await call.write(octets)
        await call.read()

    return ask


WAYS: Final[dict[str, tuple[Callable[[int], Awaitable[None]], Callable[[int, int], Awaitable[Asker]]]]] = {
    "ours, sealed by keys": (lambda port: serve_peers(port, (KEY,)), lambda port, number: ask_peers(port, number, (KEY,))),
    "ours, plain": (lambda port: serve_peers(port, ()), lambda port, number: ask_peers(port, number, ())),
    "WebSocket (aiohttp), plain": (serve_websocket, ask_websocket),
    "gRPC (grpcio), plain": (serve_grpc, ask_grpc),
}


async def _beat(process: Process, port: int, way: str) -> float:
    connect = WAYS[way][1]
    askers = [await connect(port, number) for number in range(CONNECTIONS)]

    async def beat(ask: Asker, count: int) -> None:
        for number in range(count):
            await ask(encode(Heartbeat(number)))

    await asyncio.gather(*(beat(ask, 5) for ask in askers))
    before = cpu_s(process.pid)
    await asyncio.gather(*(beat(ask, BEATS // CONNECTIONS) for ask in askers))
    return (cpu_s(process.pid) - before) / BEATS * 1e6


def measure(way: str, folder: Path) -> float:
    """One round."""
    port = free_port()
    process = Process((sys.executable, "-m", "loadtest.fleet_stream.transports", way, str(port)), PROXY_CORE, folder / "log", ROOT)
    try:
        return asyncio.run(_ready(process, port, way))
    finally:
        process.kill()


async def _ready(process: Process, port: int, way: str) -> float:
    while True:
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.close()
            return await _beat(process, port, way)
        except ConnectionRefusedError:
            await asyncio.sleep(0.05)


async def _serve(way: str, port: int) -> None:
    await WAYS[way][0](port)
    await asyncio.Event().wait()


def main(arguments: list[str]) -> int:
    """Serve one way, or measure all in turns."""
    if arguments:
        uvloop.run(_serve(arguments[0], int(arguments[1])))
        return 0
    found: dict[str, list[float]] = {way: [] for way in WAYS}
    with tempfile.TemporaryDirectory() as folder:
        for _ in range(ROUNDS):
            for way, samples in found.items():
                samples.append(measure(way, Path(folder)))
    for way, samples in found.items():
        print(f"{way:<30}{statistics.median(samples):6.1f} µs ({min(samples):.1f} to {max(samples):.1f})")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
