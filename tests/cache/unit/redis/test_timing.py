"""When a tier stops calling a silent Redis, and when it stops trusting its invalidations, on a simulated clock."""

import asyncio

import pytest
from hiredis import Reader

from agent.cache.objects.core.guards import Guards
from agent.cache.redis.config import TierConfig
from agent.cache.redis.connect import connect
from agent.cache.redis.tracking import Tracker
from tests.harness.redis.tier_load import Load
from tests.harness.redis.tiers import started
from tests.proxy.sim.routing.simulated import MemoryTransport, Simulation

HOST = "127.0.0.1"
PORT = 1
MARGIN_S = 0.01
"""Covers the pauses between the load's calls."""
REPLIES = {b"HELLO": b"%0\r\n", b"PING": b"+PONG\r\n", b"CLIENT": b"+OK\r\n"}
NULL = b"_\r\n"


class EmptyRedis:
    """Has no keys. While `is_silent`, it accepts connections and answers nothing."""

    is_silent = False

    async def listen(self):
        await asyncio.get_running_loop().create_server(lambda: RedisConnection(self), HOST, PORT)


class RedisConnection(asyncio.Protocol):
    def __init__(self, server):
        self._server = server
        self._reader = Reader()

    def connection_made(self, transport):
        self._transport = transport

    def data_received(self, data):
        self._reader.feed(data)
        while not self._server.is_silent and (command := self._reader.gets()):
            self._transport.write(REPLIES.get(command[0], NULL))


@pytest.fixture
def runner(monkeypatch):
    loop = Simulation(seed=1)
    create_connection = loop.create_connection
    monkeypatch.setattr(loop, "create_connection", lambda factory, host, port, **_: create_connection(factory, host, port))
    monkeypatch.setattr(MemoryTransport, "get_write_buffer_size", lambda _: 0)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        yield runner
    assert not loop.errors


@pytest.fixture
def server(runner):
    server = EmptyRedis()
    runner.run(server.listen())
    return server


@pytest.mark.parametrize(
    ("timeout_s", "opens_after_s"),
    [
        pytest.param(0.1, 0.3, id="three short timeouts"),
        pytest.param(0.32, 0.96, id="three timeouts, as two span less than 0.65 s"),
        pytest.param(0.33, 0.66, id="two timeouts that span more than 0.65 s"),
        pytest.param(0.5, 1.0, id="two long timeouts"),
    ],
)
def test_silence_opens_the_breaker_within_a_second(runner, server, timeout_s, opens_after_s):
    async def seconds_until_open():
        tier = await started(TierConfig(nodes=(f"{HOST}:{PORT}",), timeout=timeout_s))
        async with Load(tier, reads_only=True) as load:
            server.is_silent = True
            elapsed_s = await load.until(lambda: not tier.available, "the breaker to open")
        await tier.close()
        return elapsed_s

    assert runner.run(seconds_until_open()) == pytest.approx(opens_after_s, abs=MARGIN_S)


def test_open_breaker_refuses_calls_at_once(runner, server):
    async def slowest_refusal_s():
        tier = await started(TierConfig(nodes=(f"{HOST}:{PORT}",), timeout=0.1))
        async with Load(tier, reads_only=True) as load:
            server.is_silent = True
            await load.until_refused("get", "open")
        await tier.close()
        return load.slowest_open_s

    assert runner.run(slowest_refusal_s()) == 0.0


def test_silent_connection_is_trusted_until_the_horizon_after_its_last_heartbeat(runner, server):
    horizon_s = 0.6
    beat_s = 0.1

    async def scenario():
        tracker = Tracker(Guards(horizon_s), beat_s, lambda keys: None)
        await connect(TierConfig(nodes=(f"{HOST}:{PORT}",), timeout=5.0), HOST, PORT, tracker=tracker)
        await asyncio.sleep(10 * beat_s + MARGIN_S)
        server.is_silent = True

        await asyncio.sleep(horizon_s - 2 * MARGIN_S)
        assert tracker.connection_counts() == (1, 1)

        await asyncio.sleep(2 * MARGIN_S)
        assert tracker.connection_counts() == (0, 1)

    runner.run(scenario())
