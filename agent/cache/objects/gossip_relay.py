"""Writes to the tiers the invalidations that their sender could not: it is in a region that shares no tier, or its tier was failing.

Every agent receives them, so a short lease per namespace selects the one that writes. The others keep theirs for several leases, in case
that agent dies or has missed one. Writing one twice is harmless. Without a reachable tier, every agent queues them.
"""

import asyncio
import secrets
from collections import deque
from typing import Final

from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.store import Namespace
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import TOKEN_MAX, Key, Purge, TierError, Wait
from agent.runtime.task_set import TaskSet

LEASE_MS: Final = 1_000
KEEP_S: Final = 3.0
POLL_S: Final = 0.1
LEASE_KEY: Final = b""
"""No object has this key."""


class GossipRelay:
    """Passes gossiped invalidations to the queues that also hold this agent's own."""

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
