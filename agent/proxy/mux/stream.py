"""One stream of a multiplexed connection: an asyncio transport that behaves like a TCP connection."""

from time import perf_counter
from typing import TYPE_CHECKING, Any, Final

from agent.proxy.http import mux_frames as frames
from agent.proxy.http.flow_control import NEARBY_S, ReceiveWindow

if TYPE_CHECKING:
    from agent.proxy.mux.session import MuxSession

BULK_BYTES: Final = 8192
"""On a local network, smaller pieces do not make a window grow."""
REVIEW_BYTES: Final = 32_768
"""Each time a stream has carried this much, its session considers moving it to a connection of its own."""


class MuxStream:
    """The transport of one stream."""

    def __init__(self, session: MuxSession, stream_id: int, window: int) -> None:
        self.session = session
        self.source: MuxSession | None = None
        """During a move, the earlier session, on which input still arrives."""
        self.stream_id = stream_id
        self.protocol: Any = None
        self.credit = 0
        """Bytes that the peer still accepts."""
        self.outbox: list[bytes] = []
        self.sent_of_first = 0
        self.queued = 0
        self.last_frame = 0
        """END or CLOSE, to be sent after the outbox."""
        self.write_closed = False
        self.writing_paused = False
        self.window = window
        self.allowed = window
        """Bytes that the peer may still send."""
        self.step = window // 2
        """The least credit worth a frame."""
        self.growth: ReceiveWindow | None = None
        self.inbox: list[bytes] = []
        self.buffered = 0
        self.reading_paused = False
        self.ending = 0
        """The peer's END or CLOSE, to be delivered after the inbox."""
        self.eof_delivered = False
        self.closing = False
        self.gone = False
        self.unreviewed_bytes = 0

    # -- transport

    def write(self, data: bytes) -> None:
        size = len(data)
        if self.write_closed or size == 0:
            return
        self._count(size)
        session = self.session
        if self.queued == 0 and size <= self.credit and size <= session.turn_bytes and (session.writable or session.reserve_urgent(size)):
            self.credit -= size
            session.send_data(self.stream_id, data, size)
            return
        self.outbox.append(data)
        self.queued += size
        self.pump()
        if self.queued > 0 and not self.writing_paused:
            self.writing_paused = True
            self.protocol.pause_writing()

    def writelines(self, pieces: list[bytes]) -> None:
        for piece in pieces:
            self.write(piece)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if not self.write_closed:
            self.write_closed = True
            self.last_frame = frames.END
            self.pump()

    def close(self) -> None:
        if not self.closing:
            self.closing = self.write_closed = True
            self.last_frame = frames.CLOSE
            self._discard_inbox()
            self._grant()
            self.pump()

    def abort(self) -> None:
        if not self.gone:
            self.session.send(frames.RESET, 0, self.stream_id)
            self.finish(None)

    def is_closing(self) -> bool:
        return self.closing

    def pause_reading(self) -> None:
        self.reading_paused = True

    def resume_reading(self) -> None:
        if self.reading_paused:
            self.reading_paused = False
            if self.buffered > 0 or self.ending != 0:
                self.session.loop.call_soon(self._deliver)
            else:
                self._grant()

    def set_protocol(self, protocol: object) -> None:
        self.protocol = protocol

    def get_protocol(self) -> object:
        return self.protocol

    def get_write_buffer_size(self) -> int:
        return self.queued

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """A stream always pauses its protocol at the first byte that must wait."""

    def get_extra_info(self, name: str, default: object = None) -> Any:
        """The addresses are those of the shared connection. A stream has no socket of its own."""
        return self.session.peername if name == "peername" else self.session.sockname if name == "sockname" else default

    # -- moving to another connection

    def _count(self, size: int) -> None:
        self.unreviewed_bytes += size
        if self.unreviewed_bytes >= REVIEW_BYTES:
            self.unreviewed_bytes = 0
            self.session.on_busy(self)

    def move_to(self, target: MuxSession) -> None:
        self.source = self.session
        self.session = target
        if self.growth is not None:
            self.growth.path = target.estimate
        self.pump()

    # -- output

    def pump(self) -> None:
        """Send one turn of the outbox, or more while no other stream is waiting."""
        session = self.session
        while self.queued > 0 and self.credit > 0 and session.writable:
            piece, start = self.outbox[0], self.sent_of_first
            size = min(len(piece) - start, self.credit, session.turn_bytes)
            self.credit -= size
            self.queued -= size
            self.sent_of_first = start + size
            if self.sent_of_first == len(piece):
                self.sent_of_first = 0
                del self.outbox[0]
            session.send_data(self.stream_id, piece if size == len(piece) else memoryview(piece)[start : start + size], size)
            if len(session.waiting) > 0:
                break
        if self.gone:
            return
        if self.queued > 0:
            if self.credit > 0:
                session.wait_for_turn(self)
            return
        kind = self.last_frame
        if kind != 0:
            self.last_frame = 0
            session.send(kind, 0, self.stream_id)
        if kind == frames.CLOSE:
            self.finish(None)
        elif self.writing_paused:
            self.writing_paused = False
            self.protocol.resume_writing()

    # -- input

    def on_data(self, data: bytes) -> None:
        size = len(data)
        self._count(size)
        self.allowed -= size
        if self.allowed < 0 or self.ending != 0 or self.protocol is None:
            self.session.fail("data beyond a stream's window or end")
        elif self.closing:
            self._grant()  # so that two ends that are both closing cannot wait for each other
        elif self.reading_paused or self.buffered > 0:
            self.inbox.append(data)
            self.buffered += size
            self.session.buffers.add(size)
        else:
            self._pass_on(data)

    def on_end(self, kind: int) -> None:
        """The peer's END or CLOSE."""
        self.ending = kind
        if kind == frames.CLOSE:
            self.write_closed = True
            self.last_frame = 0
            self.outbox = []
            self.queued = 0
            if self.closing:
                self.finish(None)
        self._deliver()

    def on_reset(self, error: OSError) -> None:
        """What has arrived is still delivered, because it may be the peer's reason."""
        self.write_closed = True
        if self.buffered > 0:
            self.protocol.data_received(self._discard_inbox())
        if self.ending == frames.CLOSE:  # the stream had already ended in order
            self.reading_paused = False
            self._deliver()
        self.finish(error)

    def _pass_on(self, data: bytes) -> None:
        self.protocol.data_received(data)
        if (len(data) >= BULK_BYTES or self.session.estimate.round_trip_s > NEARBY_S) and not self.gone:
            now = perf_counter()
            if self.growth is None:
                self.growth = ReceiveWindow(self.session.estimate, self.stream_id, self.window, now)
            if self.growth.consume(len(data), now):
                self.adopt_window(self.growth)
        if self.window - self.allowed >= self.step and not self.reading_paused:
            self._grant()

    def adopt_window(self, growth: ReceiveWindow) -> None:
        self.window = growth.size
        self.step = growth.update_step()

    def _deliver(self) -> None:
        if self.closing or self.reading_paused:
            return
        if self.buffered > 0:
            self._pass_on(self._discard_inbox())
        if self.closing or self.ending == 0:
            return
        if not self.eof_delivered:
            self.eof_delivered = True
            if not self.protocol.eof_received():
                self.close()
        if self.ending == frames.CLOSE:
            self.finish(None)

    def _discard_inbox(self) -> bytes:
        """Empty the inbox, and return its contents."""
        if self.buffered == 0:
            return b""
        data = b"".join(self.inbox)
        self.inbox = []
        self.buffered = 0
        self.session.buffers.add(-len(data))
        return data

    def _grant(self) -> None:
        """Top up the peer's credit once a step of the window is free."""
        more = min(self.window - self.allowed - self.buffered, frames.VALUE_MAX)
        if more >= self.step and self.ending == 0 and not self.gone:
            self.allowed += more
            self.session.send(frames.CREDIT, more, self.stream_id)

    def on_released(self, size: int) -> None:
        self.allowed = max(self.allowed - size, 0)
        if not self.reading_paused:
            self._grant()

    def finish(self, error: OSError | None) -> None:
        """Forget the stream, and report that to its protocol in the next iteration, as asyncio does."""
        if self.gone:
            return
        self.gone = self.closing = self.write_closed = True
        self.outbox = []
        self.queued = 0
        self._discard_inbox()
        if self.growth is not None:
            self.growth.release()
        self.session.forget(self)
        if self.source is not None:
            self.source.forget(self)
            self.source = None
        self.session.loop.call_soon(self._report_loss, error)

    def _report_loss(self, error: OSError | None) -> None:
        protocol = self.protocol
        self.protocol = None
        if protocol is not None:
            protocol.connection_lost(error)
