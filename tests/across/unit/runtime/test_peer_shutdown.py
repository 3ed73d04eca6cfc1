"""A peer transport stops at any point of a connection attempt."""

import asyncio
from random import Random
from unittest.mock import Mock

import uvloop

from agent.runtime.peers.transport import PeerTransport


def transport(name):
    return PeerTransport("test", name, lambda peer, frames: None, lambda peer: None, Mock(), Random(0))


def test_stop_ends_a_connection_that_is_being_made():
    async def scenario():
        server = transport("server")
        await server.start(("127.0.0.1", 0))
        for iterations in range(12):
            client = transport("client")
            client.want({"server": server.place})
            for _ in range(iterations):
                await asyncio.sleep(0)
            async with asyncio.timeout(8):
                await client.stop()
            assert not client.connected("server")
        await server.stop()

    uvloop.run(scenario())
