"""Redis server-assisted client-side caching on the connections that read values (RESP3, CLIENT TRACKING, default mode, OPTIN).

Each connection enables tracking when it opens, and precedes cacheable reads with CLIENT CACHING YES. The server then sends one invalidation
on that connection when the key changes, expires, is evicted or migrates. Default mode reports only keys that were read, whereas broadcast
mode would send every write to every agent. `agent.cache.objects.core.guards` decides which copies are valid.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from agent.cache.objects.core.guards import Guard, Guards, PendingRead, TrackingToken

HELLO: Final = ("CLIENT", "TRACKING", "ON", "OPTIN")
"""Sent once per connection."""
REMEMBER: Final = b"*3\r\n$6\r\nCLIENT\r\n$7\r\nCACHING\r\n$3\r\nYES\r\n"
"""CLIENT CACHING YES, sent immediately before a cacheable read."""


class Wire(Protocol):
    """The connection interface that tracking uses. Each reconnection is a new object."""

    def call(self, *words: bytes | str | int) -> asyncio.Future[Any]:
        """Send a command. Replies arrive in command order."""
        ...


class Tracker:
    """Tracks one tier's invalidations. The Redis client reports connection events; the cache calls `begin`, `end` and `trusts`.

    `changed` receives the invalidated keys. `beat_s` is the heartbeat interval per connection.
    """

    def __init__(self, guards: Guards, beat_s: float, changed: Callable[[Sequence[bytes]], None]) -> None:
        self.guards = guards
        self.refusals = 0
        """Connections on which tracking was refused, by an old server or an ACL without CLIENT."""
        self.refusal = ""
        self.is_paused = False
        """Whether new reads go untracked, so that the server's table stops growing."""
        self.on_refused: Callable[[str], None] = lambda text: None
        """Called with each new refusal message."""
        self._beat_s = beat_s
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._connections: dict[Wire, Guard] = {}
        self._timers: dict[Wire, asyncio.Handle] = {}

    # -- called by the Redis client

    def up(self, connection: Wire, name: str, sent_at: float) -> None:
        """Record that the tracking command sent at loop time `sent_at` succeeded."""
        guard = self._connections[connection] = Guard(name)
        self.guards.confirm(guard, sent_at)
        self._timers[connection] = self._loop.call_later(self._beat_s, self._beat, connection, guard)

    def refused(self, text: str) -> None:
        """Record that the server refused tracking. Values read on that connection are not cached."""
        self.refusals += 1
        if text[:200] != self.refusal:
            self.refusal = text[:200]
            self.on_refused(self.refusal)

    def lost(self, connection: Wire) -> None:
        guard = self._connections.pop(connection, None)
        if guard is not None:
            self._timers.pop(connection).cancel()
            self.guards.lose(guard)

    def renew(self, connection: Wire) -> None:
        """Invalidate everything read on a connection whose server may miss changes. Trust resumes after the next heartbeat."""
        guard = self._connections.get(connection)
        if guard is not None:
            self.lost(connection)
            fresh = self._connections[connection] = Guard(guard.name)
            self._timers[connection] = self._loop.call_soon(self._beat, connection, fresh)

    def push(self, connection: Wire, message: Sequence[Any]) -> None:
        """Handle a push message, in order with the replies."""
        if len(message) != 2 or message[0] != b"invalidate":
            return
        keys = message[1]
        if keys is None:
            guard = self._connections.get(connection)
            if guard is not None:
                self.guards.flush(guard)
        else:
            self.guards.change(keys)
            self._changed(keys)

    def begin_read(self, key: bytes, connection: Wire) -> bool:
        """Register a read that is about to be sent, and return whether the server should track its key."""
        if not self.guards.wants(key):
            return False
        guard = None if self.is_paused else self._connections.get(connection)
        self.guards.begin_read(key, guard)
        return guard is not None

    def failed(self, key: bytes) -> None:
        """Record that a read of the key failed."""
        self.guards.invalidate_reads(key)

    def is_unchanged(self, read: PendingRead, connection: Wire) -> bool:
        """Return whether the connection tracks the key of an unfinished read, and has reported no change."""
        guard = self._connections.get(connection)
        return guard is not None and guard is read.guard and guard.epoch == read.epoch and not read.dirty

    # -- called by the cache

    def begin(self, key: bytes) -> PendingRead:
        """Before a read (`Guards.begin`)."""
        return self.guards.begin(key)

    def end(self, mark: PendingRead) -> TrackingToken | None:
        """After a read (`Guards.end`)."""
        return self.guards.end(mark)

    def trusts(self, token: TrackingToken) -> bool:
        return self.guards.trusts(token, self._loop.time())

    # -- status

    def connection_counts(self) -> tuple[int, int]:
        """Return the numbers of trusted and total connections."""
        now = self._loop.time()
        return sum(self.guards.is_valid(guard, now) for guard in self._connections.values()), len(self._connections)

    def close(self) -> None:
        for connection in list(self._connections):
            self.lost(connection)

    def _beat(self, connection: Wire, guard: Guard) -> None:
        """Send a heartbeat. Its reply proves that all earlier invalidations have arrived; without one, trust expires at the horizon."""
        sent_at = self._loop.time()
        self._timers[connection] = self._loop.call_later(self._beat_s, self._beat, connection, guard)

        def on_reply(reply: asyncio.Future[Any]) -> None:
            if (
                not reply.cancelled()
                and reply.exception() is None
                and reply.result() == b"PONG"
                and self._connections.get(connection) is guard
            ):
                self.guards.confirm(guard, sent_at)

        connection.call("PING").add_done_callback(on_reply)
