"""Listening sockets of the data path."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from agent.proxy.batched_socket import batched, start_batching
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.listener_context import ListenerContext
from agent.runtime.reuseport import accept_all, spread_evenly, steer_away
from agent.runtime.sockets import enable_keepalive
from agent.runtime.task_set import TaskSet
from agent.runtime.unix_socket import UnixSocket

HANDSHAKE_S = 0.1
"""Upper bound on a TCP handshake within a pod or rack."""
RETRY_S: Final = 0.05
AT_ONCE: Final = 64
BACKLOG: Final = 4096
"""Connections that the kernel queues until the agent accepts them. `net.core.somaxconn` caps it."""


class ThrottledAccept:
    """Accepts connections only while there are descriptors and memory for them. The others wait in the kernel's backlog.

    Costs a task per connection, so a listener uses it only after it has come near a limit.
    """

    def __init__(self, listener_context: ListenerContext, sock: socket.socket, protocol: Callable[[], Any]) -> None:
        self._context = listener_context
        self._loop = asyncio.get_running_loop()
        self._socket = sock
        self._protocol = protocol
        self._starting = TaskSet()
        self._retry: asyncio.TimerHandle | None = None
        sock.setblocking(False)  # noqa: FBT003
        self._watch()

    def close(self) -> None:
        """Stop accepting. The socket stays open."""
        if self._retry is not None:
            self._retry.cancel()
        self._loop.remove_reader(self._socket.fileno())

    def _watch(self) -> None:
        self._loop.add_reader(self._socket.fileno(), self._accept)

    def _wait(self) -> None:
        self._loop.remove_reader(self._socket.fileno())
        self._retry = self._loop.call_later(RETRY_S, self._watch)

    def _accept(self) -> None:
        for _ in range(AT_ONCE):
            if not self._has_room():
                if not self._starting:  # otherwise the next iteration counts them exactly
                    self._wait()
                return
            try:
                connection, _ = self._socket.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:  # out of descriptors or buffers
                self._wait()
                return
            self._starting.start(self._start(connection))

    async def _start(self, connection: socket.socket) -> None:
        with suppress(OSError):  # already reset
            await self._loop.connect_accepted_socket(self._protocol, connection)

    def _has_room(self) -> bool:
        context, path = self._context, self._context.path
        now = path.clock()
        excess = 0 if context.plain_http else context.excess(len(self._starting) + 1)  # plain HTTP gets a 503 instead
        if not path.overload.admits_connection(path.in_flight, len(path.connections) + len(self._starting), now):
            excess = max(excess, 1)
        # Shed only for a connection that is known to be waiting, which is the first after a wake-up.
        return excess <= 0 or (not self._starting and path.limiter.make_room(path.connections, excess, now))


class ListenError(Exception):
    """A listener could not bind its address."""


class Listener:
    """Accepts connections on one address."""

    def __init__(self, listener_context: ListenerContext, host: str, port: int, reuse_port: bool, backlog: int) -> None:
        self.listener_context = listener_context
        self.host = host
        self.port = port
        self._reuse_port = reuse_port
        self._backlog = backlog
        self._server: Any = None
        self._throttled: ThrottledAccept | None = None
        self._duplicate: socket.socket | None = None
        """A duplicate descriptor of the listening socket, which outlives the server during a hand-over."""

    async def open(self, loop: asyncio.AbstractEventLoop) -> None:
        """Bind and listen. Raises `ListenError` naming the address."""
        start_batching(loop)
        factory: Any = self._protocol
        try:
            if self.port == 0 and self.host.startswith("/"):
                sock = UnixSocket(self.host, self._backlog).socket
                self._server = await loop.create_unix_server(factory, sock=sock, backlog=self._backlog)
                return
            family = socket.AF_INET6 if ":" in self.host else socket.AF_INET
            sock = socket.socket(family, socket.SOCK_STREAM)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if self._reuse_port:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            enable_keepalive(sock)
            sock.bind((self.host, self.port))
            sock.setblocking(False)  # noqa: FBT003
            self._duplicate = sock.dup()
            self._server = await loop.create_server(factory, sock=sock, backlog=self._backlog)
            self.port = sock.getsockname()[1]
            self.listener_context.throttles.append(self._throttle)
            if self._reuse_port:
                spread_evenly(sock)
        except OSError as error:
            raise ListenError(f"cannot listen on {self.address()}: {error.strerror or error}") from error

    def _protocol(self) -> object:
        acceptor = self.listener_context.acceptor
        return batched(ClientConnection(self.listener_context) if acceptor is None else acceptor())

    def _throttle(self) -> None:
        """Take over from the event loop, which accepts without limit and drops connections when descriptors run out."""
        if self._server is not None and self._duplicate is not None:
            self._server.close()
            self._server = None
            self._throttled = ThrottledAccept(self.listener_context, self._duplicate, self._protocol)

    def address(self) -> str:
        """The bound address, with the kernel-assigned port if port 0 was configured."""
        if self.port == 0 and self.host.startswith("/"):
            return f"unix:{self.host}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    async def close(self) -> None:
        """Stop listening. Open connections continue, and those in the kernel's accept queue are still served."""
        accepting = self._server or self._throttled
        if accepting is None:
            return
        accepting.close()
        self._server = self._throttled = None
        duplicate = self._duplicate
        if duplicate is None:
            return
        duplicate.setblocking(False)  # noqa: FBT003
        loop = asyncio.get_running_loop()
        taken: list[asyncio.Task[Any]] = []

        def accepted(connection: socket.socket) -> None:
            factory: Any = self._protocol
            taken.append(loop.create_task(loop.connect_accepted_socket(factory, connection)))

        if self._reuse_port and steer_away(duplicate, accepted):
            await asyncio.sleep(HANDSHAKE_S)  # let handshakes in progress complete
        accept_all(duplicate, accepted)
        duplicate.close()
        await asyncio.gather(*taken, return_exceptions=True)
