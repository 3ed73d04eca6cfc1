"""The connections of one user to one server."""

import asyncio
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Final

from agent.database.config import DatabaseConfig
from agent.database.postgres import wire
from agent.database.postgres.connect import connect
from agent.database.postgres.connection import ServerConnection
from agent.database.postgres.url import ServerUrl
from agent.database.sql.errors import CANNOT_CONNECT, CONNECTION_FAILURE, TOO_MANY_CONNECTIONS, SqlError

_FAIL_FAST_S: Final = 1.0
_SLOW_REPLICA_S: Final = 1.0
"""A replica has failed if a client leaves after waiting this long for the connection."""
_RETRY_S: Final = 0.05
_PREPARED_MAX: Final = 500
UNLOCK_FENCE: Final[bytes] = b"pg_catalog.pg_advisory_unlock_shared(1885957222, 3)"


class Pool:
    def __init__(self, shard: str, url: ServerUrl, config: DatabaseConfig, standby: bool = False, dedicated: bool = False) -> None:
        self.dedicated = dedicated
        """It holds the one connection that has a session's state, and never opens another."""
        self.shard = shard
        self.url = url
        self.current_password: Callable[[], str] | None = None
        """Replaces the URL's password, if the router knows a newer one."""
        self.idle: list[ServerConnection] = []
        self.opened: list[ServerConnection] = []
        """Idle or not. Each sweep drops the closed ones."""
        self.busy = 0
        self.waiters: deque[asyncio.Future[None]] = deque()
        self.fencing = False
        self.failed_at = -1e9
        self.failure = ""
        self.failed_pools: dict[str, Pool] = {}
        """By shard, the pool whose connection attempt failed last. The router shares it among the primaries' pools."""
        self._config = config
        self._size = 1 if dedicated else config.pool_size
        self._standby = standby
        self._last_address = url.hosts[0]

    def take_ready(self, settings: bytes, prepared: bytes) -> ServerConnection | None:
        """An idle connection that can run a statement without any preparation."""
        if self.busy < self._size:
            for index in range(len(self.idle) - 1, -1, -1):
                server = self.idle[index]
                if server.fenced and server.can_run(prepared) and server.settings == settings:
                    self.busy += 1
                    return self.idle.pop(index)
        return None

    async def take(self, settings: bytes, urgent: bool, waits_for_server: bool = True) -> ServerConnection:
        """An `urgent` caller already holds another connection. It skips the queue, where it could deadlock."""
        if self.busy >= self._size and (self.dedicated or not urgent):
            await self._wait()
        else:
            self.busy += 1
        try:
            return await self._idle_or_new(settings, waits_for_server)
        except BaseException:
            self._free_slot()
            raise

    async def _idle_or_new(self, settings: bytes, waits_for_server: bool) -> ServerConnection:
        """If the server is full, wait for another router to release a connection."""
        deadline = monotonic() + self._config.queue_timeout
        while True:
            self.idle = [server for server in self.idle if not server.closed]
            for index in range(len(self.idle) - 1, -1, -1):
                if index == 0 or self.idle[index].settings == settings:
                    return self.idle.pop(index)
            if self.dedicated:
                raise SqlError(CONNECTION_FAILURE, f'lost the connection to shard "{self.shard}" that held the session\'s state')
            server = await self._connect_unless_full(waits_for_server and monotonic() < deadline)
            if server is not None:
                return server
            await asyncio.sleep(_RETRY_S * (1 + self.busy))

    async def _connect_unless_full(self, may_retry: bool) -> ServerConnection | None:
        try:
            return await self.connect()
        except SqlError as error:
            if error.sqlstate != TOO_MANY_CONNECTIONS or not may_retry:
                raise
        return None

    async def _wait(self) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.waiters.append(waiter)
        try:
            await asyncio.wait([waiter], timeout=self._config.queue_timeout)
            if not waiter.done():
                hint = "Shorten transactions, or raise database.pool_size."
                raise SqlError(TOO_MANY_CONNECTIONS, f'timed out waiting for a connection to shard "{self.shard}"', hint)
        except BaseException:
            if waiter.done():
                self._free_slot()
            else:
                self.waiters.remove(waiter)
            raise

    async def connect(self, checks_password: bool = False) -> ServerConnection:
        """Open a connection outside the pool. With `checks_password`, use the client's own password even if a newer one is known."""
        url = self.url
        current_password = self.current_password
        if current_password is not None and not checks_password:
            url = url._replace(password=current_password())
        if monotonic() < self.failed_at + _FAIL_FAST_S:
            raise SqlError(CANNOT_CONNECT, self.failure, "The statement was not run. Retry it.")
        started_at = monotonic()
        try:
            server = await connect(self.shard, url, self._config.connect_timeout, self._standby, self._last_address)
        except SqlError as error:
            if error.sqlstate == CANNOT_CONNECT:
                self.failed_at, self.failure = monotonic(), error.message
                self.failed_pools[self.shard] = self
            raise
        except asyncio.CancelledError:
            # Clients whose timeout is below `connect_timeout` would otherwise never fall back to the primary.
            if self._standby and monotonic() - started_at >= _SLOW_REPLICA_S:
                self.failed_at, self.failure = monotonic(), "the replica is slow to accept connections"
            raise
        self.failed_at = -1e9
        self.failed_pools.pop(self.shard, None)
        self._last_address = server.address
        self.opened.append(server)
        return server

    def abandon(self, address: tuple[str, int]) -> None:
        """Close the connections to a frozen host, and try the shard's other hosts first."""
        for server in self.opened:
            if server.address == address:
                server.error = SqlError(CONNECTION_FAILURE, f"{address[0]}:{address[1]} has stopped responding")
                server.close()
        for host in self.url.hosts:
            if host != address and self._last_address == address:
                self._last_address = host

    def put(self, server: ServerConnection) -> None:
        is_clean = server.synced and server.status == wire.IDLE
        may_keep = server.reusable or self.dedicated
        if server.closed or not may_keep or not is_clean:
            server.close()
        elif self.fencing and server.fenced:
            self._unlock_fence(server)
            return
        else:
            server.has_read = server.has_written = False
            server.idle_sweeps = 0
            if len(server.prepared) > _PREPARED_MAX and not self.dedicated:
                server.settings = None  # the next user resets the session
            self.idle.append(server)
        self._free_slot()

    def hand_over(self, other: Pool) -> None:
        """Count one connection that is in use against another pool."""
        self._free_slot()
        other.busy += 1

    def _unlock_fence(self, server: ServerConnection) -> None:
        """Separate from `put`, because a compiled function allocates its closure on every call."""
        server.fenced = False
        server.send(wire.query(b"SELECT " + UNLOCK_FENCE)).add_done_callback(lambda _: self._unlocked(server))

    def _unlocked(self, server: ServerConnection) -> None:
        try:
            server.result()
        except SqlError:
            server.close()
        self.put(server)

    def _free_slot(self) -> None:
        if self.busy <= self._size and self.waiters:
            self.waiters.popleft().set_result(None)
        else:
            self.busy -= 1

    def set_fencing(self, fencing: bool) -> None:
        """While fencing, idle connections must not hold the fence lock."""
        self.fencing = fencing
        if fencing:
            idle, self.idle = self.idle, []
            self.busy += len(idle)
            for server in idle:
                self.put(server)

    def sweep(self, close_all: bool = False) -> None:
        """Close connections that have been idle for too long. Call it once a second."""
        self.opened = [server for server in self.opened if not server.closed]
        for server in self.opened:
            server.silent_sweeps += 1
        for server in [] if self.dedicated else self.idle:
            server.idle_sweeps += 1
            if close_all or server.idle_sweeps > self._config.idle_timeout:
                server.close()
        self.idle = [server for server in self.idle if not server.closed]
