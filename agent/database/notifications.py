"""LISTEN. A trigger can notify on any shard, so the clients of one login share a listening connection to each.

A transaction that has notified cannot prepare, so away from the home shard, functions are created with a `pg_notify` that queues. The
router sends the queue after the last shard has committed. It is lost if the router dies just then.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress
from functools import partial
from typing import Protocol

from agent.database.backends import Account, Backends
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.sql.errors import SqlError
from agent.database.sql.quoting import render
from agent.runtime.shielding import shielded


class Subscriber(Protocol):
    def notify(self, message: bytes) -> None: ...

    def disconnect(self, reason: str) -> None: ...


class Notifications:
    def __init__(self, backends: Backends, account: Account) -> None:
        self._backends = backends
        self._account = account
        self._subscribers: dict[str, set[Subscriber]] = defaultdict(set)
        self._servers: dict[str, tuple[ServerConnection, set[str]]] = {}
        self._lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def listen(self, channel: str, subscriber: Subscriber) -> None:
        self._subscribers[channel].add(subscriber)
        if self._task is None:
            self._task = asyncio.create_task(self._maintain())
        try:
            await shielded(self._update())
        except SqlError:
            self.unlisten(channel, subscriber)
            raise

    def unlisten(self, channel: str, subscriber: Subscriber) -> None:
        """An empty channel means all."""
        for name in [channel] if channel else list(self._subscribers):
            self._subscribers[name].discard(subscriber)
            if not self._subscribers[name]:
                del self._subscribers[name]

    def is_listening(self, subscriber: Subscriber) -> bool:
        return any(subscriber in subscribers for subscribers in self._subscribers.values())

    async def _maintain(self) -> None:
        """Follow added shards and those that were down, until nobody listens."""
        try:
            while self._subscribers:
                self._backends.in_use.set()  # keeps the map current
                await asyncio.sleep(0.5)
                with suppress(SqlError):
                    await self._update()
        finally:
            self._task = None
            for shard in list(self._servers):
                self._servers.pop(shard)[0].close()

    async def _update(self) -> None:
        async with self._lock:
            shards = self._backends.shard_names()
            for shard in self._servers.keys() - set(shards):
                self._servers.pop(shard)[0].close()
            for shard in shards:
                try:
                    await self._update_shard(shard)
                except SqlError:
                    if shard == shards[0]:  # LISTEN needs the home shard, and the others follow when they are up
                        raise

    async def _update_shard(self, shard: str) -> None:
        if shard not in self._servers and self._subscribers:
            server = await self._backends.pool(self._account, shard).connect()
            server.on_notification, server.on_close = self._deliver, partial(self._lost, shard)
            self._servers[shard] = server, set()
        if shard in self._servers:
            server, channels = self._servers[shard]
            for channel in channels ^ self._subscribers.keys():
                action = t"UNLISTEN" if channel in channels else t"LISTEN"
                await server.query(render(t"{action:q} {channel:i}").encode())
                channels ^= {channel}

    def _deliver(self, body: bytes) -> None:
        for subscriber in list(self._subscribers.get(wire.read_string(body, 4)[0].decode(), ())):
            subscriber.notify(wire.message(b"A", body))

    def _lost(self, shard: str) -> None:
        """As on one server, a client learns from its own disconnection that it may have missed notifications."""
        if self._servers.pop(shard, None) is not None:
            for subscriber in set().union(*self._subscribers.values()):
                subscriber.disconnect(f'lost the connection that listened on shard "{shard}"')
