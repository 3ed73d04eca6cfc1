"""Server-side WebSocket transport (RFC 6455): handshake, framing, ping and close. wsproto is imported on first use."""

import base64
import hashlib
from abc import ABC, abstractmethod
from typing import Any, Final

from agent.core.http.head import RequestHead
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.api.json_bytes import from_base64

_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
"""RFC 6455 section 1.3."""
TEXT: Final = 1
BINARY: Final = 2
PING: Final = 9
_FINAL: Final = 0x80


def frame_header(opcode: int, size: int) -> bytes:
    """Of a server's unfragmented message (RFC 6455 section 5.2)."""
    first = _FINAL | opcode
    if size < 126:
        return bytes([first, size])
    if size < 65_536:
        return bytes([first, 126]) + size.to_bytes(2)
    return bytes([first, 127]) + size.to_bytes(8)


def wants_websocket(head: RequestHead) -> bool:
    return head.upgrade.lower() == b"websocket"


class WebSocket(ABC):
    """Base for a `Stream` that speaks WebSocket. Subclasses handle messages, backpressure and timeouts."""

    def __init__(self, call: Call, message_max: int) -> None:
        """`message_max` limits a text message, in characters. Raises ApiError if the handshake is invalid."""
        from wsproto.connection import Connection, ConnectionType

        head = call.plan.sender.head
        key = head.get(b"sec-websocket-key") or b""
        if call.plan.method != "GET" or head.get(b"sec-websocket-version") != b"13" or len(from_base64(key.decode("latin-1")) or b"") != 16:
            raise ApiError(400, "bad_request", "not a version 13 WebSocket handshake (RFC 6455 section 4.2.1)")
        self._accept = base64.b64encode(hashlib.sha1(key + _GUID, usedforsecurity=False).digest())
        self.transport: Any = None
        self.over = False
        self.paused = False
        """While set, received frames stay buffered. Clear it and call `on_data(b"")` to continue."""
        self._connection = Connection(ConnectionType.SERVER)
        self._message: list[str] = []
        self._message_size = 0
        self._message_max = message_max

    @abstractmethod
    def on_text(self, text: str) -> None:
        """Handle a complete text message."""

    @abstractmethod
    def on_binary(self, fragment: bytes, last: bool) -> None:
        """Handle one fragment of a binary message."""

    @abstractmethod
    def on_closing(self) -> None:
        """Release resources: the close frame has been sent and the transport is about to close."""

    def begin(self, transport: Any) -> None:
        """Take over the connection and complete the handshake."""
        self.transport = transport
        transport.write(
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %b\r\n\r\n"
            % self._accept
        )

    def on_data(self, data: bytes) -> None:
        from wsproto.utilities import RemoteProtocolError

        if self.over:
            return
        try:
            self._connection.receive_data(data)
            if self.paused:
                return
            for event in self._connection.events():
                self._on_event(event)
                if self.over or self.paused:
                    return
        except RemoteProtocolError as error:
            self.close(1002, str(error)[:100])

    def _on_event(self, event: object) -> None:
        from wsproto import events

        if isinstance(event, events.TextMessage):
            self._message.append(event.data)
            self._message_size += len(event.data)
            if self._message_size > self._message_max:
                self.close(1009, "message too big")
            elif event.message_finished:
                text = "".join(self._message)
                self._message.clear()
                self._message_size = 0
                self.on_text(text)
        elif isinstance(event, events.Ping):
            self.transport.write(self._connection.send(event.response()))
        elif isinstance(event, events.CloseConnection):
            self.transport.write(self._connection.send(event.response()))
            self._finish()
        elif isinstance(event, events.BytesMessage):
            self.on_binary(bytes(event.data), event.message_finished)

    def send_text(self, text: str) -> None:
        payload = text.encode()
        self.transport.write(frame_header(TEXT, len(payload)) + payload)

    def close(self, code: int, reason: str) -> None:
        from wsproto.events import CloseConnection

        if not self.over:
            self.transport.write(self._connection.send(CloseConnection(code=code, reason=reason)))
            self._finish()

    def _finish(self) -> None:
        if not self.over:
            self.on_closing()
            self.over = True
            self.close_transport()

    def close_transport(self) -> None:
        self.transport.close()
