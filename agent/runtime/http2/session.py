"""One HTTP/2 connection on libnghttp2. This is the only module that imports the ngh2 binding.

The engine parses a whole read before its events are dispatched, so a stream may already be closed when a callback acts on it. Such
operations are ignored here: `on_stream_closed` or `on_finished` follows.
"""

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Any, Final

import ngh2

from agent.core.http.config import HttpLimits
from agent.core.http.flow_control import INITIAL_WINDOW, ROUND_TRIP_MAX_S, PathEstimate, ReceiveWindow, WindowBudget
from agent.core.http.oversized_fields import PREFACE_BYTES, OversizedFields
from agent.runtime.http2.whitespace import allow_outer_whitespace
from agent.runtime.sockets import limit_retransmission
from agent.runtime.tls.transport import TlsTransport

Received = tuple[tuple[bytes, bytes], ...]
Headers = list[tuple[bytes, bytes]]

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
SHARED_FACTOR: Final = 8
"""A connection to an upstream or from a sidecar carries many clients' streams, so it tolerates more."""
BACKLOG_BYTES_MAX: Final = 4_194_304
"""Bytes other than DATA accepted from a peer that is not reading, since each frame may queue a reply."""
WRITE_BYTES: Final = 262_144

_DATA: Final[object] = ngh2.DataReceived
_REQUEST: Final[object] = ngh2.RequestReceived
_RESPONSE: Final[object] = ngh2.ResponseReceived
_STREAM_CLOSED: Final[object] = ngh2.StreamClosed
_TRAILERS: Final[object] = ngh2.TrailersReceived
_NEVER_INDEXED: Final[object] = ngh2.NeverIndexedHeader
_NEW_TUPLE: Final[Callable[..., object]] = tuple.__new__


def append_unindexed(headers: list[Any], name: bytes, value: bytes) -> None:
    """Add a field that stays out of the HPACK table."""
    headers.append(_NEW_TUPLE(_NEVER_INDEXED, (name, value)))  # skips the named tuple's interpreted constructor


def _new_engine(server: bool, limits: HttpLimits, shared: bool) -> ngh2.Connection:
    header_bytes = max(4 * limits.head_bytes_max + 128 * limits.header_count_max, HEADER_BYTES_FATAL * (SHARED_FACTOR if shared else 1))
    streams = min(limits.streams_max, 2_147_483_647)
    config = ngh2.Configuration(
        auto_window_update=False,
        max_inbound_header_list_size=header_bytes,
        max_inbound_header_count=header_bytes // 32,
        max_send_header_block_length=header_bytes,
        max_continuations=header_bytes // 16_384,
        stream_reset_rate_limit=(RESETS_UNLIMITED, RESETS_UNLIMITED) if shared else (max(RESETS_BURST_MIN, streams), RESETS_PER_S),
    )
    engine = ngh2.Connection(ngh2.Role.SERVER if server else ngh2.Role.CLIENT, config)
    allow_outer_whitespace(engine)
    engine.initiate_connection({ngh2.Setting.MAX_CONCURRENT_STREAMS: streams} if server else {ngh2.Setting.ENABLE_PUSH: 0})
    engine.set_local_window_size(CONNECTION_WINDOW)
    return engine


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
        self._engine = _new_engine(server, limits, shared)
        self._oversized = OversizedFields(PREFACE_BYTES if server else 0, self._engine.config.max_inbound_header_list_size)
        # Bound once, because they are called for every request.
        self._send_data: Callable[[int, bytes], object] = self._engine.send_data
        self._end_stream: Callable[[int], object] = self._engine.end_stream
        self._acknowledge: Callable[[int, int], object] = self._engine.acknowledge_received_data
        self._queued: Callable[[int | None], int] = self._engine.queued_body_size
        self._data_to_send: Callable[[int | None], bytes] = self._engine.data_to_send
        self._receive: Callable[[bytes], object] = self._engine.receive_data
        self._events: Callable[[], list[Any]] = self._engine.events
        self._call_soon: Any = loop.call_soon
        self.buffer_bytes_max: int = limits.buffer_bytes_max
        self._scheduled = False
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
        try:
            self._receive(self._oversized.feed(data))
        except ngh2.NGH2Error as error:
            self.finish(str(error))
            return
        self._backlog += len(data)
        self._dispatch()
        if self.is_writable():
            self._backlog = 0
        elif self._backlog > BACKLOG_BYTES_MAX:
            self.finish("the peer keeps sending frames without reading")
        if not self._scheduled and not self.finished and (self._recheck or self._engine.want_write):
            self.schedule_flush()

    def _dispatch(self) -> None:
        for event in self._events():
            kind: object = type(event)
            if kind is _DATA:
                data: bytes = event.data
                self._backlog -= len(data)
                self.on_data(event.stream_id, data, event.end_stream)
            elif kind is _REQUEST or kind is _RESPONSE:
                self.on_headers(event.stream_id, event.headers, event.end_stream)
            elif kind is _STREAM_CLOSED:
                stream_id: int = event.stream_id
                if len(self._blocked) + len(self._stopping) > 0:
                    self._blocked.discard(stream_id)
                    self._stopping.pop(stream_id, None)
                self.on_stream_closed(stream_id, event.error_code)
            elif kind is _TRAILERS:
                self.on_trailers(event.stream_id, event.headers)
            else:
                self._dispatch_control(event)

    def _dispatch_control(self, event: object) -> None:
        if isinstance(event, ngh2.WindowUpdated):
            self._recheck = True
        elif isinstance(event, ngh2.InformationalResponseReceived):
            self.on_headers(event.stream_id, event.headers, False)
        elif isinstance(event, ngh2.SettingsReceived):
            self._recheck = True
            self.on_settings(event.settings.get(ngh2.Setting.MAX_CONCURRENT_STREAMS, -1))
            if not event.settings:
                self.on_keepalive()
        elif isinstance(event, ngh2.SettingsAcknowledged):
            if self.estimate.round_trip_s == 0.0:
                self.estimate.round_trip_s = min(perf_counter() - self._opened_at, ROUND_TRIP_MAX_S)
        elif isinstance(event, ngh2.PingReceived):
            self.on_keepalive()
        elif isinstance(event, ngh2.PingAcknowledged):
            self.on_ping_acknowledged()
        elif isinstance(event, ngh2.GoAwayReceived):
            self.on_goaway()
        elif isinstance(event, ngh2.ConnectionClosed):
            self.finish(f"HTTP/2 error {event.error_code} {event.debug_data[:100]!r}" if event.error_code else "")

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
        except ngh2.NGH2Error as error:
            self.finish(str(error))
            return
        self._dispatch()
        if self._recheck:
            self._release_streams(drained)

    def _write(self) -> bool:
        """Returns whether the engine has nothing more to send. Calls no `on_*` method. Raises NGH2Error."""
        drained = False
        while not drained and self.is_writable():
            drained = self._queued(None) <= 2 * WRITE_BYTES  # without a limit, the engine copies DATA once less
            data = self._data_to_send(None if drained else WRITE_BYTES)
            if len(data) > 0:
                self.transport.write(data)
            drained = drained or len(data) < WRITE_BYTES
        return drained

    def _release_streams(self, drained: bool) -> None:
        self._recheck = False
        engine = self._engine
        if drained and not self.finished and not self._scheduled:
            for stream_id in list(self._stopping):
                # With both windows open and nothing left to write, the stream has no queued frames.
                if engine.remote_window_size > 0 and engine.stream_remote_window_size(stream_id) > 0:
                    self.reset(stream_id, self._stopping.pop(stream_id))
        elif self._stopping:
            self._recheck = True
        for stream_id in list(self._blocked):
            if not self.finished and engine.queued_body_size(stream_id) <= self.buffer_bytes_max // 2:
                self._blocked.discard(stream_id)
                self.on_backpressure(stream_id, False)

    def send_request(self, headers: Headers, end: bool) -> int:
        """The new stream's id, or 0 if the connection accepts no more."""
        self.schedule_flush()
        try:
            return self._engine.send_request(headers, end_stream=end)
        except ngh2.NGH2Error:
            return 0

    def send_response(self, stream_id: int, headers: Headers, end: bool) -> None:
        self.schedule_flush()
        try:
            self._engine.send_response(stream_id, headers, end_stream=end)
        except ngh2.NGH2Error:
            return

    def send_informational(self, stream_id: int, headers: Headers) -> None:
        self.schedule_flush()
        try:
            self._engine.send_informational_response(stream_id, headers)
        except ngh2.NGH2Error:
            return

    def send_data(self, stream_id: int, data: bytes) -> None:
        self.schedule_flush()
        try:
            self._send_data(stream_id, data)
            if self._queued(stream_id) <= self.buffer_bytes_max or stream_id in self._blocked:
                return
            if not self.finished and not self.transport.is_closing():
                self._write()  # while the bytes are in the CPU's cache, and before concluding that the peer is slow
        except ngh2.NGH2Error:
            return
        if self._queued(stream_id) > self.buffer_bytes_max:
            self._blocked.add(stream_id)
            self._recheck = True
            self.on_backpressure(stream_id, True)

    def send_end(self, stream_id: int, trailers: Headers) -> None:
        self.schedule_flush()
        try:
            if trailers:
                self._engine.send_trailers(stream_id, trailers)
            else:
                self._end_stream(stream_id)
        except ngh2.NGH2Error:
            return

    def consume(self, stream_id: int, size: int) -> None:
        """Return flow-control credit. Outside `on_data`, follow it with `schedule_flush`."""
        try:
            if size:
                self._acknowledge(size, stream_id)
        except ngh2.NGH2Error:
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
        self.schedule_flush()
        try:
            self._engine.update_settings({})
        except ngh2.NGH2Error:
            return

    def set_window(self, stream_id: int, size: int) -> None:
        """Set a stream's receive window."""
        self.schedule_flush()
        try:
            self._engine.set_local_window_size(size, stream_id=stream_id)
        except ngh2.NGH2Error:
            return

    def reset(self, stream_id: int, error_code: int) -> None:
        """Reset the stream, discarding its queued output."""
        self.schedule_flush()
        try:
            self._engine.reset_stream(stream_id, error_code)
        except ngh2.NGH2Error:
            return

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
            self._engine.ping()
        except ngh2.NGH2Error:
            return
        self.schedule_flush()

    def send_goaway(self, last_stream_id: int) -> None:
        """The session finishes when its remaining streams have closed."""
        self.schedule_flush()
        try:
            self._engine.send_goaway(last_stream_id=last_stream_id)
        except ngh2.NGH2Error:
            return

    def queued(self, stream_id: int) -> int:
        """Body bytes that wait to be written."""
        return self._engine.queued_body_size(stream_id)
