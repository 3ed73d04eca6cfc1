"""One HTTP/2 connection on libnghttp2.

The engine parses many frames before their events are dispatched, so a stream may already be closed when a callback acts on it. Such
operations are ignored here: `on_stream_closed` or `on_finished` follows.
"""

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Any, Final

from agent.core.http.head import header_limit
from agent.proxy.batched_socket import after_reads
from agent.proxy.http.config import HttpLimits
from agent.proxy.http.flow_control import INITIAL_WINDOW, ROUND_TRIP_MAX_S, PathEstimate, ReceiveWindow, WindowBudget
from agent.proxy.http.oversized_fields import PREFACE_BYTES, OversizedFields
from agent.proxy.http2 import engine as h2
from agent.proxy.http2.engine import Engine, EngineError, Event, Headers
from agent.runtime.sockets import limit_retransmission
from agent.runtime.tls.transport import TlsTransport

Received = tuple[tuple[bytes, bytes], ...]

NO_ERROR: Final = 0x0
INTERNAL_ERROR: Final = 0x2
REFUSED_STREAM: Final = 0x7
CANCEL: Final = 0x8

CONNECTION_WINDOW: Final = 2_147_483_647
"""Only the streams' windows hold a sender back, so that stalled streams cannot block the others."""
RESETS_BURST_MIN: Final = 1000
RESETS_PER_S: Final = 200
RESETS_UNLIMITED: Final = 1 << 40
HEADER_BYTES_FATAL: Final = 1_048_576
"""Headers over the configured limits fail their stream. Above this size, and four times those limits, the engine fails the connection."""
HUFFMAN_EXPANSION_MAX: Final = 2
"""Rounded up. Headers that expand by more than this consist of references to the HPACK table."""
SHARED_FACTOR: Final = 8
"""A connection to an upstream or from a sidecar carries many clients' streams, so it tolerates more."""
BACKLOG_BYTES_MAX: Final = 4_194_304
"""Bytes other than DATA accepted from a peer that is not reading, since each frame may queue a reply."""
WRITE_BYTES: Final = 262_144


def _new_engine(server: bool, limits: HttpLimits, header_bytes_max: int, shared: bool) -> Any:
    streams = min(limits.streams_max, 2_147_483_647)
    resets_burst = RESETS_UNLIMITED if shared else max(RESETS_BURST_MIN, streams)
    engine = Engine(server, streams, header_bytes_max, resets_burst, RESETS_UNLIMITED if shared else RESETS_PER_S)
    engine.set_window(0, CONNECTION_WINDOW)
    return engine


def _excess_header_bytes(events: list[Event], head_bytes_max: int) -> int:
    """By how much these events' header blocks exceed the limit, in total."""
    excess = 0
    for kind, _, payload, _ in events:
        if kind == h2.HEADERS or kind == h2.TRAILERS:
            fields: Received = payload
            size = 0
            for name, value in fields:
                size += len(name) + len(value)
            if size > head_bytes_max:
                excess += size - head_bytes_max
    return excess


class Session:
    """Dispatches frames to the `on_*` methods, and writes once per event-loop iteration."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, transport: Any, server: bool, limits: HttpLimits, budget: WindowBudget, shared: bool
    ) -> None:
        self.loop = loop
        self.transport = transport
        if shared and isinstance(transport, TlsTransport):
            transport.use_large_slices()
            if transport.is_tunnel:
                limit_retransmission(transport)
        self.finished = False
        self.estimate = PathEstimate(budget)
        self.estimate.on_reclaimed = self.set_window
        self._opened_at = perf_counter()
        fatal_bytes = HEADER_BYTES_FATAL * (SHARED_FACTOR if shared else 1)
        header_bytes_max = max(4 * limits.head_bytes_max + 128 * header_limit(limits.head_bytes_max), fatal_bytes)
        engine = _new_engine(server, limits, header_bytes_max, shared)
        self._engine: Any = engine
        self._oversized = OversizedFields(PREFACE_BYTES if server else 0, header_bytes_max)
        self._head_bytes_max: int = limits.head_bytes_max
        self._header_bytes_max: int = header_bytes_max
        # Bound once, because they are called for every request.
        self._send_request: Callable[[Headers, bool], int] = engine.send_request
        self._send_response: Callable[[int, Headers, bool], object] = engine.send_response
        self._send_data: Callable[[int, bytes], object] = engine.send_data
        self._send_end: Callable[[int, Headers], object] = engine.send_end
        self._acknowledge: Callable[[int, int], object] = engine.acknowledge
        self._queued: Callable[[int | None], int] = engine.queued
        self._data_to_send: Callable[[int | None], bytes] = engine.data_to_send
        self._receive: Callable[[bytes], object] = engine.receive
        self._events: Callable[[], list[Event]] = engine.events
        self._wants_write: Callable[[], bool] = engine.wants_write
        self._call_soon: Any = after_reads(loop)
        self.buffer_bytes_max: int = limits.buffer_bytes_max
        self._scheduled = False
        self._last_request = 0
        self.last_written_request = 0
        """No byte of a request with a higher stream id has been written."""
        self._backlog = 0
        self._blocked: set[int] = set()
        self._stopping: dict[int, int] = {}
        self._recheck = False
        """Whether the next flush may have drained a blocked or stopping stream."""

    # -- for subclasses

    def is_writable(self) -> bool:
        """Whether the transport accepts more."""
        return True

    def on_headers(self, stream_id: int, headers: Received, ended: bool) -> None:
        """A request, or an informational or final response."""

    def on_data(self, stream_id: int, data: bytes, ended: bool) -> None:
        """Every byte must eventually be passed to `consume`, even if its stream has closed."""

    def on_trailers(self, stream_id: int, headers: Received) -> None:
        """They end the peer's side of the stream."""

    def on_stream_closed(self, stream_id: int, error_code: int) -> None:
        """Both sides have ended, or either has reset the stream."""

    def on_backpressure(self, stream_id: int, blocked: bool) -> None:
        """The stream's send queue has filled or drained."""

    def on_settings(self, streams_max: int) -> None:
        """The peer's SETTINGS arrived. `streams_max` is -1 if they leave it unchanged."""

    def on_keepalive(self) -> None:
        """The peer is checking that we are alive. The engine replies."""

    def on_ping_acknowledged(self) -> None:
        """The peer has read everything up to our PING."""

    def on_goaway(self) -> None:
        """The peer accepts no new streams."""

    def on_finished(self, error: str) -> None:
        """Close the transport. `error` is empty after an orderly shutdown."""

    # -- input

    def data_received(self, data: bytes) -> None:
        if self.finished:
            return
        self._backlog += len(data)
        slices = self._oversized.feed(data)
        if len(slices) == 1:
            self._dispatch(self._parse(slices[0]))
        else:
            self._receive_slices(slices)
        if self.is_writable():
            self._backlog = 0
        elif self._backlog > BACKLOG_BYTES_MAX:
            self.finish("the peer keeps sending frames without reading")
        if not self._scheduled and not self.finished and (self._recheck or self._wants_write()):
            self.schedule_flush()

    def _parse(self, data: bytes) -> list[Event]:
        """Finishes the session if the input is invalid."""
        try:
            self._receive(data)
        except EngineError as error:
            self._events()  # frees them, since the connection may linger
            self.finish(str(error))
            return []
        return self._events()

    def _receive_slices(self, slices: list[bytes]) -> None:
        """Stops early at a read whose few bytes expand to many oversized blocks, which would take long to decode and refuse."""
        allowance = self._header_bytes_max
        for data in slices:
            events = self._parse(data)
            allowance += HUFFMAN_EXPANSION_MAX * len(data)
            allowance -= _excess_header_bytes(events, self._head_bytes_max)
            if allowance < 0:
                self.finish(f"compressed headers expand to over {self._header_bytes_max} bytes more than http.head_bytes_max allows")
                return
            self._dispatch(events)
            if self.finished:
                return
            events.clear()  # before the next slice is decoded

    def _dispatch(self, events: list[Event]) -> None:
        for kind, stream_id, payload, number in events:
            if kind == h2.DATA:
                data: bytes = payload
                self._backlog -= len(data)
                self.on_data(stream_id, data, number != 0)
            elif kind == h2.HEADERS:
                self.on_headers(stream_id, payload, number != 0)
            elif kind == h2.STREAM_CLOSED:
                if len(self._blocked) + len(self._stopping) > 0:
                    self._blocked.discard(stream_id)
                    self._stopping.pop(stream_id, None)
                self.on_stream_closed(stream_id, number)
            elif kind == h2.TRAILERS:
                self.on_trailers(stream_id, payload)
            else:
                self._dispatch_control(kind, payload, number)

    def _dispatch_control(self, kind: int, payload: Any, number: int) -> None:
        if kind == h2.WINDOW_UPDATED:
            self._recheck = True
        elif kind == h2.SETTINGS:
            self._recheck = True
            self.on_settings(number)
            if payload:
                self.on_keepalive()
        elif kind == h2.SETTINGS_ACKNOWLEDGED:
            if self.estimate.round_trip_s == 0.0:
                self.estimate.round_trip_s = min(perf_counter() - self._opened_at, ROUND_TRIP_MAX_S)
        elif kind == h2.PING:
            self.on_keepalive()
        elif kind == h2.PING_ACKNOWLEDGED:
            self.on_ping_acknowledged()
        elif kind == h2.GOAWAY:
            self.on_goaway()
        elif kind == h2.CLOSED:
            self.finish(f"HTTP/2 error {number} {payload[:100]!r}" if number else "")

    def finish(self, error: str) -> None:
        """Stop reading and writing."""
        if not self.finished:
            self.finished = True
            self.estimate.on_reclaimed = None
            self.on_finished(error)

    # -- output

    def schedule_flush(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._call_soon(self.flush)

    def resume_writing(self) -> None:
        self._recheck = True
        self.schedule_flush()

    def flush(self) -> None:
        self._scheduled = False
        if self.finished or self.transport.is_closing():
            return
        try:
            drained = self._write()
        except EngineError as error:
            self.finish(str(error))
            return
        self._dispatch(self._events())
        if self._recheck:
            self._release_streams(drained)

    def _write(self) -> bool:
        """Returns whether the engine has nothing more to send. Calls no `on_*` method. Raises `EngineError`."""
        drained = False
        while not drained and self.is_writable():
            drained = self._queued(None) <= 2 * WRITE_BYTES  # without a limit, the engine copies DATA once less
            data = self._data_to_send(None if drained else WRITE_BYTES)
            if len(data) > 0:
                self.last_written_request = self._last_request
                self.transport.write(data)
            drained = drained or len(data) < WRITE_BYTES
        return drained

    def _release_streams(self, drained: bool) -> None:
        self._recheck = False
        if drained and not self.finished and not self._scheduled:
            for stream_id in list(self._stopping):
                # With both windows open and nothing left to write, the stream has no queued frames.
                if self._engine.has_credit(stream_id):
                    self.reset(stream_id, self._stopping.pop(stream_id))
        elif self._stopping:
            self._recheck = True
        for stream_id in list(self._blocked):
            if not self.finished and self._queued(stream_id) <= self.buffer_bytes_max // 2:
                self._blocked.discard(stream_id)
                self.on_backpressure(stream_id, blocked=False)

    def _submit(self, send: Callable[..., object], *arguments: object) -> None:
        """For the frames that few requests need."""
        self.schedule_flush()
        try:
            send(*arguments)
        except EngineError:
            return

    def send_request(self, headers: Headers, end: bool) -> int:
        """The new stream's id, or 0 if the connection accepts no more."""
        self.schedule_flush()
        try:
            self._last_request = self._send_request(headers, end)
        except EngineError:
            return 0
        return self._last_request

    def send_response(self, stream_id: int, headers: Headers, end: bool) -> None:
        self.schedule_flush()
        try:
            self._send_response(stream_id, headers, end)
        except EngineError:
            return

    def send_informational(self, stream_id: int, headers: Headers) -> None:
        self._submit(self._engine.send_informational, stream_id, headers)

    def send_data(self, stream_id: int, data: bytes) -> None:
        self.schedule_flush()
        try:
            self._send_data(stream_id, data)
            if self._queued(stream_id) <= self.buffer_bytes_max or stream_id in self._blocked:
                return
            if not self.finished and not self.transport.is_closing():
                self._write()  # while the bytes are in the CPU's cache, and before concluding that the peer is slow
        except EngineError:
            return
        if self._queued(stream_id) > self.buffer_bytes_max:
            self._blocked.add(stream_id)
            self._recheck = True
            self.on_backpressure(stream_id, blocked=True)

    def send_end(self, stream_id: int, trailers: Headers) -> None:
        self.schedule_flush()
        try:
            self._send_end(stream_id, trailers)
        except EngineError:
            return

    def consume(self, stream_id: int, size: int) -> None:
        """Return flow-control credit. Outside `on_data`, follow it with `schedule_flush`."""
        try:
            if size:
                self._acknowledge(size, stream_id)
        except EngineError:
            return

    def pass_on(self, stream_id: int, size: int, window: ReceiveWindow | None, last: bool) -> ReceiveWindow | None:
        """`consume`, and adapt the stream's window. Returns `window`, which is created on first use."""
        if last or size == 0:
            self.consume(stream_id, size)
            return window
        now = perf_counter()
        if window is None:
            window = ReceiveWindow(self.estimate, stream_id, INITIAL_WINDOW, now)
        if window.consume(size, now):
            self.consume(stream_id, window.unacknowledged + size - 1)
            window.unacknowledged = 0
            self.set_window(stream_id, window.size)
            self.consume(stream_id, 1)  # the new size can make an update due, which the engine checks only here
        else:
            self.consume(stream_id, window.acknowledge(size))
        return window

    def release_window(self, window: ReceiveWindow) -> None:
        """The stream has ended. The connection's window gets back what it still owes."""
        window.release()
        self.consume(window.stream_id, window.acknowledge(0))

    def send_probe(self) -> None:
        """Make the peer reply. An empty SETTINGS frame serves as a PING that gRPC servers do not count towards `too_many_pings`."""
        self._submit(self._engine.send_empty_settings)

    def set_window(self, stream_id: int, size: int) -> None:
        """Set a stream's receive window."""
        self._submit(self._engine.set_window, stream_id, size)

    def reset(self, stream_id: int, error_code: int) -> None:
        """Reset the stream, discarding its queued output."""
        self._submit(self._engine.reset, stream_id, error_code)

    def reset_when_sent(self, stream_id: int, error_code: int) -> None:
        """Reset the stream after its queued output has been written."""
        self._stopping[stream_id] = error_code
        self._recheck = True
        self.schedule_flush()

    def announce_shutdown(self) -> None:
        """The first GOAWAY of a graceful shutdown, followed by a PING (RFC 9113 section 6.8)."""
        try:
            self._engine.send_shutdown_notice()
            self.flush()  # or the PING would overtake it
            self._engine.send_ping()
        except EngineError:
            return
        self.schedule_flush()

    def send_goaway(self, last_stream_id: int) -> None:
        """The session finishes when its remaining streams have closed."""
        self._submit(self._engine.send_goaway, last_stream_id)

    def queued(self, stream_id: int) -> int:
        """Body bytes that wait to be written."""
        return self._queued(stream_id)
