"""One multiplexed connection: its frames, and the turns that its streams take."""

from time import perf_counter
from typing import Any, Final

from agent.proxy.batched_socket import after_reads
from agent.proxy.buffer_budget import BufferBudget, pause_when_unsent
from agent.proxy.http import mux_frames as frames
from agent.proxy.http.flow_control import PathEstimate
from agent.proxy.http.mux_frames import FrameReader, frame
from agent.proxy.mux.stream import MuxStream
from agent.proxy.upstream.liveness import DROPPED, FlowWatch
from agent.runtime.sockets import delivery_rate, limit_retransmission, limit_unsent
from agent.runtime.tls.transport import RECORD_BYTES, TlsTransport

WINDOW: Final = 65_536
SMALL_WINDOW: Final = 16_384
"""The initial window beyond `FEW_STREAMS`, or when memory is short."""
FEW_STREAMS: Final = 128
FRAME_BYTES_MAX: Final = 262_144
"""Streams that wait for the socket take turns of this size, unless the link is slow."""
TURN_BYTES_MIN: Final = 16_384
TURNS_PER_S: Final = 250
"""On a slow link, a turn is what it carries in this fraction of a second, and the kernel queues no more than one."""
URGENT_BYTES: Final = 2048
URGENT_ROOM_BYTES: Final = 16_384
"""Writes up to `URGENT_BYTES`, such as a model's tokens, skip the turns. This much of them may be added to a full socket."""
FLUSH_BYTES: Final = 65_536
LINGER_S: Final = 30.0
BACKLOG_BYTES_MAX: Final = 16_777_216
"""Output that may pile up for a peer that sends frames without reading the replies."""


class MuxSession(FrameReader):
    """The protocol of the mTLS connection. The frames of one event-loop iteration share a TLS record and a system call."""

    def __init__(self, loop: Any, transport: TlsTransport, buffers: BufferBudget) -> None:
        super().__init__()
        self.loop = loop
        self.tls = transport
        self.buffers = buffers
        self.peername: object = transport.get_extra_info("peername")
        self.sockname: object = transport.get_extra_info("sockname")
        self.streams: dict[int, MuxStream] = {}
        self.waiting: dict[int, MuxStream] = {}
        """Streams with data and credit, in the order of their turns."""
        self.moves: dict[int, MuxSession] = {}
        """The target of each stream that is moving to another connection."""
        self.estimate = PathEstimate(buffers)
        self.estimate.on_reclaimed = self._reclaim
        self.began = perf_counter()
        self.reads = 0
        self.writable = True
        self.turn_bytes = FRAME_BYTES_MAX
        self._sent_since_sizing = 0
        self._urgent_room = URGENT_ROOM_BYTES
        self.closed = False
        self.error = ""
        self._output: list[Any] = []
        self._output_bytes = 0
        self._scheduled = False
        self._linger: Any = None
        self._watch: FlowWatch | None = None
        self._call_soon: Any = after_reads(loop)
        self._flush_soon: Any = self._flush_scheduled
        transport.set_protocol(self)
        transport.read_records(self.receive)
        limit_retransmission(transport)

    # -- for subclasses

    def on_control(self, kind: int, value: int, stream_id: int) -> None:
        """OPEN, ACCEPT, GOAWAY, MOVE, or a type from a later release, which is ignored."""

    def on_greeting(self, data: bytes) -> None:
        """Data on stream 0."""

    def on_idle(self) -> None:
        """The last stream has ended."""

    def on_busy(self, stream: MuxStream) -> None:
        """The stream has carried another `REVIEW_BYTES`."""

    # -- transport callbacks

    def receive(self, records: list[bytes]) -> None:
        self.reads += 1
        self.feed(records)
        if not self.writable and self.tls.get_write_buffer_size() > BACKLOG_BYTES_MAX:
            self.fail("the peer keeps sending frames without reading")

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        self.writable = False

    def resume_writing(self) -> None:
        self.writable = True
        self._urgent_room = URGENT_ROOM_BYTES
        self.loop.call_soon(self._take_turns)

    def connection_lost(self, error: BaseException | None) -> None:
        self.closed = True
        self.estimate.on_reclaimed = None
        self._flush_soon = None
        if self._linger is not None:
            self._linger.cancel()
        for stream in list(self.streams.values()):
            stream.on_reset(ConnectionResetError(self.error or "the connection to the other sidecar closed"))
        if self._watch is not None:
            self._watch.stop()
            self._watch = None  # breaks the reference cycle

    def _on_dead(self) -> None:
        self.fail(DROPPED)

    # -- frames

    def on_data(self, stream_id: int, data: bytes) -> None:
        stream = self.streams.get(stream_id)
        if self.closed:
            return
        if stream is not None:
            stream.on_data(data)
        elif stream_id == 0:
            self.on_greeting(data)

    def on_frame(self, kind: int, value: int, stream_id: int) -> None:
        stream = self.streams.get(stream_id)
        if self.closed:
            return
        if kind == frames.MOVED:
            self._on_moved(stream_id, value != 0)
        elif kind < frames.CREDIT or kind > frames.RELEASE:
            self.on_control(kind, value, stream_id)
        elif stream is None:
            return  # both ends closed it at once
        elif kind == frames.RESET or stream.protocol is None:
            stream.on_reset(ConnectionResetError("the other sidecar reset the stream"))
        elif kind == frames.CREDIT:
            stream.credit += value
            if stream.queued > 0:
                stream.pump()
        elif kind == frames.RECLAIM:
            released = min(value, stream.credit)
            stream.credit -= released
            stream.session.send(frames.RELEASE, released, stream_id)  # during a move, output is already on the target
        elif kind == frames.RELEASE:
            stream.on_released(value)
        else:
            if kind == frames.CLOSE:
                self.waiting.pop(stream_id, None)
            stream.on_end(kind)

    def _reclaim(self, stream_id: int, size: int) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None and stream.growth is not None:
            stream.adopt_window(stream.growth)
            if stream.allowed > size:
                self.send(frames.RECLAIM, min(stream.allowed - size, frames.VALUE_MAX), stream_id)

    # -- streams

    def add_stream(self, stream_id: int) -> MuxStream:
        roomy = len(self.streams) < FEW_STREAMS and not self.buffers.exhausted
        stream = self.streams[stream_id] = MuxStream(self, stream_id, WINDOW if roomy else SMALL_WINDOW)
        return stream

    def forget(self, stream: MuxStream) -> None:
        del self.streams[stream.stream_id]
        self.waiting.pop(stream.stream_id, None)
        self._end_move(stream.stream_id)
        if len(self.streams) == 0 and not self.closed:
            self.on_idle()

    def wait_for_turn(self, stream: MuxStream) -> None:
        if self.writable and len(self.waiting) == 0:
            self.loop.call_soon(self._take_turns)
        self.waiting[stream.stream_id] = stream

    def reserve_urgent(self, size: int) -> bool:
        if size > URGENT_BYTES or size > self._urgent_room:
            return False
        self._urgent_room -= size
        return True

    def _size_turns(self) -> None:
        """Follow the link's speed. Whatever is queued behind the socket delays every stream, but small turns cost CPU."""
        self._sent_since_sizing = 0
        rate = delivery_rate(self.tls)
        turn_bytes = FRAME_BYTES_MAX
        while rate > 0 and turn_bytes > TURN_BYTES_MIN and turn_bytes * TURNS_PER_S > rate:
            turn_bytes //= 2
        if turn_bytes != self.turn_bytes:
            self.turn_bytes = turn_bytes
            limit_unsent(self.tls, turn_bytes if turn_bytes < FRAME_BYTES_MAX else 0)
            pause_when_unsent(self.tls)

    def _take_turns(self) -> None:
        while self.writable and len(self.waiting) > 0:
            self.waiting.pop(next(iter(self.waiting))).pump()

    # -- moving a stream to another connection

    def begin_move(self, stream: MuxStream, target: MuxSession) -> None:
        """The target is not read until the peer's last frame has arrived here, which keeps the stream's bytes in order."""
        self.moves[stream.stream_id] = target
        target.tls.pause_reading()

    def switch_output(self, stream: MuxStream, target: MuxSession) -> None:
        """Send the stream's last frame on this connection, and all later ones on the target."""
        self.send(frames.MOVED, 1, stream.stream_id)
        self.waiting.pop(stream.stream_id, None)
        target.streams[stream.stream_id] = stream
        target.estimate.round_trip_s = self.estimate.round_trip_s
        stream.move_to(target)

    def _on_moved(self, stream_id: int, is_accepted: bool) -> None:
        target = self.moves.get(stream_id)
        if target is None:
            return
        stream = self.streams[stream_id]
        if stream.session is self:
            if not is_accepted:
                self._end_move(stream_id)
                return
            if target.closed:
                stream.abort()  # the peer has already written to the target
                return
            self.switch_output(stream, target)
        if not stream.gone:
            stream.source = None
            self.forget(stream)

    def _end_move(self, stream_id: int) -> None:
        target = self.moves.pop(stream_id, None)
        if target is not None and not target.tls.is_closing():
            target.tls.resume_reading()
            if len(target.streams) == 0:
                target.close()

    # -- output

    def send(self, kind: int, value: int, stream_id: int) -> None:
        if not self.closed:
            self._output.append(frame(kind, value, stream_id))
            self._schedule_flush()

    def send_data(self, stream_id: int, data: Any, size: int) -> None:
        """`data` is bytes or a memoryview of that size."""
        if self.closed:
            return
        self._sent_since_sizing += size
        if self._sent_since_sizing >= FRAME_BYTES_MAX and not self.tls.is_closing():
            self._size_turns()
        self._output.append(frame(frames.DATA, size, stream_id))
        if size >= RECORD_BYTES:  # in records of its own, so that neither end needs to copy it next to a header
            self.tls.writelines([b"".join(self._output), data])
            self._output = []
            self._output_bytes = 0
            return
        self._output.append(data)
        self._output_bytes += size
        if self._output_bytes >= FLUSH_BYTES:
            self.flush()
        else:
            self._schedule_flush()

    def _schedule_flush(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._call_soon(self._flush_soon)

    def _flush_scheduled(self) -> None:
        self._scheduled = False
        self.flush()

    def flush(self) -> None:
        if len(self._output) > 0:
            data = b"".join(self._output)
            self._output = []
            self._output_bytes = 0
            self.tls.write(data)

    def close(self) -> None:
        """Let the peer close the socket. If we did, a late CREDIT would cause a TCP reset, which destroys data on its way."""
        if not self.closed:
            self.flush()
            self.closed = True
            self.tls.write_eof()
            self._linger = self.loop.call_later(LINGER_S, self.tls.abort)

    def fail(self, error: str) -> None:
        if not self.closed:
            self.closed = True
            self.error = error
            self.tls.abort()
