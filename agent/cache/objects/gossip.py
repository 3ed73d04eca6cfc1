"""Sends this agent's invalidations to the cluster, and slows the writers whose invalidations cannot travel any other way."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from agent.cache.objects.core import invalidation
from agent.cache.objects.core.invalidation import Invalidation

WAIT_S_MAX: Final = 5.0
"""Half of the SDKs' timeout."""
FLUSH_S: Final = 0.005

Broadcast = Callable[[str, bytes, bytes, bool], None]
"""Gossips an invalidation (kind, host, value, `is_for_tiers`)."""


class GossipSender:
    """`is_alone` returns whether the cluster has no other live member, and `on_sent` counts a message."""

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
