"""Shows that purge ledgers are unchanged with one command per connection, however many namespaces an agent follows.

A ledger is read with client tracking, so the server reports its next change on that connection, whoever makes it. A connection delivers in
order: once a later command has its reply, every earlier change has been reported. Readers that ask at the same time share that command.

The command reads the head of each ledger in turn. That keeps the ledgers from looking unused to the server's eviction policy, and fails
wherever a full read would. Without tracking, each ledger is read in full.
"""

import asyncio
from collections.abc import Awaitable, Callable

from hiredis import ReplyError

from agent.cache.objects.core.guards import PendingRead
from agent.cache.redis import purge_ledger
from agent.cache.redis.breaker import CLOSED
from agent.cache.redis.client import Client
from agent.cache.redis.connection import Connection
from agent.cache.redis.interfaces import PurgePage, TierError
from agent.runtime.shielding import shielded
from agent.runtime.task_set import TaskSet


class _Watched:
    """A ledger whose log ended at `page` when it was read. `read` stays open, so that a change marks it."""

    def __init__(self, read: PendingRead, page: PurgePage) -> None:
        self.read = read
        self.page = page
        self.checked_at = 0.0


class LedgerWatch:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._watched: dict[bytes, _Watched] = {}
        self._unsent: dict[Connection, tuple[list[_Watched], asyncio.Task[TierError | None]]] = {}
        """The ledgers that wait for each connection's next check, and that check."""
        self._checks = TaskSet()

    async def read(self, ledger: bytes, read_page: Callable[[], Awaitable[PurgePage]]) -> PurgePage:
        """Read a page, and watch the ledger if that is its last. Raises TierError."""
        tracker = self._client.node_pool.tracker
        if tracker is None:
            return await read_page()
        read = tracker.begin(ledger)
        try:
            page = await read_page()
        except BaseException:
            tracker.guards.discard(read)
            raise
        self.forget(ledger)
        if page.is_last:
            self._watched[ledger] = _Watched(read, page)
        else:
            tracker.guards.discard(read)
        return page

    def forget(self, ledger: bytes) -> None:
        watched, tracker = self._watched.pop(ledger, None), self._client.node_pool.tracker
        if watched is not None and tracker is not None:
            tracker.guards.discard(watched.read)

    async def last_page(self, ledger: bytes, position: int) -> PurgePage | None:
        """Return the page that was read last if the log still ends with it at `position`, or None if unknown. Raises TierError."""
        watched = self._watched.get(ledger)
        if watched is None or watched.page.position != position or (connection := self._connection_of(watched)) is None:
            return None
        if connection not in self._unsent:
            self._unsent[connection] = [], self._checks.start(self._check(connection))
        waiting, check = self._unsent[connection]
        waiting.append(watched)
        failure = await shielded(check)
        if failure is not None:
            self.forget(ledger)
            if failure.reason == "timeout":  # no time is left for a full read
                raise TierError(failure.reason, failure.detail)
        return watched.page if self._watched.get(ledger) is watched and self._connection_of(watched) is not None else None

    def _connection_of(self, watched: _Watched) -> Connection | None:
        """Return the healthy connection that tracks the ledger, unless it has reported a change."""
        pool = self._client.node_pool
        node = pool.of(watched.read.key)
        if pool.tracker is None or node is None or node.reads.state != CLOSED:
            return None
        return next((connection for connection in node.connections if pool.tracker.is_unchanged(watched.read, connection)), None)

    async def _check(self, connection: Connection) -> TierError | None:
        waiting, _ = self._unsent.pop(connection)
        watched = min(waiting, key=lambda each: each.checked_at)
        watched.checked_at = self._client.now()
        try:
            score = await connection.call("ZSCORE", watched.read.key, purge_ledger.HEAD)
        except TierError as error:
            return error
        if isinstance(score, ReplyError):
            return TierError("protocol", str(score))
        if -float(score or 0) != watched.page.position:
            self.forget(watched.read.key)
        return None
