"""Spares plain HTTP the cost of an `Acceptor` when the request arrives right after the connection, as it usually does."""

from typing import Any, Final

from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.http.detection import addresses_proxy, is_http
from agent.proxy.listener_context import TRANSPARENT, ListenerContext
from agent.proxy.tcp.acceptor import Acceptor, ConnectionLayer

WAIT_S: Final = 0.003


class HttpShortcut:
    """The protocol factory of one listener. Its new connections share one timer."""

    def __init__(self, layer: ConnectionLayer, listener_context: ListenerContext) -> None:
        self.layer = layer
        self.listener_context = listener_context
        self.enabled = False
        """Whether the configuration sends everything that looks like HTTP to the HTTP proxy."""
        self.waiting: list[_FirstBytes] = []

    def protocol(self) -> object:
        listener_context = self.listener_context
        if (
            not self.enabled
            or listener_context.path.draining
            or listener_context.path.buffers.exhausted
            or (listener_context.kind == TRANSPARENT and listener_context.path.connector.resolve is not None)
        ):
            return Acceptor(self.layer, listener_context)
        return _FirstBytes(self)

    def flush(self) -> None:
        """Give every connection that is still silent to an `Acceptor`."""
        waiting, self.waiting = self.waiting, []
        for connection in waiting:
            if connection.transport is not None:
                connection.hand_over(http=False)


class _FirstBytes:
    __slots__ = ("shortcut", "transport")

    def __init__(self, shortcut: HttpShortcut) -> None:
        self.shortcut = shortcut

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        shortcut = self.shortcut
        if not shortcut.waiting:
            shortcut.listener_context.path.loop.call_later(WAIT_S, shortcut.flush)
        shortcut.waiting.append(self)

    def data_received(self, data: bytes) -> None:
        is_plain_http = self.shortcut.enabled and bool(is_http(data)) and not addresses_proxy(data)
        self.hand_over(is_plain_http).data_received(data)

    def eof_received(self) -> bool:
        return self.hand_over(http=False).eof_received()

    def connection_lost(self, error: BaseException | None) -> None:
        self.transport = None

    def hand_over(self, http: bool) -> Acceptor | ClientConnection:
        transport, self.transport = self.transport, None
        listener_context = self.shortcut.listener_context
        protocol = ClientConnection(listener_context) if http else Acceptor(self.shortcut.layer, listener_context)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        return protocol if http else transport.get_protocol()  # the acceptor may have handed over already
