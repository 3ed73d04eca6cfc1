"""Listens for TLS clients, whose unfinished handshakes share the byte budget."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, Final

from agent.runtime.task_set import TaskSet
from agent.runtime.tls.handshake_room import room_for_handshake

HANDSHAKE_S: Final = 10.0
"""Includes the wait for room."""
BACKLOG: Final = 128
"""A longer queue fills with clients that have given up by their turn. Beyond it, clients resend their SYN, at no cost here."""
ACCEPT_INTERVAL_S: Final = 0.001
"""One connection per event-loop iteration at most, so that a burst cannot delay the heartbeats of established streams."""
ACCEPT_RETRY_S: Final = 0.1


class TlsListener:
    def __init__(self, context: ssl.SSLContext, protocol: Callable[[], Any], timeout_s: float = HANDSHAKE_S) -> None:
        self.sockets: list[socket.socket] = []
        self._context = context
        self._protocol = protocol
        self._timeout_s = timeout_s
        self._tasks = TaskSet()

    async def start(self, host: str, port: int, *, reuse_port: bool = False) -> None:
        """Listen on each of the host's addresses. Raises OSError."""
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        families = {address: family for family, _, _, _, address in found}
        with ExitStack() as on_failure:
            for address, family in families.items():
                listener = socket.create_server(address, family=family, backlog=BACKLOG, reuse_port=reuse_port)
                self.sockets.append(on_failure.enter_context(listener))
            on_failure.pop_all()
        for listener in self.sockets:
            listener.setblocking(False)  # noqa: FBT003
            self._tasks.start(self._accept(listener))

    async def stop(self) -> None:
        """Established connections stay open."""
        await self._tasks.stop()
        for listener in self.sockets:
            listener.close()

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                connection, address = await asyncio.get_running_loop().sock_accept(listener)
            except OSError:  # out of file descriptors, or the client is gone
                await asyncio.sleep(ACCEPT_RETRY_S)
            else:
                self._tasks.start(self._handshake(connection, address[0]))
                await asyncio.sleep(ACCEPT_INTERVAL_S)

    async def _handshake(self, connection: socket.socket, host: str) -> None:
        loop = asyncio.get_running_loop()
        with suppress(OSError), ExitStack() as while_waiting:
            while_waiting.enter_context(connection)
            async with room_for_handshake(host, self._timeout_s):
                while_waiting.pop_all()
                await loop.connect_accepted_socket(self._protocol, connection, ssl=self._context)
