"""The cluster manager's connection against a real Redis server."""

import asyncio

import pytest

from agent.cache.redis.manager.node import ConnectionOptions, Node, NodeError
from tests.harness.redis.servers import RedisServer


def test_errors_stay_verbatim_and_commands_are_not_retried():
    errors = ["ERR bad", "LOADING wait", "CLUSTERDOWN down", "MOVED 1 host:1", "NOAUTH denied"]

    async def check(server):
        node = Node(server.address, ConnectionOptions(timeout_s=60, name="manager"))
        *refused, pong = await node.ask_many([*(("EVAL", "return {err=ARGV[1]}", 0, error) for error in errors), ("PING",)])
        assert ([reply.text for reply in refused], pong) == (errors, b"PONG")
        server.cli("CLIENT", "KILL", "ID", await node.ask("CLIENT", "ID"))
        with pytest.raises(NodeError):
            await node.ask("INCR", "count")
        assert await node.ask_many([("GET", "count"), ("CLIENT", "GETNAME")]) == [None, b"manager"]
        await node.close()

    with RedisServer() as server:
        asyncio.run(check(server))
