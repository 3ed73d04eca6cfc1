"""Writes and follows a tier's log of purges, for objects and HTTP responses alike.

A purge is a tag and a stamp. It invalidates every value with that tag whose load began at or before the stamp. Purges commute and are
idempotent, so they can be batched, repeated and copied between tiers freely.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final, Protocol

from agent.cache.redis.interfaces import FAILOVER_WINDOW_S, LOG_END, Continuity, Purge, Tier, TierError
from agent.core.clocks.hybrid import physical_ms
from agent.runtime.shielding import shielded

BATCH_MAX: Final = 256
PENDING_MAX: Final = 65_536
"""Maximum unsent purges per namespace. One purge of the whole namespace replaces more."""
RECENT_MAX: Final = 8_192
RETRY_S: Final = 0.25


class PurgeWriter:
    """Sends purges to one tier until it accepts them, and repeats the latest ones after a failover.

    `widest_tag(namespace)` matches all of a namespace's values. `on_attempt` gets each batch's size and its failure reason, if any.
    With `restamps`, a purge is raised above the tier's values if another clock is ahead of ours.
    """

    def __init__(
        self,
        tier: Tier,
        retention_ms: int,
        widest_tag: Callable[[str], str] = lambda namespace: "",
        on_attempt: Callable[[int, str], None] = lambda count, reason: None,
        *,
        restamps: bool = False,
    ) -> None:
        self.tier = tier
        self.retention_ms = retention_ms
        self.widest_tag = widest_tag
        self._on_attempt = on_attempt
        self._restamps = restamps
        self._pending: dict[str, dict[str, int]] = {}
        """Stamps by namespace and tag."""
        self._recent: deque[tuple[float, str, Purge]] = deque(maxlen=RECENT_MAX)
        self._sending: asyncio.Task[None] | None = None
        tier.on_failover(self._repeat_recent)

    def __len__(self) -> int:
        return sum(map(len, self._pending.values()))

    def pending_stamp(self, namespace: str, tag: str) -> int:
        """The stamp of the tag's unsent purge, or 0."""
        return self._pending.get(namespace, {}).get(tag, 0)

    def add(self, namespace: str, purge: Purge) -> None:
        """Send a purge in the background."""
        pending = self._pending.setdefault(namespace, {})
        pending[purge.tag] = max(purge.stamp, pending.get(purge.tag, 0))
        if len(pending) > PENDING_MAX:
            self._pending[namespace] = {self.widest_tag(namespace): max(pending.values())}
        if self._sending is None or self._sending.done():
            self._sending = asyncio.get_running_loop().create_task(self._send_until_accepted())

    async def send(self, namespace: str, purge: Purge) -> str:
        """Send a purge now. If that fails, return the reason and retry in the background."""
        try:
            await self._append(namespace, [purge])
        except BaseException as error:
            self.add(namespace, purge)
            if not isinstance(error, TierError):
                raise
            return error.reason
        return ""

    async def flush(self) -> str:
        """Try to send everything that is pending now, and return a reason if some of it remains."""
        reasons = await asyncio.gather(*(self._flush_namespace(namespace) for namespace in self._pending))
        return next(filter(None, reasons), "")

    async def drain(self, timeout_s: float) -> int:
        """Wait until the tier has every purge, and return the number that it still lacks after the timeout."""
        if self._sending is not None:
            await asyncio.wait([self._sending], timeout=timeout_s)
        return len(self)

    def stop(self) -> None:
        if self._sending is not None:
            self._sending.cancel()

    async def _send_until_accepted(self) -> None:
        while self._pending:
            if await self.flush():
                await asyncio.sleep(RETRY_S)

    async def _flush_namespace(self, namespace: str) -> str:
        for _ in range(0, len(self._pending.get(namespace, ())), BATCH_MAX):
            oldest = islice(self._pending.get(namespace, {}).items(), BATCH_MAX)
            batch = [Purge(tag, stamp) for tag, stamp in oldest]
            if not batch:
                break
            try:
                await self._append(namespace, batch)
            except TierError as error:
                return error.reason
            self._settle(namespace, batch)
        return ""

    def _settle(self, namespace: str, batch: list[Purge]) -> None:
        pending = self._pending.get(namespace, {})
        for purge in batch:
            if pending.get(purge.tag) == purge.stamp:
                del pending[purge.tag]
        if not pending:
            self._pending.pop(namespace, None)

    async def _append(self, namespace: str, batch: list[Purge]) -> None:
        try:
            await self.tier.append_purges(namespace, await self._restamped(namespace, batch), self.retention_ms)
        except TierError as error:
            self._on_attempt(len(batch), error.reason)
            raise
        self._on_attempt(len(batch), "")
        now = time.monotonic()
        self._recent.extend((now, namespace, purge) for purge in batch)
        while self._recent[0][0] < now - FAILOVER_WINDOW_S:
            self._recent.popleft()

    async def _restamped(self, namespace: str, batch: list[Purge]) -> list[Purge]:
        newest = await self.tier.newest_stamp(namespace) if self._restamps else 0
        if physical_ms(newest) <= time.time() * 1000:
            return batch
        return [Purge(purge.tag, max(purge.stamp, newest)) for purge in batch]

    def _repeat_recent(self) -> None:
        for _, namespace, purge in self._recent:
            self.add(namespace, purge)


class PurgeSubscriber(Protocol):
    """The cache that applies one namespace's purges from one tier."""

    def on_purge(self, purge: Purge) -> None: ...

    async def on_gap(self) -> None:
        """Handle purges that will not be delivered, and can only be looked up by tag. May raise TierError, and is then called again."""

    def on_caught_up(self, read_at: float) -> None:
        """Note that every purge which the tier had at this loop time has been delivered."""

    def on_loss(self) -> None:
        """Handle the tier's loss of purges that it had delivered."""


class PurgeFollower:
    """Follows one namespace's log in the tier of `writer`.

    With `nearer`, it also copies the log to that follower's tier. A record in the nearer tier can then be checked there alone.
    """

    def __init__(self, writer: PurgeWriter, namespace: str, subscriber: PurgeSubscriber, nearer: PurgeFollower | None = None) -> None:
        self.writer = writer
        self.tier = writer.tier
        self.read_at = float("-inf")
        """The subscriber has every purge that the tier had at this loop time."""
        self.has_tried = False
        self._namespace = namespace
        self._subscriber = subscriber
        self._nearer = nearer
        self._position = LOG_END
        self._relayed = 0
        self._reading: asyncio.Task[TierError | None] | None = None

    @property
    def has_read(self) -> bool:
        return self._position != LOG_END

    def poll(self) -> asyncio.Task[TierError | None]:
        """Start reading the log, unless that is in flight. The task's result is its failure, if any."""
        if self._reading is None or self._reading.done():
            self._reading = asyncio.get_running_loop().create_task(self._try_to_read())
        return self._reading

    async def catch_up(self) -> TierError | None:
        """Read the log to its end, and return the failure if that was impossible."""
        return await shielded(self.poll())

    def stop(self) -> None:
        if self._reading is not None:
            self._reading.cancel()

    async def _try_to_read(self) -> TierError | None:
        try:
            await self._read()
        except TierError as error:
            return error
        finally:
            self.has_tried = True
        return None

    async def _read(self) -> None:
        while True:
            sent_at = asyncio.get_running_loop().time()
            page = await self.tier.read_purges(self._namespace, self._position)
            if page.continuity is Continuity.LOST:
                self._subscriber.on_loss()
            for purge in page.purges:
                self._subscriber.on_purge(purge)
            if page.continuity is not Continuity.COMPLETE:
                await self._subscriber.on_gap()
            self._position, self._relayed = page.position, page.relayed
            if page.is_last:
                break
        self.read_at = sent_at
        self._subscriber.on_caught_up(sent_at)
        if self._nearer is not None and self._nearer._relayed < self._position:
            await self._relay_to(self._nearer)

    async def _relay_to(self, nearer: PurgeFollower) -> None:
        """Copy the entries that no agent of the region has copied yet."""
        if await nearer.catch_up() is not None:
            return
        position = nearer._relayed
        while position < self._position:
            page = await self.tier.read_purges(self._namespace, position)
            purges = list(page.purges)
            if page.continuity is not Continuity.COMPLETE and page.trimmed_stamp:
                purges.append(Purge(self.writer.widest_tag(self._namespace), page.trimmed_stamp))
            for purge in purges:
                self._subscriber.on_purge(purge)
            await nearer.tier.append_purges(self._namespace, purges, nearer.writer.retention_ms, relayed=page.position)
            position = nearer._relayed = page.position
            if page.is_last:
                break
