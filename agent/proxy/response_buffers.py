"""A shared budget for responses and relayed TCP bytes that slow readers have not read yet.

The event loop reads up to 256,000 bytes at once, all of which a stalled client leaves in memory. Over budget, upstreams are read in small
pieces instead and TCP flow control holds back the rest. No client is disconnected or waits for another.
"""

from typing import Any, Final

from agent.runtime.tls.transport import TlsTransport

SMALL_READ_BYTES: Final = 16_384
SMALL_BUFFER_BYTES: Final = 8192
WRITE_BUFFER_BYTES: Final = 65_536
"""The event loop's default high-water mark."""


class ResponseBuffers:
    """One for all listeners. `exhausted` is set above the limit and cleared below half of it."""

    def __init__(self) -> None:
        self.total = 0
        self.exhausted = False
        self.scratch = memoryview(bytearray(SMALL_READ_BYTES))

    def add(self, change: int, limit: int) -> None:
        self.total += change
        self.exhausted = self.total > (limit // 2 if self.exhausted else limit)

    def limit_writes(self, transport: Any) -> None:
        """Set the reader's high-water mark according to `exhausted`."""
        transport.set_write_buffer_limits(SMALL_BUFFER_BYTES if self.exhausted else WRITE_BUFFER_BYTES)

    def limit_reads(self, transport: Any) -> None:
        """Read this upstream in small pieces while the budget is exhausted."""
        while isinstance(transport, TlsTransport):
            transport = transport.underlying()
        if not transport.is_closing() and not isinstance(transport.get_protocol(), _SmallReads):
            _switch_protocol(transport, _SmallReads(self, transport))


class _SmallReads:
    """Wraps a protocol as an `asyncio.BufferedProtocol`, the only kind that chooses its read size."""

    def __init__(self, buffers: ResponseBuffers, transport: Any) -> None:
        self._buffers = buffers
        self._transport = transport
        self._protocol = transport.get_protocol()

    def get_buffer(self, size_hint: int) -> memoryview:
        return self._buffers.scratch

    def buffer_updated(self, size: int) -> None:
        data = bytes(self._buffers.scratch[:size])
        if not self._buffers.exhausted:
            _switch_protocol(self._transport, self._protocol)
        if data:
            self._protocol.data_received(data)

    def eof_received(self) -> bool:
        return bool(self._protocol.eof_received())

    def connection_lost(self, error: BaseException | None) -> None:
        self._protocol.connection_lost(error)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()


def _switch_protocol(transport: Any, protocol: object) -> None:
    """uvloop chooses between plain and buffered reads only when reading starts."""
    transport.set_protocol(protocol)
    if transport.is_reading():
        transport.pause_reading()
        transport.resume_reading()
