"""Invalidation by gossip: sending this agent's invalidations, and relaying those of other agents to the tiers."""

import asyncio
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from agent.cache.objects.core import invalidation
from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.store import Namespace
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import TOKEN_MAX, Key, Purge, TierError, Wait
from agent.runtime.task_set import TaskSet

WAIT_S_MAX: Final = 5.0
"""Half of the SDKs' timeout."""
FLUSH_S: Final = 0.005

Broadcast = Callable[[str, bytes, bytes, bool], None]
"""Gossips an invalidation (kind, host, value, `is_for_tiers`)."""
LEASE_MS: Final = 1_000
KEEP_S: Final = 3.0
POLL_S: Final = 0.1
LEASE_KEY: Final = b""
"""No object has this key."""


class GossipSender:
    """Sends invalidations to the cluster, and slows the writers whose invalidations cannot travel any other way.

    `is_alone` returns whether the cluster has no other live member, and `on_sent` counts a message.
    """

    def __init__(self, broadcast: Broadcast, is_alone: Callable[[], bool], on_sent: Callable[[], None]) -> None:
        self._broadcast = broadcast
        self._is_alone = is_alone
        self._on_sent = on_sent
        self._outbox = invalidation.outbox()
        self._loop = asyncio.get_running_loop()
        self._flushing: asyncio.Task[None] | None = None

    def offer(self, message: Invalidation) -> None:
        """Send a write's invalidation that also travels another way, unless it is too large or too many are waiting."""
        if invalidation.fits(message):
            self._outbox.offer(message.namespace, message.key, message)
            self._flush_soon()

    def deliver(self, message: Invalidation) -> Awaitable[str] | None:
        """Send a write's invalidation that must arrive. Returns an awaitable if the writer must slow down."""
        if self._is_alone() or not invalidation.fits(message):
            self.send_now(message)
            return None
        self._outbox.put(message.namespace, message.key, message)
        self._flush_soon()
        wait_s = min(self._outbox.excess_s, WAIT_S_MAX)
        return asyncio.sleep(wait_s, "") if wait_s else None

    def send_now(self, message: Invalidation) -> None:
        """If its key or tag does not fit in a packet, a purge of the namespace replaces the invalidation."""
        if not invalidation.fits(message):
            message = invalidation.widened(message)
        self._broadcast(*invalidation.encode(message), message.is_for_tiers)
        self._on_sent()

    async def drain(self, timeout_s: float) -> int:
        """Wait for the queued invalidations, and return the number that remain."""
        if self._flushing is not None:
            await asyncio.wait([self._flushing], timeout=timeout_s)
        return len(self._outbox)

    def close(self) -> None:
        if self._flushing is not None:
            self._flushing.cancel()

    def _flush_soon(self) -> None:
        if self._flushing is None or self._flushing.done():
            self._flushing = self._loop.create_task(self._flush())

    async def _flush(self) -> None:
        while True:
            for message in self._outbox.due(self._loop.time()):
                self.send_now(message)
            if not self._outbox:
                return
            await asyncio.sleep(max(self._outbox.wait_s(self._loop.time()), FLUSH_S))


class GossipRelay:
    """Writes to the tiers the invalidations that their sender could not: it is in a region that shares no tier, or its tier was failing.

    Every agent receives them, so a short lease per namespace selects the one that writes. The others keep theirs for several leases, in
    case that agent dies or has missed one. Writing one twice is harmless. Without a reachable tier, every agent queues them. Passes
    gossiped invalidations to the queues that also hold this agent's own.
    """

    def __init__(self, service: ObjectService) -> None:
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._token = 1 + secrets.randbelow(TOKEN_MAX)
        self._waiting: dict[str, deque[tuple[float, Invalidation]]] = {}
        """By namespace, with the time of arrival."""
        self._tasks = TaskSet()

    def add(self, namespace: Namespace, message: Invalidation) -> None:
        if namespace.name not in self._waiting:
            self._waiting[namespace.name] = deque()
            self._tasks.start(self._run(namespace))
        self._waiting[namespace.name].append((self._loop.time(), message))

    def flush(self) -> None:
        """Queue everything without waiting for a lease."""
        for name in self._waiting:
            self._write(self._service.store.namespaces[name])

    def close(self) -> None:
        self._tasks.cancel()

    async def _run(self, namespace: Namespace) -> None:
        waiting = self._waiting[namespace.name]
        while waiting:
            lease_left_s = await self._acquire(namespace)
            if not lease_left_s:
                self._write(namespace)
            while waiting and waiting[0][0] < self._loop.time() - KEEP_S:
                waiting.popleft()
            await asyncio.sleep(max(lease_left_s, POLL_S))
        del self._waiting[namespace.name]

    async def _acquire(self, namespace: Namespace) -> float:
        """Return 0.0 if this agent must write, or else the seconds left on another agent's lease."""
        nearest = self._service.stores(namespace)[0]
        try:
            result = await nearest.get_or_lease(Key(namespace.name, LEASE_KEY), self._token, LEASE_MS)
        except TierError:
            return 0.0
        return min(result.left_ms, LEASE_MS) / 1000 if isinstance(result, Wait) else 0.0

    def _write(self, namespace: Namespace) -> None:
        service = self._service
        waiting = self._waiting[namespace.name]
        for tier in service.stores(namespace):
            for _, message in waiting:
                if message.version is not None:
                    service.queues[tier.name].invalidate(Key(namespace.name, message.key), message.version, is_relayed=True)
                else:
                    service.purges.writers[tier.name].add(namespace.name, Purge(message.tag.decode("latin-1"), message.stamp))
        waiting.clear()
