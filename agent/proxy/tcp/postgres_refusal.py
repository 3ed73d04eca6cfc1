"""Tells a PostgreSQL client that its server is unreachable, so that it tries its next host.

The agent accepts a connection before it reaches the server, so it can no longer refuse it. Most clients take a reset as a failure of that
host, but libpq gives up on the whole list. It only moves on after the error `cannot_connect_now`, which it reads after any TLS handshake.

If a handshake names PostgreSQL's protocol, as from libpq 17 on, the agent completes it with its own certificate, which `sslmode=require`
accepts. Any other is reset: an older libpq then retries in plaintext if it may, and other drivers see the usual reset instead of a
certificate error, which they might not retry. asyncpg moves on only after that reset.

No reply moves every client on. The others need the kernel to refuse their connection (`agent.proxy.tcp.refusals`).
"""

import ssl
import struct
from contextlib import suppress
from enum import Enum
from typing import Final

from agent.proxy.http.detection import client_hello

_HEADER: Final = struct.Struct("!IHH")
"""A startup packet's length, and its protocol version or request code."""
_TLS_REQUEST: Final = _HEADER.pack(8, 1234, 5679)
_GSS_REQUEST: Final = _HEADER.pack(8, 1234, 5680)
_STARTUP_BYTES_MAX: Final = 10_000
POSTGRES_ALPN: Final = b"\x0apostgresql"


def is_postgres(client_greeting: bytes, server_greeting: bytes) -> bool:
    """Whether the first eight bytes from each side begin a PostgreSQL session."""
    if client_greeting in (_TLS_REQUEST, _GSS_REQUEST):
        return server_greeting in (b"S", b"G", b"N")
    is_startup = client_greeting[:2] == b"\0\0" and client_greeting[4:7] == b"\0\3\0"
    return is_startup and server_greeting.startswith(b"R\0\0")


class Next(Enum):
    READ = "read"
    CLOSE = "close"
    RESET = "reset"


class Refusal:
    """Ends one connection of a client of any protocol. Without a `context`, every TLS handshake is reset. Does no I/O."""

    def __init__(self, reason: str, context: ssl.SSLContext | None) -> None:
        self.sent_bytes = 0
        self.was_distrusted = False
        """Whether the client has rejected the agent's certificate."""
        self._reason = reason
        self._context = context
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self._records_bytes = 0
        self._decrypted = b""

    def respond(self, received: bytes) -> tuple[bytes, Next]:
        """Given everything that the client has sent, return the bytes to send now, and the next step."""
        packet = received.removeprefix(_GSS_REQUEST)
        if POSTGRES_ALPN in (client_hello(packet) or b""):  # sslnegotiation=direct
            return self._respond_over_tls(packet)
        if self.sent_bytes and packet.startswith(_TLS_REQUEST) and packet != _TLS_REQUEST:
            return self._respond_over_tls(packet.removeprefix(_TLS_REQUEST))
        reply, step = _whole_reply(received, self._reason)
        unsent, self.sent_bytes = reply[self.sent_bytes :], len(reply)
        return unsent, step

    def _respond_over_tls(self, records: bytes) -> tuple[bytes, Next]:
        if self._tls is None:
            hello = client_hello(records)
            if hello is None:
                return b"", Next.READ
            if self._context is None or POSTGRES_ALPN not in hello:
                return b"", Next.RESET
            self._tls = self._context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._incoming.write(records[self._records_bytes :])
        self._records_bytes = len(records)
        try:
            with suppress(ssl.SSLWantReadError):
                while data := self._tls.read():
                    self._decrypted += data
            reply, step = _whole_reply(self._decrypted, self._reason)
            if step is Next.CLOSE:
                self._tls.write(reply)
        except ssl.SSLError:
            self.was_distrusted = True
            return b"", Next.RESET
        return self._outgoing.read(), step


def _whole_reply(received: bytes, reason: str) -> tuple[bytes, Next]:
    """Everything that the client should have received by now."""
    declined = b"N" if received.startswith(_GSS_REQUEST) else b""
    packet = received.removeprefix(_GSS_REQUEST)
    if packet == _TLS_REQUEST:
        return declined + b"S", Next.READ
    if len(packet) < _HEADER.size:
        return declined, Next.RESET if packet[:2].strip(b"\0") else Next.READ
    length, major, _ = _HEADER.unpack_from(packet)
    if major != 3 or length > _STARTUP_BYTES_MAX or len(packet) > length:
        return b"", Next.RESET
    if len(packet) < length:
        return declined, Next.READ
    if b"user\0" not in packet:
        return b"", Next.RESET
    fields = b"SFATAL\0VFATAL\0C57P03\0Mpilotfish: " + reason.encode() + b"\0\0"
    return declined + b"E" + struct.pack("!I", len(fields) + 4) + fields, Next.CLOSE
