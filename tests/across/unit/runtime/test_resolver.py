"""Shared and cached DNS lookups."""

import asyncio
import socket
import threading
from itertools import repeat
from unittest.mock import AsyncMock, Mock

import pytest

from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.upstream.health import ResolvedEndpoints
from agent.runtime.resolver import CachedName, Resolver
from tests.harness.wait import wait_until


def test_callers_share_one_lookup_and_rotate():
    async def run():
        lookup = AsyncMock(return_value=["10.0.0.1", "10.0.0.2", "::1"])
        name = CachedName("api.test", 80, lookup)
        results = await asyncio.gather(*(name.addresses(600) for _ in range(100)))
        assert [result[0] for result in results] == ["10.0.0.1", "10.0.0.2"] * 50
        assert await name.addresses(600) == lookup.return_value
        assert lookup.await_count == 1
        name.expire()
        await name.addresses(600)
        assert lookup.await_count == 2

    asyncio.run(run())


def test_last_answer_serves_while_one_query_hangs():
    released = threading.Event()

    def answers():
        yield ["10.0.0.1"]
        released.wait(60)
        yield from repeat(["10.0.0.2"])

    query = Mock(side_effect=answers())
    resolver = Resolver(query)
    assert resolver.lookup_blocking("db.test", 0) == ["10.0.0.1"]
    assert resolver.lookup_blocking("db.test", 0) == asyncio.run(resolver.lookup("db.test", 0)) == ["10.0.0.1"]
    assert query.call_count <= 2
    released.set()
    wait_until(lambda: resolver.lookup_blocking("db.test", 0) == ["10.0.0.2"], "the new address")


def test_addresses_survive_an_outage_but_not_removal(monkeypatch):
    monkeypatch.setattr("agent.runtime.resolver.STALE_AFTER_S", 60)

    async def run():
        answers = [["10.0.0.1"], socket.gaierror(socket.EAI_AGAIN, "outage"), socket.gaierror(socket.EAI_NONAME, "gone"), ["10.0.0.2"]]
        name = CachedName("api.test", 80, Resolver(Mock(side_effect=answers)).lookup)
        assert await name.addresses(0) == await name.addresses(0) == ["10.0.0.1"]
        with pytest.raises(OSError, match="gone"):
            await name.addresses(0)
        assert await name.addresses(0) == ["10.0.0.2"]

    asyncio.run(run())


def test_invalid_name_does_not_stop_the_others():
    names = ResolvedEndpoints([EndpointSpec("a..b", 80), EndpointSpec("localhost", 80)])
    assert "127.0.0.1:80" in [spec.address for spec in asyncio.run(names.resolve())]
    assert list(names.failing) == ["a..b"]
