"""Drives a sans-IO membership core: feeds inputs, executes effects in order and wakes it with one timer.

    driver = Driver(core, SocketTransport(("10.0.0.1", 7946)), Envelope("blue", ring), notify, log)
    await driver.start()
    driver.feed(Join((("10.0.0.2", 7946),)))

The application callback (`notify`) may feed new input, which is queued until the current effects are done.
"""

import asyncio
import time
import traceback
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, Protocol

from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.errors import WireError
from agent.cluster.swim.io import Broadcast, Effect, Input, Join, OpenStream, PacketIn, SendPacket, StreamReply, Wake
from agent.cluster.swim.messages import Foreign
from agent.cluster.swim.serf import Relay
from agent.cluster.swim.wire import decode_packet, pack
from agent.cluster.transport import Connection, Transport
from agent.cluster.transport.link_stats import LinkStats
from agent.cluster.transport.streams import StreamBounds, Streams
from agent.core.host_port import Place
from agent.runtime.log import Logger

TIMER_SLACK_S: Final = 0.001
"""uvloop rounds timers to milliseconds. Without slack, a timer could fire early, find nothing due and fire again immediately."""
POSTPONE_MIN_S: Final = 0.05
"""A timer that is this much too early is moved, as after a probe's ack. That is cheaper than waking an idle agent for nothing."""


class Core(Protocol):
    """A sans-IO state machine."""

    def step(self, now: float, event: Input) -> tuple[Effect, ...]:
        """Process an input and return the effects to execute."""

    def next_wake(self) -> float:
        """Return when the next `Wake` is due on the clock of `now`, or infinity."""


class Driver:
    """Runs one member on one transport. `notify` receives the non-network effects: events, deliveries and merges."""

    def __init__(
        self,
        core: Core,
        transport: Transport,
        envelope: Envelope,
        notify: Callable[[Effect], None],
        log: Logger,
        bounds: StreamBounds | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._core = core
        self._transport = transport
        self._envelope = envelope
        self._notify = notify
        self._log = log
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._inputs: deque[Input] = deque()
        self._executing = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self._running = False
        self.links = LinkStats(log, clock)
        self._relay = Relay()
        self.streams = Streams(transport, envelope, self._receive, self.links, bounds or StreamBounds())

    @property
    def place(self) -> Place:
        """This member's listen address."""
        return self._transport.place

    async def start(self) -> None:
        """Listen and start the core. Raises OSError if the address is in use."""
        await self._transport.start(self)
        self._running = True
        self._set_timer()

    async def stop(self) -> None:
        """Stop immediately. For a graceful leave, feed that input first."""
        self._running = False
        if self._timer is not None:
            self._timer.cancel()
        await self._transport.close()
        await self.streams.close()

    # -- inputs

    def feed(self, event: Input) -> None:
        """Feed a local input to the core. Its exceptions propagate, such as ValueError for an invalid input."""
        if self._executing:
            self._inputs.append(event)
            return
        self._execute_all(self._core.step(self._clock(), event))
        self._feed_waiting()
        self._set_timer()

    def join(self, place: Place) -> None:
        """Start joining through the member at this address. A `JoinEnded` always follows."""
        self._receive(Join((place,)))

    def _receive(self, event: Input) -> None:
        """Feed an external input, containing any exception from the core."""
        if not self._running:
            return
        self._inputs.append(event)
        if not self._executing:
            self._feed_waiting()
            self._set_timer()

    def _feed_waiting(self) -> None:
        while self._inputs:
            event = self._inputs.popleft()
            try:
                effects = self._core.step(self._clock(), event)
            except Exception:
                self._fault(f"step({type(event).__name__})")
                continue
            self._execute_all(effects)

    def _fault(self, where: str) -> None:
        self.links.faults += 1
        self._log.error("membership_fault", where=where, text=traceback.format_exc(limit=-4))

    def on_packet(self, source: Place, data: bytes) -> None:
        """Handle an incoming datagram."""
        self.links.packets_in += 1
        self.links.bytes_in += len(data)
        try:
            messages = decode_packet(self._envelope.open_packet(data))
        except WireError as error:
            self.links.drop(error.reason, source, error.text)
            return
        for message in messages:
            if isinstance(message, Foreign):
                self.links.foreign += 1
                if self._relay.claim(message.payload):
                    self.feed(Broadcast(message.payload, foreign=True))
            else:
                self._receive(PacketIn(source, message))

    def on_connection(self, connection: Connection) -> None:
        """Handle an incoming stream."""
        self.streams.on_connection(connection)

    # -- effects

    def _execute_all(self, effects: tuple[Effect, ...]) -> None:
        self._executing = True
        try:
            for effect in effects:
                try:
                    self._execute(effect)
                except Exception:
                    self._fault(type(effect).__name__)
        finally:
            self._executing = False

    def _execute(self, effect: Effect) -> None:
        if isinstance(effect, SendPacket):
            data = self._envelope.close_packet(pack(effect.messages))
            self.links.packets_out += 1
            self.links.bytes_out += len(data)
            self._transport.send(effect.to, data)
        elif isinstance(effect, OpenStream):
            self.streams.open(effect)
        elif isinstance(effect, StreamReply):
            self.streams.reply(effect)
        else:
            self._notify(effect)

    # -- time

    def _set_timer(self) -> None:
        """Arm the single timer. If it is already set for a slightly earlier time, it is left to rearm when it fires."""
        if not self._running:
            return
        due = self._core.next_wake()
        if due < self._timer_at or self._timer_at + POSTPONE_MIN_S < due < inf:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = due
            self._timer = self._loop.call_later(max(due - self._clock(), 0.0) + TIMER_SLACK_S, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._timer_at = inf
        if self._clock() >= self._core.next_wake():
            self._receive(Wake())
        else:
            self._set_timer()
