"""The connection pool grows with long-lived requests, and avoids connections that the endpoint may be closing."""

import asyncio

import pytest

from agent.core.routing.config import ServiceLimits
from agent.proxy.upstream import pool as pools
from agent.proxy.upstream.connection import AttemptHandler, UpstreamConnection
from agent.proxy.upstream.pool import Pool, PoolLimits
from agent.runtime.timer_wheel import TimerWheel
from tests.harness.wait import until


class ConnectionHolder(AttemptHandler):
    """Takes a connection and never gives it back, as a WebSocket does."""

    def __init__(self) -> None:
        self.connection: UpstreamConnection | None = None
        self.there = asyncio.Event()

    def on_connected(self, connection: UpstreamConnection) -> None:
        self.connection = connection
        self.there.set()


def test_every_admitted_request_can_get_a_connection() -> None:
    limits = ServiceLimits()
    assert limits.connections_max >= limits.requests_max


def test_request_waiting_to_dial_goes_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pools, "DIALS_MAX", 2)

    async def run() -> None:
        loop = asyncio.get_running_loop()
        server = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0)
        pool = Pool(loop, TimerWheel(loop), *server.sockets[0].getsockname(), PoolLimits(20, 20, 30.0, 20))
        keepers = [ConnectionHolder() for _ in range(20)]
        for keeper in keepers:
            pool.acquire(keeper)
        async with asyncio.timeout(20):
            for keeper in keepers:
                await keeper.there.wait()
        for keeper in keepers:
            assert keeper.connection is not None
            keeper.connection.close()
        server.close()

    asyncio.run(run())


def test_upstream_idle_timeout_is_learned() -> None:
    async def run() -> None:
        async def drop(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await may_drop.wait()
            writer.close()

        loop = asyncio.get_running_loop()
        may_drop = asyncio.Event()
        server = await asyncio.start_server(drop, "127.0.0.1", 0)
        pool = Pool(loop, TimerWheel(loop), *server.sockets[0].getsockname(), PoolLimits(20, 20, 30.0, 20))

        async def idle() -> UpstreamConnection:
            keeper = ConnectionHolder()
            pool.acquire(keeper)
            await keeper.there.wait()
            assert keeper.connection is not None
            pool.on_free(keeper.connection)
            return keeper.connection

        first = await idle()
        first.idle_since -= 5.0
        assert not pool.is_near_idle_timeout()
        may_drop.set()
        await until(lambda: not pool.open, "the endpoint to close it")
        assert 5.0 <= pool.kept_s < 60.0
        may_drop.clear()
        second = await idle()
        assert not pool.is_near_idle_timeout()
        second.idle_since -= pool.kept_s
        assert pool.is_near_idle_timeout()
        second.on_deadline(0.0)  # this one lasted until our own idle timeout
        await until(lambda: not pool.open, "it to be closed")
        assert pool.kept_s == 0.0
        server.close()

    asyncio.run(run())


@pytest.mark.parametrize(("others_succeed", "dials"), [(True, 3), (False, 1)])
def test_timed_out_dial_is_repeated_only_if_the_endpoint_accepts_others(monkeypatch, others_succeed, dials) -> None:
    attempts = []

    async def time_out(pool, user):
        attempts.append(user)
        if others_succeed and len(attempts) < 3:
            pool.connected_at = pools.perf_counter()
        raise TimeoutError

    async def run() -> None:
        loop = asyncio.get_running_loop()
        with pytest.raises(TimeoutError):
            await Pool(loop, TimerWheel(loop), "127.0.0.1", 1, PoolLimits(1, 1, 30.0, 1))._open_patiently(ConnectionHolder())

    monkeypatch.setattr(Pool, "_open_any", time_out)
    asyncio.run(run())
    assert len(attempts) == dials
