"""The connection pool grows with long-lived requests, and avoids connections that the endpoint may be closing."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.proxy.routing.config import ServiceLimits
from agent.proxy.upstream import pool as pools
from agent.proxy.upstream.connection import AttemptHandler, UpstreamConnection
from agent.proxy.upstream.pool import Pool, PoolLimits
from agent.runtime.timer_wheel import TimerWheel
from tests.across.fuzz.rig import DirectPool, RecordingTransport, StoppedLoop
from tests.harness.wait import until

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
ERROR = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"
STREAM = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"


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
        assert not pool.may_be_closing(first)
        may_drop.set()
        await until(lambda: not pool.open, "the endpoint to close it")
        assert 5.0 <= pool.kept_s < 60.0
        may_drop.clear()
        second = await idle()
        assert not pool.may_be_closing(second)
        second.idle_since -= pool.kept_s
        assert pool.may_be_closing(second)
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


@pytest.mark.parametrize(
    ("responses", "is_doubted"),
    [([STREAM], True), ([OK], False), ([OK, OK], False), ([STREAM, STREAM], False)],
    ids=["stream", "ordinary", "reused", "reused after a stream"],
)
@pytest.mark.usefixtures("frozen_clock")
def test_only_streams_are_doubted_at_first(responses: list[bytes], is_doubted: bool) -> None:
    pool = recording_pool()
    assert pool.may_be_closing(after_responses(pool, responses)) == is_doubted


@pytest.mark.parametrize(
    ("responses", "is_doubted"),
    [([OK], True), ([OK, OK], False), ([OK, ERROR], True), ([STREAM, STREAM], True)],
    ids=["after each response", "stopping", "after errors", "after streams"],
)
@pytest.mark.usefixtures("frozen_clock")
def test_a_close_right_after_a_response_is_learned(responses: list[bytes], is_doubted: bool) -> None:
    pool = recording_pool()
    after_responses(pool, responses).connection_lost(None)
    connection = after_responses(pool, responses[-1:])
    pool.kept_s = 0.0
    assert pool.may_be_closing(connection) == is_doubted


@pytest.fixture
def frozen_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.proxy.upstream.pool.perf_counter", lambda: 1000.0)


def recording_pool() -> Pool:
    loop = StoppedLoop()
    return DirectPool(loop, TimerWheel(loop))


def after_responses(pool: Pool, responses: list[bytes]) -> UpstreamConnection:
    connection = UpstreamConnection(pool, 32_768, 128)
    connection.connection_made(RecordingTransport())
    for data in responses:
        pool.idle.clear()
        connection.begin(Mock(), b"POST")
        connection.data_received(data)
    return connection
