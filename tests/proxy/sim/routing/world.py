"""Runs a scenario: clients → application → replicas, with or without sidecars. It works on a simulated or a real event loop.

The direct application is as good as one can be without help: it picks a random replica, and moves on when a connection is refused.
"""

import asyncio
import json
from collections import Counter, deque
from dataclasses import dataclass, field
from functools import partial
from random import Random

HOST = "127.0.0.1"
CLIENT_MARGIN_S = 0.5
"""How much longer than the application its clients wait."""


@dataclass
class Results:
    calls: Counter = field(default_factory=Counter)
    successes: Counter = field(default_factory=Counter)
    """Both by route name."""
    runs: Counter = field(default_factory=Counter)
    """How often the replicas received each POST."""


class Caller(asyncio.Protocol):
    def __init__(self):
        self.status = asyncio.get_running_loop().create_future()

    def data_received(self, data):
        if not self.status.done():
            self.status.set_result(int(data[9:12]))

    def connection_lost(self, error):
        if not self.status.done():
            self.status.set_result(502)


def request_of(route, number):
    target = f"/{route.path or route.name}/{number}"
    body = "{}"
    if route.users:
        target += "/chat/completions"
        turns = [("user", f"I am traveller {number % route.users}. " * 60), ("assistant", "Aye."), ("user", f"And then? ({number})")]
        body = json.dumps({"model": "m", "messages": [{"role": role, "content": text} for role, text in turns]})
    rest = f"Content-Length: {len(body)}\r\n\r\n{body}" if route.method == "POST" else "\r\n"
    return f"{route.method} {target} HTTP/1.1\r\nHost: service\r\n{rest}".encode()


async def call(ports, route, number, timeout_s):
    """Send the call to the first port that accepts a connection, and return the status."""
    for port in ports:
        try:
            transport, caller = await asyncio.get_running_loop().create_connection(Caller, HOST, port)
        except ConnectionError:
            continue
        transport.write(request_of(route, number))
        try:
            async with asyncio.timeout(timeout_s):
                return await caller.status
        except TimeoutError:
            return 504
        finally:
            transport.abort()
    return 503


class Connection(asyncio.Protocol):
    """The server's end."""

    def __init__(self, server):
        self.server = server
        self.is_busy = False

    def connection_made(self, transport):
        self.transport = transport
        self.server.connections[self] = None

    def connection_lost(self, error):
        self.server.connections.pop(self, None)

    def data_received(self, data):
        if b" HTTP/1.1\r\n" in data:  # otherwise it is a body
            self.is_busy = True
            self.server.receive(self, int(data.split(b" ", 2)[1].split(b"/")[2]))

    def respond(self, status, retry_after_s=0):
        self.is_busy = False
        if self.transport.is_closing():
            return
        is_stopping = self.server.listener is None
        fields = b"Connection: close\r\n" if is_stopping else b""
        if retry_after_s:
            fields += b"Retry-After: %d\r\n" % retry_after_s
        self.transport.write(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n%s\r\n" % (status, fields))
        if is_stopping:
            self.transport.close()


class Server:
    """An HTTP server with a queue in front of its workers. 0 workers means any number."""

    def __init__(self, world, workers, *, skips_abandoned=False):
        self.world = world
        self.port = world.platform.free_port()
        self.connections = {}
        self.listener = None
        self._idle_workers = workers or float("inf")
        self._skips_abandoned = skips_abandoned
        self._queue = deque()

    async def start(self):
        self.listener = await asyncio.get_running_loop().create_server(partial(Connection, self), HOST, self.port, backlog=4096)

    def stop(self, *, crashes):
        if self.listener is not None:
            self.listener.close()
        self.listener = None
        if crashes:
            self._queue.clear()
        for connection in list(self.connections):
            if crashes or not connection.is_busy:
                connection.transport.close()

    def receive(self, connection, number):
        self._queue.append((connection, number))
        self._dispatch()

    def _dispatch(self):
        while self._queue and self._idle_workers:
            connection, number = self._queue.popleft()
            if not (self._skips_abandoned and connection.transport.is_closing()):
                self._idle_workers -= 1
                self.world.spawn(self._work(connection, number))

    async def _work(self, connection, number):
        _, route, _ = self.world.arrivals[number]
        connection.respond(await self.serve(number), route.retry_after_s)
        self._idle_workers += 1
        self._dispatch()


class Replica(Server):
    fault = None
    """A `BadReplica`."""
    pause = None

    def receive(self, connection, number):
        at_s, route, cost_s = self.world.arrivals[number]
        self.world.results.runs[number] += route.method == "POST" and route.attempts == 1
        stuck = self.world.scenario.stuck
        if stuck is not None and stuck.route == route.name and stuck.at_s <= self.world.now_s() < stuck.at_s + stuck.lasts_s:
            return
        if self.fault is not None and self.fault.route in ("", route.name):
            connection.respond(self.fault.status)
        elif route.is_poll(at_s):
            asyncio.get_running_loop().call_later(cost_s, connection.respond, 200)
        else:
            super().receive(connection, number)

    async def serve(self, number):
        _, route, cost_s = self.world.arrivals[number]
        slowdown = self.world.scenario.slowdown
        if self.pause is not None and 0 <= (paused_s := self.world.now_s() - self.pause.at_s) < self.pause.lasts_s:
            await asyncio.sleep(self.pause.lasts_s - paused_s)
        await asyncio.sleep(cost_s * (slowdown.factor_at(self.world.now_s()) if slowdown else 1.0))
        return route.status


class Application(Server):
    dependency = ()
    """Ports."""

    async def serve(self, number):
        _, route, cost_s = self.world.arrivals[number]
        if route.is_local:
            await asyncio.sleep(cost_s)
            return 200
        ports = self.world.random.sample(self.dependency, len(self.dependency))
        return await call(ports, route, number, route.timeout_s)


class World:
    """`platform` provides `free_port()` and `sidecar(application_port, dependency_ports)`, which returns the ingress and egress ports."""

    def __init__(self, scenario, platform):
        self.scenario = scenario
        self.platform = platform
        self.arrivals = scenario.arrivals()
        self.results = Results()
        self.random = Random(scenario.seed)
        self._tasks = set()
        self._began = 0.0

    def now_s(self):
        return asyncio.get_running_loop().time() - self._began

    def spawn(self, coroutine):
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def run(self, *, with_sidecars):
        scenario = self.scenario
        replicas = [Replica(self, scenario.replica_workers, skips_abandoned=scenario.skips_abandoned) for _ in range(scenario.replicas)]
        replicas[0].fault = scenario.bad_replica
        if scenario.pause is not None:
            for replica in replicas[: scenario.pause.replicas or None]:
                replica.pause = scenario.pause
        application = Application(self, scenario.application_workers)
        for server in (*replicas, application):
            await server.start()
        application.dependency = [replica.port for replica in replicas]
        entrance = self._add_sidecars(application) if with_sidecars else application.port
        self._began = asyncio.get_running_loop().time()
        for restart in scenario.restarts:
            self.spawn(self._restart(replicas[restart.replica], restart))
        clients = []
        for number, (at_s, route, _) in enumerate(self.arrivals):
            if at_s > self.now_s():
                await asyncio.sleep(at_s - self.now_s())
            clients.append(self.spawn(self._client(entrance, route, number)))
        await asyncio.gather(*clients)
        for server in (*replicas, application):
            server.stop(crashes=True)
        return self.results

    def _add_sidecars(self, application):
        """Returns the port for the application's clients."""
        endpoints = application.dependency
        if self.scenario.replica_sidecars:
            endpoints = [self.platform.sidecar(port, [])[0] for port in endpoints]
        ingress, egress = self.platform.sidecar(application.port, endpoints)
        application.dependency = [egress]
        return ingress

    async def _client(self, port, route, number):
        for attempt in range(route.attempts):
            if attempt:
                await asyncio.sleep(0.25 * 2**attempt)
            status = await call([port], route, number, route.timeout_s + CLIENT_MARGIN_S)
            if status == 200:
                break
        self.results.calls[route.name] += 1
        self.results.successes[route.name] += status == 200

    async def _restart(self, replica, restart):
        await asyncio.sleep(restart.at_s)
        replica.stop(crashes=restart.crashes)
        await asyncio.sleep(restart.lasts_s)
        await replica.start()
