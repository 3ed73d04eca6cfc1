"""Keeps L1 in step with the tiers' purge logs, and checks the tiers' records against them.

The agent follows the log of each namespace that it uses, so it can judge a record in memory if it has seen every purge since that
record's stamp. For an older record, it looks the tags up in the tier.

After a gap in the log, the agent looks up every tag in L1. That can take many round trips, so reads from the tier do not wait for it.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import Namespace, ObjectStore
from agent.cache.redis.interfaces import Purge, Tier, TierError
from agent.cache.redis.purge_log import PurgeFollower, PurgeWriter
from agent.core.clocks.hybrid import SKEW_MAX_MS, make

RETENTION_MS: Final = 366 * 86_400_000
"""How long a tier keeps a purge, which exceeds the maximum object lifetime."""
CHECKED_MAX: Final = 4_096
LOOKUP_TAGS_MAX: Final = 512


class _Subscription:
    """Applies one namespace's purges from one tier."""

    def __init__(
        self, store: ObjectStore, namespace: Namespace, writer: PurgeWriter, nearer: PurgeFollower | None, wall_s: Callable[[], float]
    ) -> None:
        self.follower = PurgeFollower(writer, namespace.name, self, nearer)
        self._store = store
        self._namespace = namespace
        self._writer = writer
        self._wall_s = wall_s
        self._is_nearest = nearer is None
        self._unseen = 0
        """Purges up to this stamp may not have been delivered."""
        self._checked: set[bytes] = set()
        """Tags that were looked up while the newest unknown purge was `_checked_below`."""
        self._checked_below = 0
        self._needs_recheck = False
        """Whether L1 may hold objects that an undelivered purge covers."""
        self._rechecking: asyncio.Task[None] | None = None

    def stop(self) -> None:
        self.follower.stop()
        if self._rechecking is not None:
            self._rechecking.cancel()

    def on_purge(self, purge: Purge) -> None:
        self._store.purge(self._namespace, purge.tag.encode("latin-1", "replace"), purge.stamp)

    async def on_gap(self) -> None:
        self._unseen = max(self._unseen + 1, make(int(self._wall_s() * 1000) + SKEW_MAX_MS))
        if self.follower.has_tried:  # reads wait for the first attempt
            self._store.doubt_reads()
        self._needs_recheck = True
        newest, _ = await asyncio.gather(self._writer.tier.newest_stamp(self._namespace.name), self._look_up([b""]))
        self._unseen = max(self._unseen, newest)  # a writer's clock may be further ahead

    def on_caught_up(self, read_at: float) -> None:
        if self._rechecking is not None and not self._rechecking.done():
            return
        tags = list(self._namespace.tags.names()) if self._needs_recheck else []
        self._needs_recheck = False
        if tags:
            self._rechecking = asyncio.get_running_loop().create_task(self._recheck_l1(tags, read_at))
        else:
            self._confirm_l1(read_at)

    async def _recheck_l1(self, tags: list[bytes], read_at: float) -> None:
        try:
            await self._look_up(tags)
        except TierError:
            self._needs_recheck = True  # after the next read of the log
        else:
            self._confirm_l1(read_at)

    def _confirm_l1(self, read_at: float) -> None:
        if self._is_nearest:
            self._namespace.purges_read_at = read_at

    def on_loss(self) -> None:
        known = self._namespace.purges
        if widest := max(known.all, known.forgotten):
            self._writer.add(self._namespace.name, Purge("", widest))
        for tag, stamp in known.named.items():
            self._writer.add(self._namespace.name, Purge(tag.decode("latin-1"), stamp))

    async def valid(self, records: Sequence[Record]) -> list[bool]:
        """Return whether each record is unaffected by every purge. Raises TierError."""
        unknown_below = max(self._unseen, self._namespace.purges.forgotten)
        if unknown_below != self._checked_below or len(self._checked) > CHECKED_MAX:
            self._checked, self._checked_below = set(), unknown_below
        checked = self._checked
        old_tags = {tag for record in records if record.version.newest <= unknown_below for tag in record.tags}
        stamps = await self._look_up(list(old_tags - checked))
        checked.update(tag for tag, stamp in stamps.items() if not stamp or tag in self._namespace.purges.named)
        return [
            not self._store.purged(self._namespace, record) and all(record.version.newest > stamps.get(tag, 0) for tag in record.tags)
            for record in records
        ]

    async def _look_up(self, tags: list[bytes]) -> dict[bytes, int]:
        """Fetch and apply the last purge of each tag. Raises TierError."""
        name = self._namespace.name
        stamps: dict[bytes, int] = {}
        for at in range(0, len(tags), LOOKUP_TAGS_MAX):
            batch = tags[at : at + LOOKUP_TAGS_MAX]
            texts = [tag.decode("latin-1") for tag in batch]
            unsent = [self._writer.pending_stamp(name, text) for text in texts]
            found = await self._writer.tier.last_purges(name, texts)
            for tag, in_tier, pending in zip(batch, found.stamps, unsent, strict=True):
                stamps[tag] = max(in_tier, pending)
                self._store.purge(self._namespace, tag, stamps[tag])
        return stamps


class Purges:
    """One agent's purges of objects. `stores(namespace)` lists the tiers that hold a namespace, nearest first."""

    def __init__(
        self,
        store: ObjectStore,
        tiers: Sequence[Tier],
        stores: Callable[[Namespace], Sequence[Tier]],
        horizon_s: float,
        wall_s: Callable[[], float],
    ) -> None:
        self.writers = {tier.name: PurgeWriter(tier, RETENTION_MS) for tier in tiers}
        self.is_streamed: Callable[[Namespace], bool] = lambda namespace: False
        """Returns whether the stream between regions brings the namespace's purges to L2."""
        self._store = store
        self._stores = stores
        self.horizon_s = horizon_s
        self._wall_s = wall_s
        self._loop = asyncio.get_running_loop()
        self._subscriptions: dict[str, dict[str, _Subscription]] = {}
        """By namespace and tier, nearest first."""

    async def newest_stamp(self, namespace: Namespace) -> int:
        """Return the stamp that a purge needs to cover every earlier write, as far as the agent and its reachable tiers know."""
        stamps = await asyncio.gather(*(_newest_in(tier, namespace) for tier in self._stores(namespace)))
        return max(namespace.newest, namespace.purges.newest + 1, *stamps)

    async def send(self, namespace: Namespace, purge: Purge) -> list[str]:
        """Send a purge to the namespace's tiers, and return those that failed with the reason. They get it when they recover."""
        tiers = self._stores(namespace)
        reasons = await asyncio.gather(*(self.writers[tier.name].send(namespace.name, purge) for tier in tiers))
        return [f"{tier.name} {reason}" for tier, reason in zip(tiers, reasons, strict=True) if reason]

    async def prepare(self, namespace: Namespace, tier: Tier) -> None:
        """Read the tier's log if that was not done within the horizon. Call this before reading records. Raises TierError."""
        if namespace.qualified is not None:
            await self.prepare(namespace.qualified, tier)
        subscriptions = self._of(namespace)
        if tier.name not in subscriptions:
            return
        follower = subscriptions[tier.name].follower
        if self._loop.time() - follower.read_at > self.horizon_s:
            failure = await follower.catch_up()
            if failure is not None and namespace.policy.coherence != "ttl":
                raise TierError(failure.reason, failure.detail, failure.why)
        for other in subscriptions.values():
            # On first use, no agent of this region may have copied the farther tier's purges yet.
            if not other.follower.has_tried and not self.is_streamed(namespace):
                await other.follower.catch_up()

    async def valid(self, namespace: Namespace, tier: Tier, records: Sequence[Record]) -> list[bool]:
        """Return whether each of the tier's records can be shown to be unaffected by purges. Raises TierError."""
        verdicts = await self._valid_under(namespace, tier, records)
        if namespace.qualified is None:
            return verdicts
        qualified_verdicts = await self._valid_under(namespace.qualified, tier, records)
        return [all(both) for both in zip(verdicts, qualified_verdicts, strict=True)]

    async def _valid_under(self, namespace: Namespace, tier: Tier, records: Sequence[Record]) -> list[bool]:
        subscription = self._of(namespace).get(tier.name)
        if subscription is None:
            now_ms = int(self._wall_s() * 1000)
            return [self._store.accepts_from_peer(namespace, record, now_ms) for record in records]
        if not any(record.tags for record in records):
            return [not self._store.purged(namespace, record) for record in records]
        return await subscription.valid(records)

    def poll(self) -> list[asyncio.Task[TierError | None]]:
        """Start reading the logs of the namespaces in use."""
        reads = []
        for namespace in self._store.namespaces.values():
            if namespace.items or namespace.name in self._subscriptions:
                reads += [subscription.follower.poll() for subscription in self._of(namespace).values()]
        return reads

    async def drain(self, timeout_s: float) -> int:
        """Wait for the unsent purges, and return the number that remain."""
        return sum(await asyncio.gather(*(writer.drain(timeout_s) for writer in self.writers.values())))

    def stop(self) -> None:
        for writer in self.writers.values():
            writer.stop()
        for subscriptions in self._subscriptions.values():
            for subscription in subscriptions.values():
                subscription.stop()

    def _of(self, namespace: Namespace) -> dict[str, _Subscription]:
        subscriptions = self._subscriptions.get(namespace.name)
        if subscriptions is None:
            subscriptions = self._subscriptions[namespace.name] = {}
            nearer = None
            for tier in self._stores(namespace):
                subscription = _Subscription(self._store, namespace, self.writers[tier.name], nearer, self._wall_s)
                subscriptions[tier.name] = subscription
                nearer = subscription.follower
        return subscriptions


async def _newest_in(tier: Tier, namespace: Namespace) -> int:
    try:
        return await tier.newest_stamp(namespace.name)
    except TierError:
        return 0
