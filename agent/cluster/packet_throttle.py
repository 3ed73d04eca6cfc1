"""Limits the share of event loop time spent on incoming packets.

A packet costs about 100 µs to decrypt, parse and process. Excess packets wait in a bounded queue, so a paused process can catch up.
Each peer may use only part of the queue, so one bad peer cannot starve the rest. Streams have their own limits
(`transport/driver.py`).
"""

import asyncio
import time
from collections import deque
from typing import Final

from agent.cluster.transport import Connection, Receiver, Stream, Transport
from agent.core.host_port import Place

WINDOW_S: Final = 0.05
BUSY_S: Final = 0.015
"""Processing budget per window: 30% of event-loop time, in slices of about a millisecond."""
ITERATION_BUDGET_S: Final = 0.001
WAITING_MAX: Final = 2048
WAITING_BYTES_MAX: Final = 4 * 1024 * 1024
HOST_SHARE: Final = 4
"""One address may have a quarter of the queue."""


class PacketThrottle:
    """A transport that paces its receiver. `listen` precedes `start`, so that the port is known before the core is created."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._receiver: Receiver | None = None
        self._queue: deque[tuple[Place, bytes]] = deque()
        self._queued_bytes = 0
        self._hosts: dict[str, int] = {}
        self._window_at = 0.0
        self._spent_s = 0.0
        self._timer: asyncio.Handle | None = None
        self.shed = 0
        """Packets dropped because the queue was full."""

    @property
    def place(self) -> Place:
        return self._transport.place

    @property
    def waiting(self) -> int:
        """Number of queued packets."""
        return len(self._queue)

    @property
    def send_errors(self) -> int:
        return self._transport.send_errors

    async def listen(self) -> None:
        """Bind the socket. Traffic is dropped until `start`."""
        await self._transport.start(self)

    async def start(self, receiver: Receiver) -> None:
        self._receiver = receiver

    def send(self, to: Place, data: bytes) -> None:
        self._transport.send(to, data)

    async def connect(self, to: Place) -> Stream:
        return await self._transport.connect(to)

    async def close(self) -> None:
        self._receiver = None
        self._queue.clear()
        if self._timer is not None:
            self._timer.cancel()
        await self._transport.close()

    def on_connection(self, connection: Connection) -> None:
        if self._receiver is None:
            connection.refuse()
        else:
            self._receiver.on_connection(connection)

    def on_packet(self, source: Place, data: bytes) -> None:
        if self._receiver is None:
            return
        if not self._queue and self._has_budget(time.monotonic()):
            self._process(source, data)
        elif (
            len(self._queue) < WAITING_MAX
            and self._queued_bytes + len(data) <= WAITING_BYTES_MAX
            and self._hosts.get(source[0], 0) < WAITING_MAX // HOST_SHARE
        ):
            self._queue.append((source, data))
            self._queued_bytes += len(data)
            self._hosts[source[0]] = self._hosts.get(source[0], 0) + 1
            self._set_timer()
        else:
            self.shed += 1

    def _has_budget(self, now: float) -> bool:
        if now - self._window_at >= WINDOW_S:
            self._window_at = now
            self._spent_s = 0.0
        return self._spent_s < BUSY_S

    def _process(self, source: Place, data: bytes) -> None:
        assert self._receiver is not None
        before = time.monotonic()
        self._receiver.on_packet(source, data)
        self._spent_s += time.monotonic() - before

    def _set_timer(self) -> None:
        if self._timer is None:
            loop = asyncio.get_running_loop()
            now = time.monotonic()
            wait = 0.0 if self._has_budget(now) else max(self._window_at + WINDOW_S - now, 0.001)
            self._timer = loop.call_later(wait, self._drain) if wait else loop.call_soon(self._drain)

    def _drain(self) -> None:
        """Process queued packets for one time slice."""
        self._timer = None
        began = time.monotonic()
        now = began
        while self._queue and self._receiver is not None and self._has_budget(now) and now - began < ITERATION_BUDGET_S:
            source, data = self._queue.popleft()
            self._queued_bytes -= len(data)
            left = self._hosts[source[0]] - 1
            if left:
                self._hosts[source[0]] = left
            else:
                del self._hosts[source[0]]
            self._process(source, data)
            now = time.monotonic()
        if self._queue:
            self._set_timer()
