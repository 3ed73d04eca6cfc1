"""The calling sidecar's end: opens streams on one shared connection."""

import asyncio
import ssl
from collections.abc import Callable
from time import monotonic, perf_counter
from typing import Any, Final

from agent.proxy.buffer_budget import BufferBudget
from agent.proxy.http import mux_frames as frames
from agent.proxy.http.flow_control import NEARBY_S, ROUND_TRIP_MAX_S
from agent.proxy.mux.session import MuxSession
from agent.proxy.mux.stream import MuxStream
from agent.proxy.upstream.connection import UpstreamConnection
from agent.proxy.upstream.liveness import FlowWatch
from agent.runtime.sockets import round_trip_and_losses
from agent.runtime.tls.transport import TlsTransport

IDLE_S: Final = 30.0
STREAM_ID_MAX: Final = 0x7FFFFFFF
GREETING_BYTES_MAX: Final = 1024
LOSSY_S: Final = 10.0
"""For this long after a lost packet on a distant link, busy streams move to connections of their own."""


class ClientMux(MuxSession):
    def __init__(self, transport: TlsTransport, buffers: BufferBudget, on_retired: Callable[[ClientMux], None]) -> None:
        super().__init__(asyncio.get_running_loop(), transport, buffers)
        self.context: object = transport.ssl_object.context
        self.expires = float(ssl.cert_time_to_seconds(transport.ssl_object.getpeercert()["notAfter"]))
        self.greeted = asyncio.Event()
        """Also set if the connection closes first."""
        self.streams_max = 0
        self.reached = ""
        """The address at which the server received the connection."""
        self.number = 0
        """By which a MOVE names this connection. 0 if the server cannot move streams."""
        self.on_congested: Callable[[ClientMux, MuxStream], None] | None = None
        """Receives each stream that would do better on a connection of its own."""
        self._losses = 0
        self._lossy_until = 0.0
        self._greeting = b""
        self._on_retired: Callable[[ClientMux], None] | None = on_retired
        self._last_id = 0
        self._opening: dict[int, tuple[Any, asyncio.Future[bool]]] = {}
        self._idle_timer: Any = None
        self._is_avoided = False
        self._watch = FlowWatch(transport, self._on_suspect, self._on_dead)

    async def open(self, protocol: Any) -> bool:
        """Connect the protocol to a new stream. Like a TCP handshake, this waits for the server, which may refuse."""
        self._stop_idle_timer()
        self._last_id += 1
        stream = self.add_stream(self._last_id)
        accepted: asyncio.Future[bool] = self.loop.create_future()
        self._opening[stream.stream_id] = protocol, accepted
        self.send(frames.OPEN, stream.window, stream.stream_id)
        if self._last_id == STREAM_ID_MAX:
            self.retire()
        reads = self.reads
        began = monotonic()
        try:
            return await accepted
        except asyncio.CancelledError:
            if self.reads == reads and monotonic() - began > self.estimate.round_trip_s:
                self.retire()  # the path may be dead, which a new connection will show
            stream.abort()
            raise

    def retire(self) -> None:
        """Open no more streams, and close after the last one."""
        on_retired = self._on_retired
        self._on_retired = None
        if on_retired is not None:
            on_retired(self)
        if len(self.streams) == 0:
            self.close()

    def _avoid(self) -> None:
        """Retire, and keep the pools from sending further requests on the streams that are already open."""
        self.retire()
        if not self._is_avoided:
            self._is_avoided = True
            for stream in list(self.streams.values()):
                if isinstance(stream.protocol, UpstreamConnection):
                    stream.protocol.on_carrier_retired()

    def _on_suspect(self) -> None:
        self._avoid()
        for stream_id in list(self._opening):
            self.streams[stream_id].abort()  # it has sent no request, so the caller opens another on a new connection

    def on_busy(self, stream: MuxStream) -> None:
        """Streams share one congestion window, and a lost packet delays them all. That matters only where recovery takes long."""
        on_congested = self.on_congested
        if on_congested is None or len(self.streams) < 2:
            return
        round_trip_s, losses = round_trip_and_losses(self.tls)
        if round_trip_s <= NEARBY_S:
            self.on_congested = None
            return
        if losses > self._losses:
            self._losses = losses
            self._lossy_until = monotonic() + LOSSY_S
        if monotonic() < self._lossy_until:
            on_congested(self, stream)

    def move(self, stream: MuxStream, target: ClientMux) -> None:
        """Continue the stream on an unused connection to the same server, which closes when the stream ends."""
        target._on_retired = None
        self.begin_move(stream, target)
        self.send(frames.MOVE, target.number, stream.stream_id)

    def on_greeting(self, data: bytes) -> None:
        self._greeting += data
        words = self._greeting.split()
        if len(self._greeting) > GREETING_BYTES_MAX or self.streams_max > 0:
            self.fail("malformed greeting")
        elif self._greeting.endswith(b"\n"):
            if len(words) < 2 or not words[0].isdigit() or int(words[0]) < 1:
                self.fail("malformed greeting")
                return
            self.streams_max = int(words[0])
            self.reached = words[1].decode("latin-1")
            if len(words) > 2 and words[2].isdigit() and int(words[2]) <= frames.VALUE_MAX:
                self.number = int(words[2])
            self.estimate.round_trip_s = min(perf_counter() - self.began, ROUND_TRIP_MAX_S)
            self.greeted.set()

    def on_control(self, kind: int, value: int, stream_id: int) -> None:
        if kind == frames.GOAWAY:
            self._avoid()
        elif kind == frames.ACCEPT and stream_id in self._opening:
            protocol, accepted = self._opening.pop(stream_id)
            if not accepted.done():
                stream = self.streams[stream_id]
                stream.credit = value
                stream.protocol = protocol
                protocol.connection_made(stream)
                accepted.set_result(True)
            else:
                self.streams[stream_id].abort()

    def forget(self, stream: MuxStream) -> None:
        opening = self._opening.pop(stream.stream_id, None)
        if opening is not None and not opening[1].done():
            opening[1].set_result(False)
        super().forget(stream)

    def on_idle(self) -> None:
        if self._on_retired is None:
            self.close()
        else:
            self._stop_idle_timer()
            self._idle_timer = self.loop.call_later(IDLE_S, self.retire)

    def _stop_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None

    def connection_lost(self, error: BaseException | None) -> None:
        self.error = self.error or str(error or "")
        self.on_congested = None
        super().connection_lost(error)
        self._stop_idle_timer()
        self.retire()
        self.greeted.set()


def address_text(address: object) -> str:
    """A socket address as the greeting spells it."""
    return f"{str(address[0]).removeprefix('::ffff:')}:{address[1]}" if isinstance(address, tuple) else "local"
