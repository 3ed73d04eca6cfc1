"""One connection with a peer.

Frames wait in two queues, each in order, and urgent ones overtake the others. Senders of bulk data wait for `has_room`.

A renewal loses and reorders no frames. It uses markers, which are records without frames:

1. The dialler sends a marker on the old connection to announce the renewal. Once the peer has replied with one, it opens the new one.
2. Once the new one is open, each side sends a marker as its last record on the old one.
3. Each side holds back the new connection's records until it has read that last marker. It then closes the old connection.
"""

import asyncio
import contextlib
import socket
import ssl
import traceback
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from agent.core.queue_budget import queue_budget
from agent.runtime.log import Logger
from agent.runtime.peers.counters import PeerCounters
from agent.runtime.peers.handshake import Handshake
from agent.runtime.peers.wire import FRAME_OVERHEAD_BYTES, Frame, PeerError, RecordReader, decode_frames, encode_frames, record
from agent.runtime.sockets import limit_unsent

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

HANDSHAKE_S: Final = 5.0
HANDOVER_S: Final = 5.0
"""How long a renewed connection may take to confirm the renewal, and then to deliver its remaining frames."""
WRITE_HIGH_BYTES: Final = 256 * 1024
"""The most that waits unsent in the transport's buffer, and again in the kernel's, where urgent frames cannot overtake it."""
SILENCE_MS: Final = 10_000
"""Close the connection if sent data stays unacknowledged this long (TCP_USER_TIMEOUT). A dead machine sends no FIN."""


class Owner(Protocol):
    """The transport interface that a connection uses."""

    cluster: str
    name: str
    tls: MutualTls | None
    counters: PeerCounters
    log: Logger
    keys: Callable[[], tuple[bytes, ...]]

    def on_open(self, link: Link) -> None: ...
    def on_frames(self, link: Link, frames: list[Frame]) -> None: ...
    def on_closed(self, link: Link) -> None: ...
    def on_frames_lost(self, link: Link) -> None: ...
    def on_room(self, link: Link) -> None: ...


class FrameQueue:
    def __init__(self) -> None:
        self.frames: deque[Frame] = deque()
        self.queued_bytes = 0

    def add(self, frame: Frame) -> None:
        self.frames.append(frame)
        self.queued_bytes += len(frame.payload) + FRAME_OVERHEAD_BYTES

    def move_to(self, batch: list[Frame]) -> None:
        """Take out the oldest frames, about enough to fill the transport's buffer."""
        size_left = max(self.queued_bytes - WRITE_HIGH_BYTES, 0)
        while self.queued_bytes > size_left:
            frame = self.frames.popleft()
            self.queued_bytes -= len(frame.payload) + FRAME_OVERHEAD_BYTES
            batch.append(frame)

    def clear(self) -> None:
        self.frames.clear()
        self.queued_bytes = 0


class Link(asyncio.Protocol):
    """A framed, authenticated peer connection.

    `expected` is the dialled peer's name, or empty for an incoming connection. `dials` marks an outgoing connection that accepts any peer
    name. `handshake_s` is the authentication timeout.
    """

    def __init__(
        self,
        owner: Owner,
        loop: asyncio.AbstractEventLoop,
        expected: str = "",
        *,
        dials: bool = False,
        handshake_s: float = HANDSHAKE_S,
    ) -> None:
        self._owner = owner
        self._loop = loop
        self.expected = expected
        self._dials = dials or bool(expected)
        self._handshake_s = handshake_s
        self.tls = owner.tls
        self.needs_key_with_tls = False
        self.authorize: Callable[[Link], None] = lambda link: None
        """Raises PeerError to refuse an authenticated peer."""
        self.name = ""
        """The peer's name, once authenticated."""
        self.identity = ""
        """Its SPIFFE ID, with mTLS."""
        self.open = False
        self.why = ""
        """The reason for closing, if this side closed it."""
        self.ended = loop.create_future()
        self.proved: asyncio.Future[None] = loop.create_future()
        self._handshake: Handshake | None = None
        self._reader = RecordReader()
        self._transport: Any = None
        self._timer: asyncio.TimerHandle | None = None
        self._paused = False
        self._urgent = FrameQueue()
        self._data = FrameQueue()
        self._is_dropping = False
        """A queue has overflowed. The owner learns of it once both are empty, so that there is room for whatever it sends again."""
        self.had_unsent_frames = False
        """When it closed."""
        self.key = b""
        self._seal: Callable[[bytes], bytes] | None = None
        self._unseal: Callable[[bytes], bytes] | None = None
        self._has_announced = False
        self._renewal_agreed: asyncio.Future[None] = loop.create_future()
        self._has_read_all = False
        self._successor: Link | None = None
        self._held: list[bytes] | None = None
        """Records that wait for the rest of the predecessor's. None if there is nothing to wait for."""

    # -- transport callbacks

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        if self.ended.done():
            transport.abort()
            return
        transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        _tune(transport.get_extra_info("socket"))
        limit_unsent(transport, WRITE_HIGH_BYTES)
        self._timer = self._loop.call_later(self._handshake_s, self._on_handshake_timeout)
        owner = self._owner
        try:
            if self.tls is not None:
                self.identity = self.tls.check(transport.get_extra_info("peercert"))
            keys = owner.keys() if self.tls is None or self.needs_key_with_tls else ()
            self._handshake = Handshake(owner.cluster, owner.name, keys, initiator=self._dials)
            for body in self._handshake.start():
                self._write(record(body))
        except ssl.SSLError as error:
            self._refuse("tls", str(error))

    def data_received(self, data: bytes) -> None:
        self._owner.counters.bytes_in += len(data)
        self._read(data)

    def _read(self, data: bytes, held: list[bytes] | None = None) -> None:
        """Process the records that were held back, and then those that `data` completes."""
        try:
            if held is not None:
                for earlier in held:
                    self._on_record(earlier)
            body = self._reader.one(data)
            while body is not None:
                if self._held is not None:
                    self._hold(self._held, body)
                elif self.open:
                    self._on_record(body)
                else:
                    self._on_handshake_record(body)
                body = self._reader.one(b"")
        except PeerError as error:
            self._refuse(error.reason, str(error))
        except Exception:
            self._owner.log.error("peer_fault", peer=self.name or self.expected, text=traceback.format_exc(limit=-4))
            self._refuse("fault", "internal error while handling the peer's message")

    def eof_received(self) -> None:
        return None

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        self._loop.call_soon(self.flush)  # a TLS transport calls this in the middle of a write

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        was_open, self.open = self.open, False
        self.had_unsent_frames = self._is_dropping or self._urgent.queued_bytes + self._data.queued_bytes > 0
        self._urgent.clear()
        self._data.clear()
        if not self.proved.done():
            self.proved.set_exception(ConnectionError(self.why or str(exc or "closed before authentication")))
            self.proved.exception()  # mark it as retrieved: there may be no waiter
        if not self.ended.done():
            self.ended.set_result(None)
        if was_open:
            self._owner.on_closed(self)
        self._release_successor()

    # -- the handshake

    def _on_handshake_record(self, body: bytes) -> None:
        handshake = self._handshake
        assert handshake is not None
        for reply in handshake.take(body):
            self._write(record(reply))
        self._reader.limit = handshake.limit
        if not handshake.done:
            return
        assert handshake.peer is not None
        if self.expected and handshake.peer.name != self.expected:
            raise PeerError("name", f"the peer is {handshake.peer.name!r}, expected {self.expected!r}")
        self.name = handshake.peer.name
        self.key = handshake.key
        self.authorize(self)
        if handshake.sender is not None and handshake.receiver is not None:
            self._seal, self._unseal = handshake.sender.seal, handshake.receiver.open
        self._handshake = None
        if self._timer is not None:
            self._timer.cancel()
        self.open = True
        self._owner.counters.opened += 1
        if not self.proved.done():
            self.proved.set_result(None)
        self._owner.on_open(self)

    def _on_handshake_timeout(self) -> None:
        self._refuse("handshake_timeout", f"the peer did not authenticate within {self._handshake_s:g} s")

    def _refuse(self, reason: str, text: str) -> None:
        if self._transport is None or self.why:
            return
        self.why = text
        self._owner.counters.drop(reason)
        source = self._transport.get_extra_info("peername") or ("", 0)
        self._owner.log.warning("peer_refused", peer=self.name or self.expected, source=str(source[0]), reason=reason, text=text)
        self._transport.abort()

    # -- renewal

    async def agree_on_renewal(self) -> None:
        """Wait until the peer knows that the next connection continues this one. That one could otherwise overtake the news."""
        self._announce_renewal()
        await asyncio.wait((self._renewal_agreed, self.ended), timeout=HANDOVER_S, return_when=asyncio.FIRST_COMPLETED)

    def _announce_renewal(self) -> None:
        if not self._has_announced:
            self._has_announced = True
            self._write_marker()

    def hand_over(self, successor: Link) -> None:
        """Give way to a newer connection. Without an agreed renewal this one is probably dead, so nothing waits for it."""
        if self._has_announced:
            self._write_all()  # the queues must precede the last marker
            self._write_marker()
        if self._renewal_agreed.done() and not self._has_read_all:
            self._successor = successor
            successor._held = []
            self._timer = self._loop.call_later(HANDOVER_S, self._on_handover_timeout)
        else:
            self.close("replaced by another connection")

    def _on_handover_timeout(self) -> None:
        self.abort("the renewal timed out")
        if not self._has_read_all:
            self._owner.on_frames_lost(self)  # requests must not wait for the responses that are lost

    def _write_marker(self) -> None:
        if not self._transport.is_closing():
            body = encode_frames([])[0]
            self._write(record(body if self._seal is None else self._seal(body)))

    def _on_marker(self) -> None:
        if not self._renewal_agreed.done():
            self._renewal_agreed.set_result(None)
            self._announce_renewal()
            return
        self._has_read_all = True
        if self._successor is not None:
            self.close("replaced by another connection")
            self._release_successor()

    def _hold(self, held: list[bytes], body: bytes) -> None:
        if not held:
            self._transport.pause_reading()
        held.append(body)

    def _release_successor(self) -> None:
        successor, self._successor = self._successor, None
        if successor is not None:
            successor._release()

    def _release(self) -> None:
        held, self._held = self._held, None
        if held and self.open and not self._transport.is_closing():
            self._transport.resume_reading()
            self._read(b"", held)

    # -- frames

    def _on_record(self, body: bytes) -> None:
        if self._unseal is not None:
            body = self._unseal(body)
        frames = decode_frames(body)
        if not frames:
            self._on_marker()
            return
        self._owner.counters.frames_in += len(frames)
        self._owner.on_frames(self, frames)

    def queue(self, frame: Frame, is_urgent: bool = False) -> None:
        """Queue a frame for the next `flush`. Dropping it is the last resort against a peer that is not reading."""
        queue = self._urgent if is_urgent else self._data
        is_full = queue.queued_bytes > WRITE_HIGH_BYTES and queue_budget().is_full(queue)
        if is_full or (self._is_dropping and not is_urgent):
            self._is_dropping = True
            self._owner.counters.queue_drops += 1
        else:
            queue.add(frame)

    @property
    def has_room(self) -> bool:
        return not (self._paused or self._is_dropping) and self._data.queued_bytes < WRITE_HIGH_BYTES

    @property
    def waiting_bytes(self) -> int:
        """Bytes queued or buffered but not yet sent."""
        return self._urgent.queued_bytes + self._data.queued_bytes + (self._transport.get_write_buffer_size() if self.open else 0)

    def get_socket(self) -> Any:
        return self._transport.get_extra_info("socket") if self.open and not self._transport.is_closing() else None

    def flush(self) -> None:
        """Send queued frames until the transport's buffer is full."""
        while (self._urgent.queued_bytes or self._data.queued_bytes) and not self._paused and self._is_writable():
            self._write_batch()
        if not self._paused and self._is_writable():
            self._report_drops()
            self._owner.on_room(self)

    def _write_all(self) -> None:
        while (self._urgent.queued_bytes or self._data.queued_bytes) and self._is_writable():
            self._write_batch()
        self._loop.call_soon(self._report_drops)

    def _report_drops(self) -> None:
        if self._is_dropping:
            self._is_dropping = False
            self._owner.on_frames_lost(self)

    def _is_writable(self) -> bool:
        return self.open and not self._transport.is_closing()

    def _write_batch(self) -> None:
        frames: list[Frame] = []
        self._urgent.move_to(frames)
        self._data.move_to(frames)
        self._owner.counters.frames_out += len(frames)
        bodies = encode_frames(frames)
        seal = self._seal
        if seal is not None:
            bodies = [seal(body) for body in bodies]
        self._write(record(bodies[0]) if len(bodies) == 1 else b"".join(map(record, bodies)))

    def _write(self, data: bytes) -> None:
        self._owner.counters.writes += 1
        self._owner.counters.bytes_out += len(data)
        self._transport.write(data)

    def close(self, why: str) -> None:
        """Flush queued frames, then close."""
        self._write_all()
        self.why = self.why or why
        if self._transport is not None:
            self._transport.close()

    def abort(self, reason: str) -> None:
        self.why = self.why or reason
        if self._transport is not None:
            self._transport.abort()
        elif not self.ended.done():
            # `connection_lost` is never called for a connection whose TLS handshake failed or has not finished.
            self.ended.set_result(None)


def _tune(sock: Any) -> None:
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in (("TCP_KEEPIDLE", 5), ("TCP_KEEPINTVL", 2), ("TCP_KEEPCNT", 3), ("TCP_USER_TIMEOUT", SILENCE_MS)):
            if hasattr(socket, option):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
