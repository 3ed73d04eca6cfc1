"""Runs OpenSSL over an asyncio transport.

The event loop's own TLS cannot half-close, which relayed TCP needs, and cannot start from bytes that protocol detection has already read.
"""

import ssl
from collections.abc import Callable, Iterable
from typing import Any, Final

RECORD_BYTES: Final = 16_384
SLICE_BYTES: Final = 32_768
"""OpenSSL's memory buffers never shrink, so large reads and writes pass through them in slices."""


class TlsTransport:
    """The protocol of the underlying transport, and the transport of the protocol above.

    An empty `server_name` selects the server side. After the handshake, `established` must call `set_protocol`, or raise OSError to reject
    the peer. `failed` is called if the connection ends before that.
    """

    def __init__(
        self, context: ssl.SSLContext, server_name: str, established: Callable[["TlsTransport"], None], failed: Callable[[OSError], None]
    ) -> None:
        self._incoming: Any = ssl.MemoryBIO()
        self._outgoing: Any = ssl.MemoryBIO()
        self.ssl_object: Any = context.wrap_bio(self._incoming, self._outgoing, not server_name, server_name or None)
        self.is_tunnel = False
        """Between sidecars. A FIN without close_notify is then a reset; other peers often omit the alert."""
        self._callbacks: tuple[Callable[[TlsTransport], None], Callable[[OSError], None]] | None = (established, failed)
        self._raw: Any = None
        self._protocol: Any = None
        self._error: OSError | None = None
        self._read_closed = False
        self._write_closed = False

    # -- protocol

    def connection_made(self, transport: Any) -> None:
        self._raw = transport
        self._handshake()

    def data_received(self, data: bytes) -> None:
        if self._read_closed:
            return
        if self._protocol is None:
            self._incoming.write(data)
            if not self._handshake():
                return
            data = b""
        plain = self.decrypt(data)
        if plain:
            self._protocol.data_received(plain)
        elif self._outgoing.pending:
            self._flush()  # the response to a key update
        if self._read_closed:
            self._end_of_input()

    def eof_received(self) -> bool:
        if self._protocol is None:
            return False
        if not self._read_closed:
            self._read_closed = True
            if self.is_tunnel:
                self._error = ConnectionResetError("the peer closed the connection without close_notify")
            self._end_of_input()
        return True

    def connection_lost(self, error: BaseException | None) -> None:
        self._write_closed = True
        callbacks, protocol = self._callbacks, self._protocol
        self._callbacks = None
        self._protocol = None
        if callbacks is not None:
            callbacks[1](self._error or ConnectionResetError("the connection closed during the TLS handshake"))
        elif protocol is not None:
            protocol.connection_lost(self._error or error)
        # Free OpenSSL's buffers now: the protocol may keep this object until a garbage collection.
        self.ssl_object = self._incoming = self._outgoing = None

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.resume_writing()

    def _handshake(self) -> bool:
        callbacks = self._callbacks
        assert callbacks is not None
        try:
            self.ssl_object.do_handshake()
            self._flush()
            callbacks[0](self)
        except ssl.SSLWantReadError:
            self._flush()
            return False
        except OSError as error:
            self._error = error
            self._read_closed = True
            self._flush()  # the alert
            self._raw.close()
            return False
        self._callbacks = None
        return not self.is_closing()

    def decrypt(self, data: bytes) -> bytes:
        """The plaintext of every record that `data` completes."""
        if len(data) > SLICE_BYTES:
            return b"".join([self.decrypt(data[at : at + SLICE_BYTES]) for at in range(0, len(data), SLICE_BYTES)])
        incoming = self._incoming
        incoming.write(data)
        pieces: list[bytes] = []
        try:
            while not self._read_closed and incoming.pending:
                piece = self.ssl_object.read(RECORD_BYTES)
                pieces.append(piece)
                self._read_closed = not piece
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self._read_closed = True
        except ssl.SSLError as error:
            self._read_closed = True
            self._error = error
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def _end_of_input(self) -> None:
        if self.is_closing():
            return
        if self._error is not None:
            self.abort()
        elif not self._protocol.eof_received():
            self.close()

    def _flush(self) -> None:
        if not self.is_closing():
            self._raw.write(self._outgoing.read())

    # -- transport

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._write_closed or not data:
            return
        if len(data) > SLICE_BYTES:
            view = memoryview(data)
            for at in range(0, len(view), SLICE_BYTES):
                self.write(view[at : at + SLICE_BYTES])
            return
        try:
            self.ssl_object.write(data)
        except ssl.SSLError as error:
            self._error = error
            self.abort()
            return
        self._raw.write(self._outgoing.read())

    def writelines(self, pieces: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(pieces))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        """Send close_notify and keep reading (RFC 8446 section 6.1)."""
        if self._write_closed:
            return
        self._write_closed = True
        unread = self._incoming.read()  # OpenSSL treats data that it finds during shutdown as an error
        try:
            self.ssl_object.unwrap()
        except ssl.SSLError:  # normally "want read": the peer has not closed its side
            self._incoming.write(unread)
        self._flush()

    def close(self) -> None:
        self.write_eof()
        self._raw.close()

    def abort(self) -> None:
        self._write_closed = True
        self._raw.abort()

    def is_closing(self) -> bool:
        return bool(self._raw.is_closing())

    def set_protocol(self, protocol: object) -> None:
        self._protocol = protocol

    def get_protocol(self) -> object:
        return self._protocol

    def pause_reading(self) -> None:
        self._raw.pause_reading()

    def resume_reading(self) -> None:
        self._raw.resume_reading()

    def get_write_buffer_size(self) -> int:
        return int(self._raw.get_write_buffer_size())

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._raw.set_write_buffer_limits(high, low)

    def underlying(self) -> Any:
        """The transport that carries the encrypted bytes."""
        return self._raw

    def get_extra_info(self, name: str, default: object = None) -> Any:
        if name == "decrypt":
            return self._decrypt_all_layers
        if name == "ssl_object" and not self.is_tunnel:  # inside a tunnel the scheme stays http
            return self.ssl_object
        return self._raw.get_extra_info(name, default)

    def _decrypt_all_layers(self, data: bytes) -> bytes:
        outer = self._raw.get_extra_info("decrypt")
        return self.decrypt(outer(data) if outer is not None else data)
