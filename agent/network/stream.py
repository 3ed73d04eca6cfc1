"""One end of a tunnelled connection. End-to-end acknowledgements let it change paths without losing or repeating bytes."""

import asyncio
import secrets
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Final

from agent.network.messages import SEGMENT_BYTES, Accept, Ack, Body, Open, Packet, Reset, Segment
from agent.network.router import Route, Router
from agent.runtime.sockets import enable_keepalive, reset

WINDOW_SEGMENTS: Final = 256
RETRANSMIT_S: Final = 1.0
RETRANSMIT_MAX_S: Final = 8.0
KEEPALIVE_S: Final = 2.0
OPEN_TIMEOUT_S: Final = 5.0
SILENCE_TIMEOUT_S: Final = 30.0


class Stream:
    """The client's end names an `export`. The server's end starts with the client's `remote_id`."""

    def __init__(self, router: Router, route: Route, *, export: str = "", remote_id: int = 0) -> None:
        self.id = secrets.randbits(62) + 1
        self.remote_id = remote_id
        self.route = route
        self.failure: str | None = None
        """Why the stream was reset; empty if one of the applications did it."""
        self._router = router
        self._export = export
        self._hop = router.next_hop(route)
        self._unacked: deque[Segment] = deque()
        self._inbox: dict[int, bytes | None] = {}
        self._sent = self._remote_delivered = self._received = self._delivered = 0
        self._heard_at = self._progress_at = self._acked_at = monotonic()
        self._retransmit_s = RETRANSMIT_S
        self._ack_scheduled = self._eof_sent = self._eof_received = False
        self._changed = asyncio.Event()

    async def run(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Relay until both directions have ended, then close the socket."""
        if not writer.is_closing():
            enable_keepalive(writer.get_extra_info("socket"))
        self._retransmit(monotonic())
        pumps = [asyncio.create_task(self._read(reader)), asyncio.create_task(self._write(writer))]
        try:
            await self._until(lambda: self.failure is not None or (self._closed() and self._remote_delivered == self._sent))
        finally:
            for pump in pumps:
                pump.cancel()
            if not self._closed():
                self.send(Reset())
                if not writer.is_closing():
                    with suppress(OSError):
                        reset(writer.transport)
            writer.close()

    def send(self, body: Body) -> None:
        if self._hop is not None:
            route = self.route
            self._router.send(self._hop, Packet(self._router.region, route.region, self.id, self.remote_id, route.traffic_class, body))

    def receive(self, packet: Packet) -> None:
        body = packet.body
        now = self._heard_at = monotonic()
        if isinstance(body, Reset):
            self._fail(body.reason)
        elif not self.remote_id:
            if isinstance(body, Accept):
                self.remote_id = packet.source_id
                self.route = self.route._replace(via=self.route.via & body.via)
                self._hop = self._router.next_hop(self.route)
        elif isinstance(body, Ack):
            while self._unacked and self._unacked[0].sequence < body.received:
                self._unacked.popleft()
                self._progress_at, self._retransmit_s = now, RETRANSMIT_S
            self._remote_delivered = max(self._remote_delivered, body.delivered)
        elif isinstance(body, Segment):
            # A final reset may exceed the window.
            if self._received <= body.sequence <= self._delivered + WINDOW_SEGMENTS + 1:
                self._inbox[body.sequence] = body.data
            while self._received in self._inbox:
                self._received += 1
            self._schedule_ack()
        self._changed.set()

    def tick(self, now: float) -> None:
        if now - self._heard_at > (SILENCE_TIMEOUT_S if self.remote_id else OPEN_TIMEOUT_S):
            self._fail("no permitted path to the region")
            return
        previous, self._hop = self._hop, self._router.next_hop(self.route)
        moved = self._hop != previous
        if moved and previous is not None:
            self._router.links[previous].class_queue(self.route.traffic_class).discard(self.id)
        if moved or now - self._progress_at > self._retransmit_s:
            self._retransmit_s = min(2 * self._retransmit_s, RETRANSMIT_MAX_S) if self._unacked and not moved else RETRANSMIT_S
            self._retransmit(now)
        if self.remote_id and (moved or now - self._acked_at > KEEPALIVE_S):
            self._schedule_ack()

    def _retransmit(self, now: float) -> None:
        self._progress_at = now
        if not self.remote_id:
            self.send(Open(self._export, self.route.via))
        for segment in self._unacked:
            self.send(segment)

    async def _read(self, reader: asyncio.StreamReader) -> None:
        while not self._eof_sent:
            await self._until(lambda: self.remote_id != 0 and self._sent - self._remote_delivered < WINDOW_SEGMENTS)
            try:
                data = await reader.read(SEGMENT_BYTES)
            except OSError:
                self._push(None)
                return
            self._push(data)
            self._eof_sent = not data

    async def _write(self, writer: asyncio.StreamWriter) -> None:
        broken = reported = False
        while True:
            await self._until(lambda: self._delivered < self._received)
            data = self._inbox.pop(self._delivered)
            if data is None:
                self._fail("")
                return
            broken = broken or not await _deliver(writer, data)
            if broken and self._eof_sent and not reported:  # until then, `_read` reports the error after the remaining data
                reported = True
                self._push(None)
            self._delivered += 1
            self._eof_received = not data
            self._schedule_ack()
            self._changed.set()

    def _push(self, data: bytes | None) -> None:
        if not self._unacked:
            self._progress_at = monotonic()
        self._unacked.append(Segment(self._sent, data))
        self._sent += 1
        self.send(self._unacked[-1])

    def _schedule_ack(self) -> None:
        if not self._ack_scheduled:
            self._ack_scheduled = True
            asyncio.get_running_loop().call_later(0.005, self._ack)

    def _ack(self) -> None:
        self._ack_scheduled, self._acked_at = False, monotonic()
        self.send(Ack(self._received, self._delivered))

    def _closed(self) -> bool:
        return self._eof_sent and self._eof_received

    def _fail(self, reason: str) -> None:
        self.failure = self.failure or reason
        self._changed.set()

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            await self._changed.wait()


async def _deliver(writer: asyncio.StreamWriter, data: bytes) -> bool:
    if writer.is_closing():
        return False
    try:
        if data:
            writer.write(data)
            await writer.drain()
        else:
            writer.write_eof()
    except OSError:
        return False
    return True
