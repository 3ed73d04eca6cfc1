"""Protocols that act on any connection from inside a batch, as a proxy does, must still get asyncio's guarantees."""

import asyncio
import gc
import random
import socket
import weakref

import uvloop

from agent.proxy import batched_socket

PAIRS = 40
"""More sockets than the poller reads between two flushes."""
ACTIONS = 6000
SIZES = (1, 50, 50, 50, 2000, 17_000)
PATTERN = bytes(range(251)) * 1100


class Network:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.ends = []
        self.actions_left = ACTIONS
        self.has_attached = False

    def act(self):
        if self.actions_left == 0:
            return
        self.actions_left -= 1
        end = self.rng.choice(self.ends)
        if end.transport is None or end.transport.is_closing():
            return
        self.has_attached |= end.transport._socket is not None
        actions = {end.write: 900, end.write_later: 40, end.pause: 20, end.resume: 100, end.release: 5, end.abort: 2, end.close: 2}
        self.rng.choices(list(actions), list(actions.values()))[0]()


class End(asyncio.Protocol):
    """Sends a known sequence of bytes."""

    def __init__(self, network):
        self.network = network
        self.transport = None
        self.sent = self.received = 0
        self.is_paused = self.is_closed = False
        self.lost = asyncio.get_running_loop().create_future()

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        assert not self.is_paused
        assert not self.is_closed
        assert PATTERN.startswith(data, self.received % 251)
        self.received += len(data)
        for _ in range(3):
            self.network.act()

    def connection_lost(self, error):
        self.transport = None
        self.is_closed = True
        self.lost.set_result(None)  # raises the second time
        self.network.act()

    def write(self):
        if self.transport is not None and not self.transport.is_closing():
            start = self.sent % 251
            size = self.network.rng.choice(SIZES)
            self.sent += size
            self.transport.write(PATTERN[start : start + size])

    def write_later(self):
        batched_socket.after_reads(asyncio.get_running_loop())(self.write)

    def pause(self):
        self.is_paused = True
        self.transport.pause_reading()

    def resume(self):
        self.is_paused = False
        self.transport.resume_reading()

    def release(self):
        batched_socket.loop_transport(self.transport)

    def abort(self):
        self.is_closed = True
        self.transport.abort()

    def close(self):
        self.is_closed = True
        self.transport.close()


async def play(seed):
    loop = asyncio.get_running_loop()
    reported = []
    loop.set_exception_handler(lambda _, context: reported.append(context))
    batched_socket.start_batching(loop)
    network = Network(seed)
    for _ in range(PAIRS):
        for sock in socket.socketpair():
            end = End(network)
            await loop.connect_accepted_socket(lambda end=end: batched_socket.batched(end), sock)
            network.ends.append(end)
    while network.actions_left > 0:
        network.act()
        await asyncio.sleep(0)
    for end in network.ends:
        if end.transport is not None:
            end.abort()
    await asyncio.wait([end.lost for end in network.ends], timeout=120)
    assert all(end.lost.done() for end in network.ends)
    assert reported == []
    assert network.has_attached
    return weakref.ref(network)


def check(seed):
    network = uvloop.run(play(seed))
    gc.collect()
    assert network() is None, "the poller keeps a closed connection alive"
