"""Timing rules of the data path, on a simulated clock and in-memory connections."""

import asyncio

import msgspec
import pytest

from agent.cache.http.store import CacheStore
from agent.proxy.datapath import DataPath
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.listener_context import EGRESS, ListenerContext
from agent.proxy.plugins.host import PluginHost
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.table import RouteTable
from agent.proxy.telemetry.counters import ListenerCounters
from agent.runtime.timer_wheel import TimerWheel
from tests.harness.proxy.upstream import response
from tests.proxy.sim.routing.simulated import MemoryTransport, Simulation
from tests.proxy.sim.routing.world import HOST

PROXY_PORT = 1
UPSTREAM_PORT = 2
MARGIN_S = 0.001
"""Enough for the proxy to do all that is due."""
OBJECT_BYTES_MAX = 65_536
CACHED = {"cache": {"enabled": True}}
FRESH = [("Cache-Control", "max-age=600")]
STALE = [("Cache-Control", "max-age=1, stale-while-revalidate=600"), ("Age", "30")]


class PausableTransport(MemoryTransport):
    """Holds received data back while its protocol does not read."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._held = []
        self._is_reading = True

    def deliver(self, data):
        self._held.append(data)
        self._deliver_held()

    def pause_reading(self):
        self._is_reading = False

    def resume_reading(self):
        self._is_reading = True
        self._loop.call_soon(self._deliver_held)

    def get_write_buffer_size(self):
        return 0

    def _deliver_held(self):
        while self._held and self._is_reading:
            super().deliver(self._held.pop(0))


class Peer(asyncio.Protocol):
    """A client's or the upstream's end of a connection to the proxy."""

    def __init__(self):
        self.received = b""

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.received += data

    @property
    def body(self):
        return self.received.partition(b"\r\n\r\n")[2]

    @property
    def is_connected(self):
        return not self.transport.is_closing()


class Proxy:
    """Serves one service. The test writes the responses to `upstreams`, which has an entry for each connection."""

    def __init__(self, loop, settings):
        self.upstreams = []
        self._loop = loop
        self._proxy_ends = []
        service = msgspec.convert({"hosts": ["*"], "endpoints": [f"{HOST}:{UPSTREAM_PORT}"], **settings}, Service)
        store = CacheStore(1 << 20, "lru", OBJECT_BYTES_MAX)
        path = DataPath(loop, TimerWheel(loop), store, PluginHost(lambda *_, **__: None))
        path.seed(1)
        cluster = path.clusters["web"] = Cluster("web", service, "", 1)
        cluster.update([EndpointSpec(HOST, UPSTREAM_PORT)], loop.time())
        self._context = ListenerContext(path, EGRESS, RouteTable({"web": service}), ListenerCounters("web"))
        loop.run_until_complete(loop.create_server(self._accept_client, HOST, PROXY_PORT))
        loop.run_until_complete(loop.create_server(self._accept_upstream, HOST, UPSTREAM_PORT))

    def get(self, *, is_reading=True):
        _, client = self._loop.run_until_complete(self._loop.create_connection(Peer, HOST, PROXY_PORT))
        client.transport.write(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
        self._settle()
        if not is_reading:
            self._proxy_ends[-1].pause_writing()  # as a transport does when its buffer is full
        return client

    def respond(self, data):
        """On the latest upstream connection."""
        for start in range(0, len(data), OBJECT_BYTES_MAX):
            self.upstreams[-1].transport.write(data[start : start + OBJECT_BYTES_MAX])
        self._settle()

    def run_until(self, time_s):
        self._loop.run_until_complete(asyncio.sleep(time_s - self._loop.time()))

    def now(self):
        return self._loop.time()

    def _settle(self):
        self.run_until(self.now() + MARGIN_S / 4)

    def _accept_client(self):
        self._proxy_ends.append(ClientConnection(self._context))
        return self._proxy_ends[-1]

    def _accept_upstream(self):
        self.upstreams.append(Peer())
        return self.upstreams[-1]


@pytest.fixture
def loop(monkeypatch):
    loop = Simulation(seed=1)
    monkeypatch.setattr("tests.proxy.sim.routing.simulated.MemoryTransport", PausableTransport)
    monkeypatch.setattr("agent.proxy.datapath._CLOCK", loop.time)
    monkeypatch.setattr("agent.proxy.upstream.pool.perf_counter", loop.time)
    monkeypatch.setattr("agent.proxy.upstream.pool.random", loop.random.random)
    monkeypatch.setattr("agent.proxy.upstream.dialer.enable_keepalive", lambda _: None)
    with asyncio.Runner(loop_factory=lambda: loop):
        yield loop
    assert not loop.errors


def test_stalled_reader_of_a_shared_fill_is_dropped_at_the_second_check(loop):
    """Progress is checked every 30 s. The first check finds that the response has started."""
    proxy = Proxy(loop, CACHED)
    body = bytes(2_000_000)
    stalled = proxy.get(is_reading=False)
    joined_at = proxy.now()
    reader = proxy.get()
    proxy.respond(response(body, headers=FRESH))

    proxy.run_until(joined_at + 60 - MARGIN_S)
    assert stalled.is_connected
    assert len(reader.body) < len(body)

    proxy.run_until(joined_at + 60 + MARGIN_S)
    assert not stalled.is_connected
    assert len(reader.body) == len(body)


def test_stalled_readers_stay_while_they_block_no_other(loop):
    proxy = Proxy(loop, CACHED)
    readers = [proxy.get(is_reading=False) for _ in range(2)]
    proxy.respond(response(bytes(2_000_000), headers=FRESH))
    proxy.run_until(600)
    assert [reader.is_connected for reader in readers] == [True, True]


@pytest.mark.parametrize(("wait_timeout_s", "limit_s"), [(5, 30), (30, 30), (45, 45)])
def test_hung_revalidation_is_dropped_after_30_seconds_or_a_longer_timeout(loop, wait_timeout_s, limit_s):
    proxy = Proxy(loop, {"cache": {"enabled": True, "wait_timeout": wait_timeout_s}})
    proxy.get()
    proxy.respond(response("old", headers=STALE))
    began = proxy.now()
    assert proxy.get().body == b"old"
    (hung,) = proxy.upstreams

    proxy.run_until(began + limit_s - MARGIN_S)
    assert hung.is_connected

    proxy.run_until(began + limit_s + MARGIN_S)
    assert not hung.is_connected
    assert proxy.get().body == b"old"
    proxy.respond(response("new", headers=FRESH))
    assert proxy.get().body == b"new"


def test_injected_delay_holds_a_request_for_its_duration(loop):
    route = {"name": "delayed", "fault": {"delay": 0.08, "delay_share": 1}}
    proxy = Proxy(loop, {"routes": [route]})
    began = proxy.now()
    proxy.get()

    proxy.run_until(began + 0.08 - MARGIN_S)
    assert not proxy.upstreams

    proxy.run_until(began + 0.08 + MARGIN_S)
    assert proxy.upstreams[0].received.startswith(b"GET / ")
