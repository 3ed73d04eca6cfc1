"""One end of a tunnelled connection. End-to-end acknowledgements let it change paths without losing or repeating bytes."""

import asyncio
import secrets
from collections import deque
from contextlib import suppress
from time import monotonic
from typing import Final, Protocol, cast

from agent.cluster.network.core.windows import SEGMENT_BYTES, WINDOW_MAX, WINDOW_MIN, ReceiveWindow
from agent.cluster.network.messages import Accept, Ack, Body, Open, Packet, Reset, Segment
from agent.cluster.network.router import Route, Router
from agent.core.backoff import Backoff
from agent.runtime.sockets import enable_keepalive, is_down, limit_unsent, reset

ACK_DELAY_S: Final = 0.005
RETRANSMIT_S: Final = 1.0
RETRANSMIT_MAX_S: Final = 8.0
KEEPALIVE_S: Final = 2.0
OPEN_TIMEOUT_S: Final = 5.0
SILENCE_TIMEOUT_S: Final = 30.0
IDLE_SILENCE_TIMEOUT_S: Final = 60.0
"""For an idle connection that has a path. A full gateway sends its keepalives less often."""
ACTIVE_S: Final = 2.0
UNSENT_BYTES_MAX: Final = 128 * 1024
"""Limits what the kernel holds for a paused reader, which counts against a container's memory too."""
_READ_BUFFER: Final = memoryview(bytearray(16 * SEGMENT_BYTES))


class StreamOwner(Protocol):
    router: Router
    active: set[Stream]
    """The streams that need every tick. The others get one every few seconds."""

    def forget(self, stream: Stream, reason: str) -> None: ...


class Stream(asyncio.BufferedProtocol):
    """The client's end belongs to a `tunnel`. The server's end starts with the client's `remote_id`.

    It reads from its socket only what the window admits, so a slow receiver slows the sending application.
    """

    def __init__(self, owner: StreamOwner, route: Route, export: str, *, tunnel: str = "", remote_id: int = 0) -> None:
        router = owner.router
        self.id = secrets.randbits(62) + 1
        self.remote_id = remote_id
        self.route = route
        self.export = export
        self.tunnel = tunnel
        self.is_replica = False
        """Whether it carries replication, which never goes quiet and resumes by itself."""
        self.paused_at: float | None = None
        """Since when its reader has taken nothing."""
        self._owner = owner
        self._router = router
        self._hop = router.next_hop(route)
        self._send_budget, self._receive_budget = router.budgets[route.region, route.traffic_class]
        self._window = ReceiveWindow(self._receive_budget)
        self._transport: asyncio.Transport | None = None
        self._unacked: deque[Segment] = deque()
        self._inbox: dict[int, bytes | None] = {}
        self._sent = self._remote_delivered = self._received = self._delivered = self._acked_window = 0
        self._transmitted = 0
        """Segments before this one may have reached the other end."""
        self._remote_window = WINDOW_MIN
        self._last_contact_at = self._progress_at = self._acked_at = monotonic()
        self._active_until = monotonic() + OPEN_TIMEOUT_S
        owner.active.add(self)
        self._retransmit_timeout = Backoff(RETRANSMIT_S, RETRANSMIT_MAX_S)
        self._timeout_s = OPEN_TIMEOUT_S
        self._ack_scheduled = self._eof_sent = self._eof_delivered = self._ended = self._is_narrowed = False
        self._reading = self._writing = True

    # -- the local socket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if self._ended:
            self._reset_socket()
            return
        self._transport.set_write_buffer_limits(WINDOW_MIN * SEGMENT_BYTES)
        enable_keepalive(transport.get_extra_info("socket"))
        limit_unsent(transport, UNSENT_BYTES_MAX)
        self._retransmit(monotonic())
        self._advance()

    def get_buffer(self, sizehint: int) -> memoryview:
        return _READ_BUFFER[: max(1, self._room()) * SEGMENT_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        self._consume(bytes(_READ_BUFFER[:nbytes]))

    def eof_received(self) -> bool:
        self._eof_sent = True
        self._push(b"")
        return True

    def pause_writing(self) -> None:
        self._writing = False
        self.paused_at = monotonic()

    def resume_writing(self) -> None:
        self._writing = True
        now = monotonic()
        self._window.on_resume(now - (self.paused_at or now))
        self.paused_at = None
        self._activate(now)
        asyncio.get_running_loop().call_soon(self._advance)

    def connection_lost(self, exc: Exception | None) -> None:
        self._writing = True  # discard the rest, so that an application blocked in a write goes on to read the reset
        if not self._closed():
            self._push(None)
        self._advance()

    # -- the gateway

    def receive(self, packet: Packet) -> None:
        body = packet.body
        now = self._last_contact_at = monotonic()
        self._remote_window = packet.window
        if isinstance(body, Reset):
            self._end(body.reason, is_undelivered=body.is_undelivered)
        elif not self.remote_id:
            if isinstance(body, Accept):
                self.remote_id = packet.source_id
                self._restrict(body.via)
                self._retransmit(now)
        elif isinstance(body, Ack):
            self._timeout_s = SILENCE_TIMEOUT_S  # unlike `Accept`, this proves that a permitted path works
            while self._unacked and self._unacked[0].sequence < body.received:
                self._unacked.popleft()
                self._send_budget.segments -= 1
                self._progress_at = now
                self._retransmit_timeout.reset()
            self._remote_delivered = max(self._remote_delivered, body.delivered)
            if body.via is not None:
                self._restrict(body.via)
        elif isinstance(body, Segment):
            self._activate(now)
            # A half-close and a reset may exceed the window.
            if self._received <= body.sequence <= self._delivered + WINDOW_MAX + 1 and body.sequence not in self._inbox:
                self._inbox[body.sequence] = body.data
                self._receive_budget.segments += 1
            while self._received in self._inbox:
                self._received += 1
            self._schedule_ack()
        self._advance()

    def tick(self, now: float) -> None:
        moved = self._follow_path()
        is_idle = self._timeout_s == SILENCE_TIMEOUT_S and not self._unacked and self._hop is not None
        if now - self._last_contact_at > (IDLE_SILENCE_TIMEOUT_S if is_idle else self._timeout_s):
            self.abort("no permitted path to the region")
            return
        if now > self._active_until and not self._unacked and self.remote_id:
            self._owner.active.discard(self)
        if moved or now - self._progress_at > self._retransmit_timeout.delay_s:
            back_off = self.remote_id and self._unacked and not moved
            if back_off:
                self._retransmit_timeout.grow()
            else:
                self._retransmit_timeout.reset()
            self._retransmit(now)
        if self.remote_id and (moved or now - self._acked_at > KEEPALIVE_S or self._window.size() > self._acked_window):
            self._schedule_ack()
        transport = self._transport
        if self._eof_sent and not self._eof_delivered and transport is not None and not transport.is_closing() and is_down(transport):
            transport.abort()  # the event loop does not watch a half-closed socket

    @property
    def unread_segments(self) -> int:
        return len(self._inbox)

    def narrow(self, relays: frozenset[str]) -> None:
        """Continue through these relays only, in both directions."""
        self._is_narrowed = True
        self._restrict(relays)
        if self.remote_id:
            self._schedule_ack()

    def wind_down(self, now: float, reason: str) -> None:
        """Called at each tick while its tunnel takes no connections. Ends the connection if that loses nothing."""

    def announce_stop(self) -> None:
        """Called at each tick while either gateway stops. Asks the client to use another connection, if its protocol can say so."""

    def abort(self, reason: str) -> None:
        """Reset both ends. An empty reason is not reported as a failure."""
        if not self._ended:
            self._send(Reset(reason, is_undelivered=self._delivered == 0))
            self._end(reason)

    # -- internals

    def _activate(self, now: float) -> None:
        self._active_until = max(self._active_until, now + ACTIVE_S)
        if self not in self._owner.active and not self._ended:
            self._owner.active.add(self)
            self._follow_path()

    def _follow_path(self) -> bool:
        """Adopt the route's current next hop, and return whether that is another."""
        previous, self._hop = self._hop, self._router.next_hop(self.route)
        if self._hop != previous and previous in self._router.links:
            self._router.links[previous].class_queue(self.route.traffic_class).discard(self.id)
        return self._hop != previous

    def _restrict(self, relays: frozenset[str]) -> None:
        if not self.route.via <= relays:
            self.route = self.route._replace(via=self.route.via & relays)
        if self._follow_path() and self.remote_id:
            self._retransmit(monotonic())

    def _room(self) -> int:
        return min(self._remote_delivered + self._remote_window - self._sent, self._send_budget.send_window() - len(self._unacked))

    def _consume(self, data: bytes) -> None:
        for start in range(0, len(data), SEGMENT_BYTES):
            self._push(data[start : start + SEGMENT_BYTES])
        self._advance()

    def _push(self, data: bytes | None) -> None:
        if self._ended:
            return
        now = monotonic()
        self._activate(now)
        if not self._unacked:
            self._progress_at = now
        self._unacked.append(Segment(self._sent, data))
        self._send_budget.segments += 1
        self._sent += 1
        if self.remote_id:  # until `Accept`, the export's region restrictions are unknown
            self._send(self._unacked[-1])

    def _advance(self) -> None:
        """Deliver received data, then finish or apply the window to the socket."""
        if (transport := self._transport) is None or self._ended:
            return
        while not self._ended and self._writing and self._delivered < self._received:
            self._deliver(transport, self._inbox.pop(self._delivered))
        if self._closed() and self._remote_delivered == self._sent:
            self._end("")
        elif not self._eof_sent and not transport.is_closing() and self._reading != (self._room() > 0):
            self._reading = not self._reading
            (transport.resume_reading if self._reading else transport.pause_reading)()

    def _deliver(self, transport: asyncio.Transport, data: bytes | None) -> None:
        self._receive_budget.segments -= 1
        self._delivered += 1
        if data is None:
            self.abort("")
            return
        self._schedule_ack()
        if transport.is_closing() or self._eof_delivered:
            return
        if data:
            self._window.on_read()
            self._write(transport, data)
            return
        try:
            transport.write_eof()
            self._eof_delivered = True
        except OSError:
            transport.abort()

    def _write(self, transport: asyncio.Transport, data: bytes) -> None:
        transport.write(data)

    def _send(self, body: Body) -> None:
        router, route = self._router, self.route
        if self._hop is None or not router.transport.connected(self._hop):
            return
        if isinstance(body, Segment):
            self._transmitted = max(self._transmitted, body.sequence + 1)
        packet = Packet(router.region, route.region, self.id, self.remote_id, route.traffic_class, body, self._window.size())
        router.send(self._hop, packet)

    def _retransmit(self, now: float) -> None:
        self._progress_at = now
        if self.remote_id:
            for segment in self._unacked:
                self._send(segment)
        elif self._transport is not None:
            self._open()

    def _open(self) -> None:
        self._send(Open(self.export, self.route.via, redirected=self.is_replica))

    def _schedule_ack(self) -> None:
        if not self._ack_scheduled:
            self._ack_scheduled = True
            asyncio.get_running_loop().call_later(ACK_DELAY_S, self._ack)

    def _ack(self) -> None:
        self._ack_scheduled, self._acked_at, self._acked_window = False, monotonic(), self._window.size()
        self._send(Ack(self._received, self._delivered, self.route.via if self._is_narrowed else None))

    def _closed(self) -> bool:
        return self._eof_sent and self._eof_delivered

    def _end(self, reason: str, *, is_undelivered: bool = False) -> None:
        if self._ended:
            return
        self._ended = True
        self._send_budget.segments -= len(self._unacked)
        self._receive_budget.segments -= len(self._inbox)
        self._unacked.clear()
        self._inbox.clear()
        for link in self._router.links.values():
            link.class_queue(self.route.traffic_class).discard(self.id)
        self._release_socket(is_undelivered=is_undelivered)
        self._owner.forget(self, reason)

    def _release_socket(self, *, is_undelivered: bool) -> None:
        """`is_undelivered`: the other end guarantees that its socket got nothing."""
        if self._transport is not None and self._closed():
            self._transport.close()
        else:
            asyncio.get_running_loop().call_later(ACK_DELAY_S, self._reset_socket)  # after the event loop has flushed the last write

    def _reset_socket(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            with suppress(OSError):
                reset(self._transport)
