"""A TLS listener that bounds concurrent handshakes. In a burst, the rest wait in the kernel's queue, where they cost no memory or CPU."""

import asyncio
import socket
import ssl
from asyncio import sslproto
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from agent.core.host_port import host_and_port, join_address

HANDSHAKES_MAX: Final = 256
HANDSHAKE_S: Final = 5.0
BACKLOG: Final = 128
"""A longer queue fills with clients that have given up by their turn. Beyond it, clients resend their SYN, at no cost here."""
ACCEPT_INTERVAL_S: Final = 0.001
"""One connection per event-loop iteration at most, so that a burst cannot delay the heartbeats of established streams."""
READ_BUFFER_BYTES: Final = 4096
ACCEPT_RETRY_S: Final = 0.1


class TlsListener:
    """Raises OSError if it cannot listen."""

    def __init__(self, address: str, context: ssl.SSLContext, protocol: Callable[[], asyncio.Protocol]) -> None:
        # asyncio gives each TLS connection a read buffer of this size, 256 KiB by default, and every agent holds a connection.
        sslproto.SSLProtocol.max_size = READ_BUFFER_BYTES
        host, port = host_and_port(address)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._socket = socket.create_server((host, port), family=family, backlog=BACKLOG)
        self._socket.setblocking(False)  # noqa: FBT003
        self.address = join_address(host, self._socket.getsockname()[1])
        self._context = context
        self._protocol = protocol
        self._slots = asyncio.Semaphore(HANDSHAKES_MAX)
        self._task = asyncio.create_task(self._accept())

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])
        self._socket.close()

    async def _accept(self) -> None:
        async with asyncio.TaskGroup() as handshakes:
            while await self._slots.acquire():
                try:
                    connection, _ = await asyncio.get_running_loop().sock_accept(self._socket)
                except OSError:  # out of file descriptors, or the client is gone
                    self._slots.release()
                    await asyncio.sleep(ACCEPT_RETRY_S)
                else:
                    handshakes.create_task(self._handshake(connection))
                    await asyncio.sleep(ACCEPT_INTERVAL_S)

    async def _handshake(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        try:
            with suppress(OSError):
                await loop.connect_accepted_socket(self._protocol, connection, ssl=self._context, ssl_handshake_timeout=HANDSHAKE_S)
        finally:
            self._slots.release()
