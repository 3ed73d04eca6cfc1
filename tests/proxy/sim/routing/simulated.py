"""The agent's own data path, from listener to connection pool and with default settings, on simulated time and in-memory connections."""

import asyncio
import errno
from itertools import count
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from agent.cache.http.store import CacheStore
from agent.proxy.datapath import DataPath
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.listener_context import EGRESS, INGRESS, ListenerContext
from agent.proxy.plugins.host import PluginHost
from agent.proxy.routing.config import ModelApi, Service
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.predictive.cluster import make_cluster
from agent.proxy.routing.table import RouteTable
from agent.proxy.telemetry.counters import ListenerCounters
from agent.runtime.timer_wheel import TimerWheel
from tests.harness.simulated_loop import SimulatedLoop
from tests.proxy.sim.routing.world import HOST, World

TICK_S = 0.1


class MemoryTransport(asyncio.Transport):
    """One end of a connection without delay or buffer limits."""

    def __init__(self, loop, protocol, port, peer_port):
        super().__init__({"sockname": (HOST, port), "peername": (HOST, peer_port)})
        self.peer = None
        self._loop = loop
        self._protocol = protocol
        self._is_closed = False

    def write(self, data):
        if not self._is_closed:
            self._loop.call_soon(self.peer.deliver, data)

    def deliver(self, data):
        if not self._is_closed:
            self._protocol.data_received(data)

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._loop.call_soon(self._protocol.connection_lost, None)
            self._loop.call_soon(self.peer.close)

    abort = write_eof = close

    def can_write_eof(self):
        return True

    def is_closing(self):
        return self._is_closed

    def set_write_buffer_limits(self, high=None, low=None):
        """Every write is accepted."""


class Simulation(SimulatedLoop):
    """An event loop, and the platform of a `World`."""

    def __init__(self, seed, *, is_model_api=False):
        super().__init__()
        self._model_api = ModelApi() if is_model_api else None
        self.random = Random(seed)
        self.errors = []
        self._listeners = {}
        self._ports = count(1024)
        self.set_exception_handler(lambda _, context: self.errors.append(context))

    def free_port(self):
        return next(self._ports)

    async def create_server(self, factory, host, port, **_):
        self._listeners[port] = factory
        return SimpleNamespace(close=lambda: self._listeners.pop(port))

    async def create_connection(self, factory, host, port, local_addr=None):
        if port not in self._listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        client, server, own_port = factory(), self._listeners[port](), self.free_port()
        near, far = MemoryTransport(self, client, own_port, port), MemoryTransport(self, server, port, own_port)
        near.peer, far.peer = far, near
        server.connection_made(far)
        client.connection_made(near)
        return near, client

    def sidecar(self, application_port, dependency_ports):
        path = DataPath(self, TimerWheel(self), CacheStore(1 << 20, "lru", 1 << 16), PluginHost(lambda *_, **__: None))
        path.seed(self.random.getrandbits(64))
        ingress = self._serve(path, INGRESS, "application", [application_port])
        egress = self._serve(path, EGRESS, "dependency", dependency_ports)
        self._tick(path)
        return ingress, egress

    def _serve(self, path, kind, name, ports):
        model_api = self._model_api if kind == EGRESS else None
        service = Service(hosts=("*",), endpoints=tuple(f"{HOST}:{port}" for port in ports), model_api=model_api)
        cluster = path.clusters[name] = make_cluster(name, service, "", self.random.getrandbits(32))
        cluster.update([EndpointSpec(HOST, port) for port in ports], self.time())
        bulkhead = cluster.bulkhead if hasattr(cluster, "bulkhead") else cluster.concurrency  # release 0.4.0 runs this module too
        bulkhead.attach(path.stall_detector, inbound=kind == INGRESS)
        context = ListenerContext(path, kind, RouteTable({name: service}), ListenerCounters(name))
        port = self.free_port()
        self._listeners[port] = lambda: ClientConnection(context)
        return port

    def _tick(self, path):
        for cluster in path.clusters.values():
            cluster.tick(self.time())
        self.call_later(TICK_S, self._tick, path)


def simulate(scenario, *, with_sidecars):
    loop = Simulation(scenario.seed, is_model_api=any(route.users for route in scenario.routes))
    with (
        patch("agent.proxy.datapath._CLOCK", loop.time),
        patch("agent.proxy.upstream.pool.perf_counter", loop.time),
        patch("agent.proxy.upstream.pool.random", loop.random.random),
        patch("agent.proxy.upstream.dialer.enable_keepalive", lambda _: None),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        results = runner.run(World(scenario, loop).run(with_sidecars=with_sidecars))
    assert not loop.errors, loop.errors[0]
    return results
