"""A common setup for socket and in-memory transports."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import uvloop

from agent.cluster.transport import Connection, Stream, Transport
from agent.cluster.transport.sockets import SocketTransport
from agent.core.host_port import Place
from tests.harness.cluster.memory_transport import MemoryNetwork, MemoryTransport

BOUND_S = 120


def run(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run a coroutine on the agent's event loop, with a timeout."""

    async def bounded() -> None:
        async with asyncio.timeout(BOUND_S):
            await work()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(bounded())


class World:
    """Makes transports of one kind that reach each other."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.network = MemoryNetwork()

    def transport(self, place: Place = ("127.0.0.1", 0)) -> Transport:
        return MemoryTransport(self.network, place) if self.kind == "memory" else SocketTransport(place)


KINDS = ["sockets", "memory"]


class RecordingReceiver:
    """A receiver that records its input. `serve` handles streams."""

    def __init__(self, serve: Callable[[Stream], Coroutine[Any, Any, None]] | None = None) -> None:
        self.packets: list[tuple[Place, bytes]] = []
        self.sources: list[Place] = []
        self.serve = serve
        self.tasks: list[asyncio.Task[None]] = []

    def on_packet(self, source: Place, data: bytes) -> None:
        self.packets.append((source, data))

    def on_connection(self, connection: Connection) -> None:
        self.sources.append(connection.source)
        if self.serve is None:
            connection.refuse()
            return
        self.tasks.append(asyncio.get_running_loop().create_task(self._serve(connection)))

    async def _serve(self, connection: Connection) -> None:
        assert self.serve is not None
        stream = await connection.open()
        try:
            await self.serve(stream)
        finally:
            stream.close()


async def read_all(stream: Stream) -> bytes:
    pieces = []
    while data := await stream.read():
        pieces.append(data)
    return b"".join(pieces)
