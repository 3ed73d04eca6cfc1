"""Echo servers on real sockets must behave the same batched as on the event loop alone, with slow readers, half-closes and resets."""

import asyncio
import random
import socket

import uvloop

from agent.proxy import batched_socket
from agent.proxy.buffer_budget import BufferBudget, set_protocol
from agent.runtime.sockets import reset

SIZES = (1, 1, 100, 100, 100, 3000, 3000, 16_384, 16_385, 40_000, 600_000)
ENDINGS = ("half-close", "server closes", "server half-closes", "client resets", "server resets", "exception")


class Echo:
    """Echoes with backpressure, in writes of every kind, and ends as told after `total` bytes."""

    def __init__(self, seed, total, ending):
        self.rng = random.Random(seed)
        self.left, self.ending = total, ending
        self.events = []
        self.is_paused = self.was_attached = False
        self.lost = asyncio.Event()
        self.budget = BufferBudget(lambda: None)

    def connection_made(self, transport):
        self.transport = transport
        transport.set_write_buffer_limits(0)

    def data_received(self, data):
        assert not self.is_paused
        assert not self.events
        self.was_attached |= getattr(self.transport, "_socket", None) is not None
        if self.left == 0:
            self.end()
            return
        self.left -= len(data)
        self.echo(data)
        draw = self.rng.random()
        if draw < 0.03:
            self.budget.limit_reads(self.transport)
        elif draw < 0.06:
            set_protocol(self.transport, self)
        if self.left == 0 and self.ending == "server closes":
            self.transport.close()
        elif self.left == 0 and self.ending == "server half-closes":
            self.transport.write_eof()

    def echo(self, data):
        rng = self.rng
        cut = rng.randrange(len(data) + 1)
        draw = rng.random()
        if draw < 0.1:
            self.transport.writelines([data[:cut], data[cut:]])
        elif draw < 0.5:
            self.transport.write(data[:cut])
            self.transport.write(rng.choice([bytes, bytes, memoryview])(data[cut:]))
        else:
            self.transport.write(data)

    def end(self):
        if self.ending == "exception":
            raise ZeroDivisionError
        reset(self.transport)

    def pause_writing(self):
        assert not self.is_paused
        self.is_paused = True
        self.transport.pause_reading()

    def resume_writing(self):
        assert self.is_paused
        self.is_paused = False
        self.transport.resume_reading()

    def eof_received(self):
        self.events.append("eof")

    def connection_lost(self, error):
        self.events.append(type(error).__name__)
        self.transport = None
        self.lost.set()


async def read_slowly(rng, reader, writer, size):
    data = bytearray()
    while len(data) < size:
        if rng.random() < 0.1:
            writer.transport.pause_reading()
            await asyncio.sleep(0.001)
            writer.transport.resume_reading()
        data += await reader.readexactly(min(size - len(data), 50_000))
    return data


def connected_pair(rng):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        near = socket.create_connection(listener.getsockname())
        far = listener.accept()[0]
    if rng.random() < 0.6:
        far.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    return near, far


async def converse(seed, wrap):
    rng = random.Random(seed)
    messages = [rng.randbytes(rng.choice(SIZES)) for _ in range(rng.randrange(1, 40))]
    ending = rng.choice(ENDINGS)
    echo = Echo(seed, sum(map(len, messages)), ending)
    near, far = connected_pair(rng)
    await asyncio.get_running_loop().connect_accepted_socket(lambda: wrap(echo), far)
    reader, writer = await asyncio.open_connection(sock=near)
    for index, message in enumerate(messages, 1):
        writer.write(message)
        if index == len(messages) and ending == "half-close":
            writer.write_eof()
        assert await read_slowly(rng, reader, writer, len(message)) == message
    if ending == "client resets":
        reset(writer.transport)
    elif ending in ("server resets", "exception"):
        writer.write(b"!")
    try:
        seen = await reader.read()
    except OSError as error:
        seen = type(error).__name__
    writer.close()
    await echo.lost.wait()
    return (ending, seen, echo.events), echo.was_attached


async def play(seed, wrap):
    loop = asyncio.get_running_loop()
    reported = []
    loop.set_exception_handler(lambda _, context: reported.append(type(context.get("exception")).__name__))
    batched_socket.start_batching(loop)
    async with asyncio.timeout(120):
        results = await asyncio.gather(*(converse(seed * 100 + number, wrap) for number in range(8)))
    outcomes, attached = zip(*results, strict=True)
    assert any(attached) == (wrap is batched_socket.batched)
    return outcomes, reported


def check(seed):
    assert uvloop.run(play(seed, batched_socket.batched)) == uvloop.run(play(seed, lambda protocol: protocol))
