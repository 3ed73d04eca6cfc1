"""The called sidecar's end: accepts streams as if they were connections."""

import ssl
from collections.abc import Callable
from math import inf
from secrets import randbelow
from time import perf_counter, time
from typing import Any, Final

from agent.proxy.http import mux_frames as frames
from agent.proxy.http.flow_control import ROUND_TRIP_MAX_S
from agent.proxy.listener_context import ListenerContext
from agent.proxy.mux.client import address_text
from agent.proxy.mux.session import MuxSession
from agent.proxy.mux.stream import MuxStream
from agent.proxy.upstream.liveness import InboundFlowWatch
from agent.runtime.timer_wheel import Alarm
from agent.runtime.tls.transport import TlsTransport

IDLE_S: Final = 120.0
"""Longer than the client's, so that normally the client closes."""
_UNUSED: Final[dict[int, ServerMux]] = {}
"""The connections that have had no stream yet, by the number in their greeting."""


def _unused_number() -> int:
    """Random, so that a number from before a restart names no connection."""
    while True:
        number = 1 + randbelow(frames.VALUE_MAX)
        if number not in _UNUSED:
            return number


class LateAdmission:
    """A stream at a full listener. Its 503 waits for the request, because a client takes an earlier one for a broken connection."""

    def __init__(self, stream: MuxStream, protocol: Callable[[], Any]) -> None:
        self._stream = stream
        self._protocol = protocol

    def connection_made(self, transport: object) -> None:
        pass

    def data_received(self, data: bytes) -> None:
        protocol = self._stream.protocol = self._protocol()
        protocol.connection_made(self._stream)
        protocol.data_received(data)

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, error: BaseException | None) -> None:
        pass


class ServerMux(MuxSession):
    """`protocol` creates the protocol of each stream. `reached` is the address that `caller` made the connection to."""

    def __init__(
        self, listener_context: ListenerContext, transport: TlsTransport, protocol: Callable[[], Any], reached: object, caller: str
    ) -> None:
        super().__init__(listener_context.path.loop, transport, listener_context.path.buffers)
        self.listener_context = listener_context
        self.path = listener_context.path
        self.transport: Any = transport
        self.idle_since = inf
        self._protocol = protocol
        self._context: object = transport.ssl_object.context
        self._expires = float(ssl.cert_time_to_seconds(transport.ssl_object.getpeercert()["notAfter"]))
        self._streams_max: int = self.path.http.sidecar_streams_max
        self._accepting = True
        self._last_id = 0
        self._alarm = Alarm(lambda now: self.begin_drain())
        self._watch = InboundFlowWatch(transport, self._on_dead)
        self.path.connections.add(self)
        self._caller = caller
        self._number = _unused_number()
        _UNUSED[self._number] = self
        greeting = f"{self._streams_max} {address_text(reached)} {self._number}\n".encode()
        self.send_data(0, greeting, len(greeting))
        self.on_idle()

    def on_control(self, kind: int, value: int, stream_id: int) -> None:
        if kind == frames.OPEN:
            self._on_open(value, stream_id)
        elif kind == frames.MOVE:
            self._on_move(value, stream_id)

    def _on_open(self, window: int, stream_id: int) -> None:
        if stream_id <= self._last_id:
            self.fail("a stream id was reused")
            return
        if self._last_id == 0:
            self.estimate.round_trip_s = min(perf_counter() - self.began, ROUND_TRIP_MAX_S)
        elif not self._is_still_trusted():
            self.begin_drain()
        self._last_id = stream_id
        self._leave_unused()
        if not self._accepting or len(self.streams) >= self._streams_max:
            self.send(frames.RESET, 0, stream_id)
            return
        self._stop_idle_timer()
        stream = self.add_stream(stream_id)
        stream.credit = window
        self.send(frames.ACCEPT, stream.window, stream_id)
        stream.protocol = self._protocol() if self.listener_context.excess(1) <= 0 else LateAdmission(stream, self._protocol)
        stream.protocol.connection_made(stream)

    def _on_move(self, number: int, stream_id: int) -> None:
        stream = self.streams.get(stream_id)
        target = _UNUSED.get(number)
        if stream is None or stream_id in self.moves:
            return  # it has ended, which the client will learn
        if target is None or not target._may_take_streams_of(self):
            self.send(frames.MOVED, 0, stream_id)
            return
        target._last_id = stream_id
        target._leave_unused()
        target._stop_idle_timer()
        self.begin_move(stream, target)
        self.switch_output(stream, target)

    def _may_take_streams_of(self, other: ServerMux) -> bool:
        """A stream keeps the identity under which it was authorized."""
        is_same_caller = self._caller == other._caller and self.listener_context is other.listener_context
        return is_same_caller and self._accepting and not self.closed

    def _leave_unused(self) -> None:
        if _UNUSED.get(self._number) is self:
            del _UNUSED[self._number]

    def _stop_idle_timer(self) -> None:
        self.idle_since = inf
        self._alarm.deadline = 0.0

    def _is_still_trusted(self) -> bool:
        """A new stream must not pass where a new handshake could fail."""
        workload = self.path.connector.workload
        return workload is not None and workload.server_context() is self._context and time() <= self._expires

    def on_idle(self) -> None:
        if not self._accepting:
            self.close()
            return
        self.idle_since = self.path.clock()
        self.path.wheel.arm(self._alarm, self.idle_since + IDLE_S)

    def begin_drain(self) -> None:
        """Make the client reconnect for new streams."""
        if self._accepting:
            self._accepting = False
            self.send(frames.GOAWAY, 0, 0)
        if len(self.streams) == 0:
            self.close()

    def reauthorize(self) -> None:
        """Each stream is a connection of its own."""

    def limit_buffers(self) -> None:
        """The streams' windows already follow the budget."""

    def connection_lost(self, error: BaseException | None) -> None:
        super().connection_lost(error)
        self._leave_unused()
        self.path.connections.discard(self)
        self.path.limiter.on_closed(self)
        self.path.wheel.release(self._alarm)
