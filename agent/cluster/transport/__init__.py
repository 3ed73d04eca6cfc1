"""The datagram and stream transport between members.

It carries raw bytes: `swim` does the framing and `driver.py` enforces limits. `tests/cluster/contract` checks the sockets and
the tests' in-memory implementation.
"""

from typing import Protocol

from agent.core.host_port import Place


class Stream(Protocol):
    """An open stream. Its user must close it."""

    async def read(self) -> bytes:
        """Return received data, or b"" at EOF. Raises OSError if the stream failed."""

    async def write(self, data: bytes) -> None:
        """Write `data` and wait for buffer space. Raises OSError if the stream failed."""

    def close(self) -> None:
        """Flush and close. Idempotent, and never raises."""


class Connection(Protocol):
    """An incoming connection with no resources allocated yet. Call either `open` or `refuse`."""

    source: Place

    async def open(self) -> Stream:
        """Return the stream, after the handshake and identity check if mTLS is enabled. Raises OSError on failure."""

    def refuse(self) -> None:
        """Close the connection without reading from it."""


class Receiver(Protocol):
    """A transport's callbacks. They run on the event loop and must not raise."""

    def on_packet(self, source: Place, data: bytes) -> None: ...

    def on_connection(self, connection: Connection) -> None: ...


class Transport(Protocol):
    """Sends and receives datagrams and streams on one address."""

    @property
    def place(self) -> Place:
        """Where this transport listens; known once it has started."""

    @property
    def send_errors(self) -> int: ...

    async def start(self, receiver: Receiver) -> None:
        """Listen. Raises OSError if the address is in use or not local."""

    def send(self, to: Place, data: bytes) -> None:
        """Send a datagram, best effort. Never raises; failures are counted in `send_errors`."""

    async def connect(self, to: Place) -> Stream:
        """Open a stream. Raises OSError if the peer is unreachable. The caller applies the timeout."""

    async def close(self) -> None:
        """Stop listening. Open streams are left to their users."""
