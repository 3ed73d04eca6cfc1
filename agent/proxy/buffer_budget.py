"""One budget for the bytes that wait in the agent: responses, uploads, tunnels, relayed TCP and copies kept for retries.

The event loop reads up to 256,000 bytes at once, all of which a stalled receiver leaves in memory. Over budget, senders are read in small
pieces instead and flow control holds back the rest. No client is disconnected or waits for another.
"""

from collections.abc import Callable
from typing import Any, Final

from agent.proxy.batched_socket import loop_transport
from agent.proxy.http.flow_control import WindowBudget
from agent.runtime.tls.transport import TlsTransport

SMALL_READ_BYTES: Final = 16_384
TINY_READ_BYTES: Final = 2048
"""At twice the budget, which takes thousands of stalled connections."""
TINY_LIMIT_MIN: Final = 4_194_304
SMALL_BUFFER_BYTES: Final = 8192


def pause_when_unsent(transport: Any) -> None:
    """Report the first byte that the kernel does not take. It pins the whole piece that it belongs to, which must then be counted."""
    transport.set_write_buffer_limits(0)


class BufferBudget(WindowBudget):
    """One for all listeners. `exhausted` is set above the limit and cleared below half of it."""

    def __init__(self, on_exhausted: Callable[[], None]) -> None:
        super().__init__()
        self.total = 0
        self.scratch = memoryview(bytearray(SMALL_READ_BYTES))
        self._on_exhausted = on_exhausted

    def add(self, change: int) -> None:
        self.total += change
        if self.exhausted:
            self.exhausted = self.total > self.limit // 2
        elif self.total > self.limit:
            self.exhausted = True
            self._on_exhausted()

    def queue_limit(self, configured: int) -> int:
        """The bytes that one stream may queue before its sender is paused."""
        return min(configured, SMALL_BUFFER_BYTES) if self.exhausted else configured

    def limit_reads(self, transport: Any) -> None:
        """Read this sender in small pieces while the budget is exhausted."""
        while isinstance(transport, TlsTransport):
            transport = transport.underlying()
        transport = loop_transport(transport)
        if transport.get_extra_info("socket") is None:
            return  # closed, or a stream, whose window already follows the budget
        if not transport.is_closing() and not isinstance(transport.get_protocol(), _SmallReads):
            _switch_protocol(transport, _SmallReads(self, transport))


class _SmallReads:
    """Wraps a protocol as an `asyncio.BufferedProtocol`, the only kind that chooses its read size."""

    def __init__(self, buffers: BufferBudget, transport: Any) -> None:
        self._buffers = buffers
        self._transport = transport
        self.protocol: Any = transport.get_protocol()

    def get_buffer(self, size_hint: int) -> memoryview:
        buffers = self._buffers
        return buffers.scratch[:TINY_READ_BYTES] if buffers.total > 2 * max(buffers.limit, TINY_LIMIT_MIN) else buffers.scratch

    def buffer_updated(self, size: int) -> None:
        data = bytes(self._buffers.scratch[:size])
        if not self._buffers.exhausted:
            _switch_protocol(self._transport, self.protocol)
        if data:
            self.protocol.data_received(data)

    def eof_received(self) -> bool:
        return bool(self.protocol.eof_received())

    def connection_lost(self, error: BaseException | None) -> None:
        self.protocol.connection_lost(error)

    def pause_writing(self) -> None:
        self.protocol.pause_writing()

    def resume_writing(self) -> None:
        self.protocol.resume_writing()


def set_protocol(transport: Any, protocol: object) -> None:
    """`transport.set_protocol` for a transport that may be read in small pieces."""
    current = transport.get_protocol()
    if isinstance(current, _SmallReads):
        current.protocol = protocol
    else:
        transport.set_protocol(protocol)


def _switch_protocol(transport: Any, protocol: object) -> None:
    """uvloop chooses between plain and buffered reads only when reading starts."""
    transport.set_protocol(protocol)
    if transport.is_reading():
        transport.pause_reading()
        transport.resume_reading()
