"""Drives a sans-IO membership core: feeds inputs, executes effects in order and wakes it with one timer.

    driver = Driver(core, SocketTransport(("10.0.0.1", 7946)), Envelope("blue", ring), notify, log)
    await driver.start()
    driver.feed(Join((("10.0.0.2", 7946),)))

The application callback (`notify`) may feed new input, which is queued until the current effects are done.
"""

import asyncio
import ssl
import time
import traceback
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, Protocol

from msgspec import Struct

from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.errors import WireError
from agent.cluster.swim.io import (
    Broadcast,
    Effect,
    Input,
    Join,
    OpenStream,
    PacketIn,
    SendPacket,
    StreamAnswer,
    StreamFailed,
    StreamReply,
    StreamRequest,
    Wake,
)
from agent.cluster.swim.messages import Foreign, Message
from agent.cluster.swim.serf import Relay
from agent.cluster.swim.stream import StreamReader, encode_slices
from agent.cluster.swim.wire import decode_packet, pack
from agent.cluster.transport import Connection, Stream, Transport
from agent.cluster.transport.link_stats import LinkStats
from agent.core.host_port import Place
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

TIMER_SLACK_S: Final = 0.001
"""uvloop rounds timers to milliseconds. Without slack, a timer could fire early, find nothing due and fire again immediately."""
POSTPONE_MIN_S: Final = 0.05
"""A timer that is this much too early is moved, as after a probe's ack. That is cheaper than waking an idle agent for nothing."""
CLOSED: Final = "closed without an answer"
SLICE_BYTES: Final = 1024


async def encoded(message: Message) -> bytes:
    """Encode a message in slices, yielding to the event loop between them."""
    slices = []
    for piece in encode_slices(message):
        slices.append(piece)
        if len(piece) > SLICE_BYTES:
            await asyncio.sleep(0)
    return b"".join(slices)


async def read_some(reader: StreamReader, data: bytes) -> Message | None:
    """Like `reader.feed`, yielding to the event loop between slices."""
    message = reader.feed(data)
    while reader.has_more:
        await asyncio.sleep(0)
        message = reader.feed(b"")
    return message


class StreamBounds(Struct, frozen=True):
    """Limits on incoming and outgoing streams."""

    incoming_max: int = 128
    """Maximum concurrent incoming streams, as for memberlist's push/pulls."""
    incoming_per_host_max: int = 16
    """Maximum per source address. A peer normally has at most one push/pull and one probe in flight."""
    incoming_bytes_max: int = 32 * 1024 * 1024
    """Maximum bytes of unanswered requests across all streams."""
    incoming_timeout_s: float = 10.0
    """Time from accept to response; memberlist's TCPTimeout."""
    outgoing_max: int = 64


class Streams:
    """One member's incoming and outgoing streams, with limits on count, size and duration. `feed` receives the resulting core inputs."""

    def __init__(
        self, transport: Transport, envelope: Envelope, feed: Callable[[Input], None], links: LinkStats, bounds: StreamBounds
    ) -> None:
        self._transport = transport
        self._envelope = envelope
        self._feed = feed
        self._links = links
        self._bounds = bounds
        self._tasks = TaskSet()
        self._waiting: dict[int, asyncio.Future[Message | None]] = {}
        self._hosts: dict[str, int] = {}
        self._incoming = 0
        self._incoming_bytes = 0
        self._outgoing = 0
        self._last_number = 0

    @property
    def open_now(self) -> tuple[int, int]:
        """The numbers of open incoming and outgoing streams."""
        return self._incoming, self._outgoing

    # -- incoming

    def on_connection(self, connection: Connection) -> None:
        """Serve a connection, or refuse it if a limit is reached."""
        host = connection.source[0]
        if self._incoming >= self._bounds.incoming_max or self._hosts.get(host, 0) >= self._bounds.incoming_per_host_max:
            connection.refuse()
            self._links.drop("too_many_streams", connection.source, "refused unheard")
            return
        self._incoming += 1
        self._hosts[host] = self._hosts.get(host, 0) + 1
        self._links.streams_in += 1
        self._tasks.start(self._serve(connection))

    async def _serve(self, connection: Connection) -> None:
        received: list[int] = [0]
        try:
            async with asyncio.timeout(self._bounds.incoming_timeout_s):
                stream = await connection.open()
                try:
                    await self._answer(stream, connection.source, received)
                finally:
                    stream.close()
        except WireError as error:
            self._links.drop(error.reason, connection.source, error.text)
        except TimeoutError:
            self._links.drop("stream_timeout", connection.source, f"not finished within {self._bounds.incoming_timeout_s} s")
        except ssl.SSLError as error:
            self._links.drop("tls", connection.source, str(error))
        except OSError as error:
            self._links.drop("stream_broken", connection.source, str(error) or type(error).__name__)
        finally:
            self._incoming -= 1
            self._incoming_bytes -= received[0]
            host = connection.source[0]
            self._hosts[host] -= 1
            if not self._hosts[host]:
                del self._hosts[host]

    async def _answer(self, stream: Stream, source: Place, received: list[int]) -> None:
        reader = StreamReader(self._envelope, labelled=True)
        message = None
        while message is None:
            data = await stream.read()
            if not data:
                if received[0]:
                    raise WireError("truncated", "a stream that ended early")
                return
            received[0] += len(data)
            self._incoming_bytes += len(data)
            self._links.bytes_in += len(data)
            if self._incoming_bytes > self._bounds.incoming_bytes_max:
                raise WireError("too_large", "stream buffers exceed their limit")
            message = await read_some(reader, data)
        if isinstance(message, Foreign):
            self._links.foreign += 1
            return
        self._last_number += 1
        number = self._last_number
        response: asyncio.Future[Message | None] = asyncio.get_running_loop().create_future()
        self._waiting[number] = response
        try:
            self._feed(StreamRequest(number, source, message))
            reply = await response
        finally:
            del self._waiting[number]
        if reply is not None:
            await self._write(stream, self._envelope.close_stream(await encoded(reply)))

    def reply(self, effect: StreamReply) -> None:
        """Send a reply, or discard it if its stream has ended."""
        response = self._waiting.get(effect.stream)
        if response is not None and not response.done():
            response.set_result(effect.message)

    async def _write(self, stream: Stream, data: bytes) -> None:
        self._links.bytes_out += len(data)
        await stream.write(data)

    # -- outgoing

    def open(self, effect: OpenStream) -> None:
        """Open a stream. It feeds back `StreamFailed` on error, and otherwise `StreamAnswer` if a response is expected."""
        if self._outgoing >= self._bounds.outgoing_max:
            self._feed(StreamFailed(effect.stream, "too many streams"))
            return
        self._outgoing += 1
        self._links.streams_out += 1
        self._tasks.start(self._ask(effect))

    async def _ask(self, effect: OpenStream) -> None:
        result: Input | None = None
        try:
            async with asyncio.timeout(effect.timeout_s):
                stream = await self._transport.connect(effect.to)
                try:
                    await self._write(stream, self._envelope.prefix + self._envelope.close_stream(await encoded(effect.message)))
                    if effect.answered:
                        result = StreamAnswer(effect.stream, await self._read_response(stream))
                finally:
                    stream.close()
        except WireError as error:
            self._links.drop(error.reason, effect.to, error.text)
            result = StreamFailed(effect.stream, str(error))
        except TimeoutError:
            result = StreamFailed(effect.stream, f"no answer in {effect.timeout_s} s")
        except OSError as error:
            result = StreamFailed(effect.stream, str(error) or type(error).__name__)
        finally:
            self._outgoing -= 1
        if isinstance(result, StreamFailed):
            self._links.stream_failures += 1
        if result is not None:
            self._feed(result)

    async def _read_response(self, stream: Stream) -> Message:
        reader = StreamReader(self._envelope, labelled=False)
        while data := await stream.read():
            self._links.bytes_in += len(data)
            message = await read_some(reader, data)
            if message is not None:
                return message
        raise ConnectionError(CLOSED)

    async def close(self) -> None:
        """Cancel all open streams."""
        await self._tasks.stop()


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
