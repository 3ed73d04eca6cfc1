"""Carries the agent's own connections over mTLS, for `agent.runtime.outbound`."""

import asyncio
from collections import OrderedDict
from functools import partial
from typing import Any, Final

from agent.proxy.upstream.dialer import Connector, Dialer
from agent.runtime.sockets import reset
from agent.runtime.task_set import TaskSet

CONNECT_S: Final = 10.0
TUNNELS_MAX: Final = 256
CHUNK_BYTES: Final = 65_536


class MeshDialer:
    def __init__(self, connector: Connector) -> None:
        self.loop = asyncio.get_running_loop()
        self._connector = connector
        self._tunnels: OrderedDict[tuple[str, int], asyncio.Server] = OrderedDict()
        self._opening = asyncio.Lock()
        self._relays = TaskSet()

    async def covers(self, host: str, port: int) -> bool:
        route = self._connector.route
        return route is not None and bool((await route(host, port, "")).identity)

    async def connect(self, protocol: Any, host: str, port: int) -> None:
        await Dialer(self._connector, identity=None).connect(protocol, host, port, timeout_s=CONNECT_S)

    async def tunnel(self, host: str, port: int) -> tuple[str, int]:
        async with self._opening:
            if (host, port) not in self._tunnels:
                if len(self._tunnels) >= TUNNELS_MAX:
                    self._tunnels.popitem(last=False)[1].close()  # its open connections continue
                self._tunnels[host, port] = await asyncio.start_server(partial(self._accept, host, port), "127.0.0.1", 0)
            self._tunnels.move_to_end((host, port))
            return "127.0.0.1", self._tunnels[host, port].sockets[0].getsockname()[1]

    def _accept(self, host: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Owns the task, because `start_server` prints a traceback for one that is cancelled at shutdown."""
        self._relays.start(self._relay(host, port, reader, writer))

    async def _relay(self, host: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(CONNECT_S):
                far_reader, far_writer = await Dialer(self._connector, identity=None).open_stream(host, port)
        except OSError as error:
            self._connector.log.warning("mTLS connection failed", host=host, port=port, error=str(error) or "timed out")
            writer.transport.abort()
            return
        try:
            async with asyncio.TaskGroup() as directions:
                directions.create_task(_copy(reader, far_writer))
                directions.create_task(_copy(far_reader, writer))
        except* OSError:
            for end in (writer, far_writer):
                if not end.is_closing():
                    reset(end.transport)
        finally:
            writer.close()
            far_writer.close()

    def close(self) -> None:
        for server in self._tunnels.values():
            server.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(CHUNK_BYTES):
        if writer.is_closing():
            raise ConnectionResetError
        writer.write(data)
        await writer.drain()
    if not writer.is_closing():
        writer.write_eof()
