"""Incoming and outgoing membership streams, with limits on count, size and duration."""

import asyncio
import ssl
from collections.abc import Callable, Coroutine
from typing import Any, Final

from msgspec import Struct

from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.errors import WireError
from agent.cluster.swim.io import Input, OpenStream, StreamAnswer, StreamFailed, StreamReply, StreamRequest
from agent.cluster.swim.messages import Foreign, Message
from agent.cluster.swim.stream import StreamReader, encode_slices
from agent.cluster.transport import Connection, Stream, Transport
from agent.cluster.transport.link_stats import LinkStats
from agent.core.host_port import Place
from agent.runtime.task_set import TaskSet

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
    """One member's streams. `feed` receives the resulting core inputs."""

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
        self._spawn(self._serve(connection))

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
        self._spawn(self._ask(effect))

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

    # -- shutdown

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.start(work)

    async def close(self) -> None:
        """Cancel all open streams."""
        await self._tasks.stop()
