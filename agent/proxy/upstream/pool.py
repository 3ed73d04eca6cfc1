"""A bounded pool of connections to one endpoint."""

import asyncio
from collections import deque
from collections.abc import Callable
from random import random
from time import perf_counter
from typing import Final

from agent.core.http.head import header_limit
from agent.core.security import on_loopback
from agent.proxy.routing import endpoint as outcome
from agent.proxy.upstream.connection import (
    CLOSED,
    IDLE,
    ORDINARY_RESPONSE,
    AttemptHandler,
    ConnectionHome,
    Multiplexer,
    PinnedConnections,
    UpstreamConnection,
)
from agent.proxy.upstream.dialer import PLAIN
from agent.runtime.resolver import CachedName, is_name
from agent.runtime.sockets import SHORTAGES
from agent.runtime.task_set import TaskSet
from agent.runtime.timer_wheel import TimerWheel

DIALS_MAX: Final = 512
"""Maximum concurrent dials per endpoint, because its accept queue is short."""

BUSY_DIALS_MAX: Final = 6

SAFE_IDLE_SHARE: Final = 0.9
"""After this fraction of the endpoint's observed idle timeout, reusing a connection may race with its close."""

SETTLE_S: Final = 0.5
"""A server that closes a connection after a response, without announcing it, has done so by then."""

AGE_JITTER: Final = 0.25
"""A connection retires up to this share before its maximum age, so that those opened together do not reconnect together."""


class PoolLimits:
    """The bounds of one service's pools, with the head limits that its connections enforce."""

    def __init__(self, connections_max: int, idle_max: int, idle_timeout_s: float, pending_max: int) -> None:
        self.connections_max = connections_max
        self.idle_max = idle_max
        self.idle_timeout_s = idle_timeout_s
        self.pending_max = pending_max
        self.connect_timeout_s = 1.0
        self.age_max_s = 0.0
        self.dns_ttl_s = 5.0
        self.head_bytes_max = 32_768


class Pool(ConnectionHome):
    """The connections of one endpoint. Reuse is LIFO, so surplus connections reach their idle timeout."""

    def __init__(self, loop: asyncio.AbstractEventLoop, wheel: TimerWheel, host: str, port: int, limits: PoolLimits) -> None:
        super().__init__()
        self.loop = loop
        self.wheel = wheel
        self.host = host
        self.port = port
        self.address = f"unix:{host}" if port == 0 else f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self.limits = limits
        self.dialer = PLAIN
        self.name: CachedName | None = CachedName(host, port) if port and is_name(host) else None
        self.idle: list[UpstreamConnection] = []
        self.open: set[UpstreamConnection] = set()
        self.http2: Multiplexer | None = None
        self.http1_until = 0.0
        """The endpoint rejected HTTP/2, and is not offered it again before this time."""
        self.spoke_http2 = False
        self.connected_at = 0.0
        """When a dial last succeeded."""
        self.dialling = 0
        self.kept_s = 0.0
        """The endpoint's last observed idle timeout, or 0 if it is longer than ours."""
        self.waiting: deque[AttemptHandler] = deque()
        self.closed = False
        self.authenticated = False
        """Its connections hold a client's login, so they are used for as long as they are open."""
        self.veto: Callable[[UpstreamConnection], str] | None = None
        """Returns the reason why a new connection must not be used, if there is one."""
        self.by_source: dict[str, Pool] = {}
        """The pools that connect from another of this host's addresses."""
        self._tasks = TaskSet()

    def from_source(self, source: str) -> Pool:
        """Return the pool whose connections come from this local IPv4 address. That matters only to an endpoint on loopback."""
        if not self.port or not on_loopback(self.host):
            return self
        pool = self.by_source.get(source)
        if pool is None:
            pool = self.by_source[source] = Pool(self.loop, self.wheel, self.host, self.port, self.limits)
            pool.dialer = self.dialer.from_source(source)
            pool.veto = self.veto
            pool.closed = self.closed
        pool.limits = self.limits  # a reload replaces them
        return pool

    def with_other_sources(self) -> list[Pool]:
        return [self, *self.by_source.values()]

    def acquire(self, user: AttemptHandler, fresh: bool = False) -> None:
        """Call `user.on_connected` now or when there is a connection, or `user.on_unreachable`.

        fresh: do not reuse a connection (after a reused one turned out to be closed).
        """
        idle = self.idle
        while idle and not fresh:
            connection = idle.pop()
            if connection.state != CLOSED:
                connection.deadline = 0.0
                user.on_connected(connection)
                return
        limits = self.limits
        if self._may_dial():
            self._dial(user)
        elif len(self.waiting) < limits.pending_max:
            self.waiting.append(user)
            if idle:
                idle[0].close()  # make room for the fresh connection
        else:
            user.on_unreachable(
                outcome.LOCAL,
                f"all {limits.connections_max} connections to {self.address} are busy and {limits.pending_max} requests wait for one",
            )

    def acquire_safely(self, user: AttemptHandler) -> None:
        """`acquire` for a request that cannot be resent. It avoids connections that the endpoint may be about to close."""
        idle = self.idle
        if not idle or not self.may_be_closing(idle[-1]):
            self.acquire(user)
        elif not self.may_be_closing(idle[0]):
            idle.append(idle.pop(0))
            self.acquire(user)
        else:
            self.acquire(user, fresh=self._may_dial() or len(self.waiting) < self.limits.pending_max)

    def may_be_closing(self, connection: UpstreamConnection) -> bool:
        is_doubted = self._is_doubted(connection)
        if not is_doubted and self.kept_s == 0.0:
            return False
        idle_s = perf_counter() - connection.idle_since
        return (is_doubted and idle_s < SETTLE_S) or 0.0 < SAFE_IDLE_SHARE * self.kept_s < idle_s

    def _is_doubted(self, connection: UpstreamConnection) -> bool:
        return self.doubted_kinds & connection.response_kind != 0 and not self.authenticated

    def forget(self, user: AttemptHandler) -> None:
        """Remove `user` from the wait queue."""
        if user in self.waiting:
            self.waiting.remove(user)

    def close(self) -> None:
        """Close idle connections now, and busy ones when they are released."""
        self.closed = True
        for connection in self.idle:
            connection.close()
        self.idle.clear()
        if self.http2 is not None:
            self.http2.close()
        for pool in self.by_source.values():
            pool.close()

    # -- ConnectionHome

    def on_free(self, connection: UpstreamConnection) -> None:
        now = perf_counter()
        if now >= connection.retire_at:
            connection.close()
            return
        if self.waiting:
            if self.waiting[0].wants_tunnel() or self.waiting[0].wants_http2():
                connection.close()  # a tunnel needs a connection that has carried no HTTP
            elif self._is_doubted(connection) and not self.waiting[0].is_repeatable():
                connection.close()
            else:
                self.waiting.popleft().on_connected(connection)
            return
        if self.closed or len(self.idle) >= self.limits.idle_max:
            connection.close()
            return
        connection.idle_since = now
        self.wheel.arm(connection, min(now + self.limits.idle_timeout_s, connection.retire_at))
        self.idle.append(connection)

    def on_retired(self, connection: UpstreamConnection) -> None:
        if self.authenticated:
            return
        connection.retire_at = 0.0
        if connection.state == IDLE and connection.requests > 0:
            connection.close()

    def on_gone(self, connection: UpstreamConnection) -> None:
        self.open.discard(connection)
        self.wheel.drop(connection)
        if connection.unanswered:
            self._learn_early_close(connection)
        if connection in self.idle:
            self.idle.remove(connection)
            self._learn_idle_limit(connection)
        self._dial_next()

    def _learn_early_close(self, connection: UpstreamConnection) -> bool:
        """Doubt the kind of a response if the endpoint closed the connection right after it. Returns whether it did."""
        if perf_counter() - connection.idle_since >= SETTLE_S:
            return False
        responses = connection.requests - 1 if connection.unanswered else connection.requests
        if connection.response_kind == ORDINARY_RESPONSE and responses > 1:
            return False  # it outlived other such responses, so the server is probably stopping
        self.doubted_kinds |= connection.response_kind
        return True

    def _learn_idle_limit(self, connection: UpstreamConnection) -> None:
        """Update `kept_s` from a connection that closed while idle."""
        idle_s = perf_counter() - connection.idle_since
        if connection.dropped:
            if not self._learn_early_close(connection) or connection.response_kind == ORDINARY_RESPONSE:
                self.kept_s = idle_s
        elif idle_s >= self.kept_s:
            self.kept_s = 0.0

    # -- dialling

    def _may_dial(self) -> bool:
        return self.dialling < DIALS_MAX and len(self.open) + self.dialling < self.limits.connections_max

    def _dial_next(self) -> None:
        if self.waiting and self._may_dial():
            self._dial(self.waiting.popleft())

    def _dial(self, user: AttemptHandler) -> None:
        self.dialling += 1
        self._tasks.add(self.loop.create_task(self._connect(user)))

    def _new_connection(self, user: AttemptHandler) -> UpstreamConnection:
        limits = self.limits
        connection = UpstreamConnection(self, limits.head_bytes_max, header_limit(limits.head_bytes_max))
        connection.held = user.wants_tunnel() or user.wants_http2()
        if limits.age_max_s > 0.0:
            connection.retire_at = perf_counter() + limits.age_max_s * (1.0 - AGE_JITTER * random())
        return connection

    async def _connect(self, user: AttemptHandler) -> None:
        limits = self.limits
        connection: UpstreamConnection | None = None
        code = outcome.CONNECT_FAILURE
        detail = ""
        try:
            connection = await self._open_patiently(user)
        except TimeoutError:
            detail = f"no connection to {self.address} within {limits.connect_timeout_s:g} s"
        except OSError as error:
            if error.errno in SHORTAGES:
                code = outcome.LOCAL
            detail = f"cannot connect to {self.address}: {error.strerror or error}"
        finally:
            self.dialling -= 1
        if connection is not None and connection.state == CLOSED:
            # The upstream closed the connection or sent unsolicited data before the first request.
            code = outcome.RESET
            detail = f"{self.address} closed the connection at once"
        elif connection is not None and self.veto is not None:
            detail = self.veto(connection)
            if detail:
                code = outcome.LOCAL
                connection.close()
        if connection is None or detail:
            if self.name is not None:
                self.name.expire()  # the name may have moved
            user.on_unreachable(code, detail)
        else:
            self.open.add(connection)
            user.on_connected(connection)
        self._dial_next()

    async def _open_patiently(self, user: AttemptHandler) -> UpstreamConnection:
        """Dial again after a timeout if other dials succeeded meanwhile.

        Such an endpoint is busy, with a full accept queue or a backlog of TLS handshakes. Reporting a failure would open the breaker.
        """
        for _ in range(BUSY_DIALS_MAX - 1):
            began = perf_counter()
            try:
                return await self._open_any(user)
            except TimeoutError:
                if self.connected_at < began or not user.is_waiting():
                    raise
        return await self._open_any(user)

    async def _open_any(self, user: AttemptHandler) -> UpstreamConnection:
        """Try each address in turn. The connect timeout applies to each, and not to the DNS lookup."""
        hosts = [self.host]
        if self.name is not None:
            hosts = await self.name.addresses(self.limits.dns_ttl_s)
        for host in hosts[:-1]:
            try:
                return await self._open(user, host)
            except OSError:
                continue
        return await self._open(user, hosts[-1])

    async def _open(self, user: AttemptHandler, host: str) -> UpstreamConnection:
        connection = self._new_connection(user)
        alpn = "h2,http/1.1" if user.wants_http2() else "" if user.wants_tunnel() else "http/1.1"
        dialer = self.dialer.without_tls() if user.wants_tunnel() else self.dialer
        await dialer.connect(connection, host, self.port, alpn, self.limits.connect_timeout_s)
        self.connected_at = perf_counter()
        return connection


class PinnedPool(Pool):
    """Passthrough connections: each is reused only for the client connection that opened it, and closes with it.

    A ClusterIP or other layer-4 balancer chooses a backend per connection, so sharing connections would send every client to one backend.
    Requests without a client (cache fills) share theirs as in `Pool`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, wheel: TimerWheel, host: str, port: int, limits: PoolLimits) -> None:
        super().__init__(loop, wheel, host, port, limits)
        self.parked: dict[PinnedConnections, UpstreamConnection] = {}
        """Each client's idle connection, oldest first."""

    def acquire(self, user: AttemptHandler, fresh: bool = False) -> None:
        owner = user.pinned_connections()
        if owner is not None and owner in self.parked:
            connection = self._unpark(owner)
            doubtful = self.may_be_closing(connection) and not user.is_repeatable()
            if not fresh and not doubtful and connection.state != CLOSED:
                connection.deadline = 0.0
                user.on_connected(connection)
                return
            self._discard(connection)
        if len(self.open) + self.dialling >= self.limits.connections_max:
            if self.parked:
                self._discard(self._unpark(next(iter(self.parked))))
            elif self.idle:
                self._discard(self.idle.pop())
        super().acquire(user, fresh or owner is not None)

    def close(self) -> None:
        super().close()
        for connection in self.parked.values():
            connection.close()

    def on_free(self, connection: UpstreamConnection) -> None:
        owner = connection.owner
        if self.waiting or connection.retire_at == 0.0:
            connection.close()  # a waiter dials its own
        elif owner is None:
            super().on_free(connection)
        elif self.closed or owner.closed or owner in self.parked or len(self.parked) >= self.limits.idle_max:
            connection.close()
        else:
            connection.idle_since = perf_counter()
            self.wheel.arm(connection, connection.idle_since + self.limits.idle_timeout_s)
            self.parked[owner] = connection
            owner.idle.add(connection)

    def on_gone(self, connection: UpstreamConnection) -> None:
        owner = connection.owner
        if owner is not None and self.parked.get(owner) is connection:
            self._unpark(owner)
            self._learn_idle_limit(connection)
        super().on_gone(connection)

    def _new_connection(self, user: AttemptHandler) -> UpstreamConnection:
        connection = super()._new_connection(user)
        connection.owner = user.pinned_connections()
        return connection

    def _unpark(self, owner: PinnedConnections) -> UpstreamConnection:
        connection = self.parked.pop(owner)
        owner.idle.discard(connection)
        return connection

    def _discard(self, connection: UpstreamConnection) -> None:
        """Close it and free its slot at once."""
        self.open.discard(connection)
        connection.close()
