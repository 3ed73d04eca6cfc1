"""Copies bytes between two transports, with backpressure, half-close and resets."""

from collections.abc import Callable
from typing import Any, Final

from agent.proxy.authorization import IDENTITY_HEADER
from agent.proxy.buffer_budget import pause_when_unsent
from agent.proxy.datapath import DataPath
from agent.proxy.http.spellings import header_spelling
from agent.runtime.sockets import read_remaining, reset

EARLY_BYTES_MAX: Final = 65_536
_HTTP2_PREFACE: Final[bytes] = header_spelling(b"PRI * HTTP/2.0")


class ByteCounter:
    def __init__(self) -> None:
        self.total = 0


class HttpScreen:
    """Stops HTTP that is malformed enough to evade detection from carrying a forged identity to a lenient server.

    The client's bytes are searched for the header's name until the server's first bytes show that it does not speak HTTP.
    A switch to HTTP/2 is stopped too, since that would compress the name.
    """

    def __init__(self, server: PipeEnd) -> None:
        self.server = server
        self.tail = b""
        self.tripped = False

    def scan(self, data: bytes) -> bool:
        """Read the client's next bytes, and return whether they may pass."""
        if not b"HTTP/".startswith(self.server.greeting[:5]):
            return True
        text = self.tail + header_spelling(data)
        self.tail = text[-len(IDENTITY_HEADER) :]
        self.tripped = self.tripped or IDENTITY_HEADER in text or _HTTP2_PREFACE in text
        return not self.tripped


class PipeEnd:
    """The asyncio protocol of one side. It buffers until `link`. `notify` reports activity before that, and the connection's end."""

    def __init__(self, path: DataPath, counter: ByteCounter, notify: Callable[[], None]) -> None:
        self.path = path
        self.counter = counter
        self.notify: Callable[[], None] | None = notify
        self.on_end: Callable[[], None] | None = None
        """Called once when this side stops sending, before the other learns of it."""
        self.transport: Any = None
        self.other: PipeEnd | None = None
        self.screen: HttpScreen | None = None
        self.early = b""
        self.greeting = b""
        """The first few bytes received."""
        self.eof = False
        self.closed = False
        self.broken = False
        self.was_reset = False
        self.watches_reset = False
        """Set for the client. A server's last bytes, such as its reason for a reset, wait until the client reads them."""
        self.last_write = 0
        self.charged = 0
        """Bytes written to this side that count against that budget."""

    def is_open(self) -> bool:
        return self.transport is not None and not self.closed and not self.transport.is_closing()

    def link(self, other: PipeEnd) -> None:
        """Start copying in both directions."""
        self.other = other
        other.other = self
        for end in (self, other):
            if end.is_open() and not end.eof:
                end.transport.resume_reading()
            if self.path.buffers.exhausted:
                end.limit_reads()
            early = end.early
            end.early = b""
            if early:
                end.data_received(early)
        for end in (self, other):
            if end.closed:
                end.close_other()
            elif end.eof:
                end.eof_received()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        pause_when_unsent(transport)

    def data_received(self, data: bytes) -> None:
        if not self.greeting:
            self.greeting = data[:8]
        other = self.other
        if other is None:
            self.early += data
            if len(self.early) > EARLY_BYTES_MAX and self.is_open():
                self.transport.pause_reading()
            self._notify()
        elif self.screen is not None and not self.screen.scan(data):
            self.abort()
        elif not other.closed:
            self.counter.total += len(data)
            other.last_write = len(data)
            other.transport.write(data)
            if self.path.buffers.exhausted:
                self.limit_reads()

    def limit_reads(self) -> None:
        if self.is_open() and not self.eof:
            self.path.buffers.limit_reads(self.transport)

    def _charge(self, size: int) -> None:
        change = size - self.charged
        self.charged = size
        self.path.buffers.add(change)

    def eof_received(self) -> bool:
        self.eof = True
        self._report_end()
        other = self.other
        if other is None:
            self._notify()
        elif other.eof:
            self.transport.close()
            other.transport.close()
        elif other.is_open():
            other.transport.write_eof()
        return True

    def connection_lost(self, error: BaseException | None) -> None:
        self.closed = True
        self.was_reset = error is not None
        self._report_end()
        self._charge(0)
        if error is None and self.watches_reset and not self.eof and self.other is not None and self.other.charged > 0:
            self.other.abort()  # the client left while paused, and the server may never read what is queued
        self.broken = self.broken or error is not None
        if isinstance(error, ConnectionError) and not self.eof:
            last = read_remaining(self.transport)  # typically the server's reason for closing
            if last:
                self.data_received(last)
        self.close_other()
        self._notify()
        self.notify = None
        self.other = None

    def close_other(self) -> None:
        other = self.other
        if other is not None and other.is_open():
            if self.broken and not self.eof and not other.transport.get_write_buffer_size():
                other.abort()
            else:
                other.transport.close()

    def abort(self) -> None:
        self.broken = True
        if self.is_open():
            reset(self.transport)

    def pause_writing(self) -> None:
        self._charge(max(int(self.transport.get_write_buffer_size()), self.last_write))  # a partly sent piece stays in memory whole
        other = self.other
        if other is not None and other.is_open():
            other.transport.pause_reading()
            if other.watches_reset:
                self.path.paused.add(other.transport)

    def resume_writing(self) -> None:
        self._charge(0)
        other = self.other
        if other is not None:
            self.path.paused.discard(other.transport)
        if other is not None and other.is_open() and not other.eof:
            other.transport.resume_reading()

    def _report_end(self) -> None:
        on_end, self.on_end = self.on_end, None
        if on_end is not None:
            on_end()

    def _notify(self) -> None:
        if self.notify is not None:
            self.notify()
