"""One relayed TCP connection: chooses an endpoint, connects with retries, and reports the outcome to the balancer."""

from collections.abc import Callable

from agent.proxy.datapath import DataPath
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.admission import ADMITTED, refusal_of
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.failover import may_fail_over
from agent.proxy.tcp.pipe import ByteCounter, PipeEnd
from agent.proxy.upstream.pool import Pool
from agent.runtime.sockets import SHORTAGES


class TcpStats:
    """Counters of one service."""

    def __init__(self) -> None:
        self.open = 0
        self.relayed = 0
        self.failed = 0
        self.reset = 0
        """Those of `relayed` that the server reset before it had sent anything."""
        self.sent = ByteCounter()
        self.received = ByteCounter()


class Relay:
    """Starts connecting at once. `notify` is called when `server` or `error` is set, and on the server's `PipeEnd` events."""

    def __init__(self, path: DataPath, cluster: Cluster, stats: TcpStats, hash_key: int, notify: Callable[[], None]) -> None:
        self.stats = stats
        self.server: PipeEnd | None = None
        self.error = ""
        self.found_no_server = False
        """Whether the error is a failure to connect, and not one of the agent's own limits."""
        self._path = path
        self._cluster = cluster
        self._hash_key = hash_key
        self._notify = notify
        self._endpoint: Endpoint | None = None
        self._latency_s = 0.0
        self._task = path.loop.create_task(self._run())

    async def _run(self) -> None:
        try:
            await self._connect()
        except OSError as error:
            self.error = str(error)
        self._notify()

    async def _connect(self) -> None:
        cluster, clock = self._cluster, self._path.clock
        verdict = cluster.admit(clock(), 5)
        if verdict != ADMITTED:
            raise OSError(refusal_of(verdict).text)
        began = clock()
        endpoint = None
        failed: tuple[Endpoint, ...] = ()
        code, problem = outcome.LOCAL, f"service {cluster.name} has no healthy endpoint"
        try:
            while not failed or self._may_retry(len(failed), clock() - began):
                failover = cluster.failover
                if not failed:
                    cluster.divert(clock(), b"", self._hash_key)
                previous, endpoint = endpoint, cluster.pick(clock(), self._hash_key, endpoint, failed)
                if endpoint is None:
                    break
                started = clock()
                endpoint.begin(started)
                region_call = None if failover is None else failover.begin(started, endpoint, b"")
                code = outcome.CANCELLED
                try:
                    await self._dial(endpoint, started)
                    return
                except OSError as error:
                    code = outcome.LOCAL if error.errno in SHORTAGES else outcome.CONNECT_FAILURE
                    problem = f"cannot connect to {endpoint.address}: {error.strerror or str(error) or 'timed out'}"
                finally:
                    if self.server is None:
                        endpoint.finish(clock(), clock() - started, code)
                    if failover is not None and region_call is not None:
                        failover.end(clock(), region_call, code if self.server is None else outcome.OK)
                if endpoint is previous or len(cluster.endpoints) == 1:
                    break
                failed += (endpoint,)
            self.found_no_server = code == outcome.CONNECT_FAILURE or endpoint is None
            raise OSError(problem)
        finally:
            if self.server is None:
                cluster.done(clock(), 0.0, code)

    def _may_retry(self, attempts: int, elapsed_s: float) -> bool:
        retries = self._cluster.service.retries
        if attempts <= retries.attempts:
            return "connect-failure" in retries.on
        has_untried = attempts < len(self._cluster.endpoints)
        return has_untried and not retries.explicit() and may_fail_over(attempts, elapsed_s)

    async def _dial(self, endpoint: Endpoint, started: float) -> None:
        cluster = self._cluster
        pool = endpoint.pool or self._path.make_pool(cluster, endpoint)
        assert isinstance(pool, Pool)
        server = PipeEnd(self._path, self.stats.received, self._notify)
        await pool.dialer.connect(server, endpoint.host, endpoint.port, timeout_s=cluster.service.timeouts.connect)
        now = self._path.clock()
        self.server, self._endpoint, self._latency_s = server, endpoint, now - started
        cluster.connected(now, endpoint)
        endpoint.answered(now, self._latency_s)
        cluster.answered(now, self._latency_s)

    def was_reset(self) -> bool:
        """Whether the server broke the connection without a reply, as a sidecar does that denies its caller."""
        server = self.server
        return server is not None and server.was_reset and not server.greeting

    def close(self, used: bool) -> None:
        """Release the endpoint. A connection that was never used says nothing about its health."""
        self._task.cancel()
        if self.server is not None and self.server.is_open():
            self.server.transport.close()
        if self._endpoint is not None:
            now, code = self._path.clock(), outcome.OK if used else outcome.CANCELLED
            self._endpoint.finish(now, self._latency_s, code, answered=True)
            self._cluster.done(now, self._latency_s, code, answered=True)
            self._endpoint = None
