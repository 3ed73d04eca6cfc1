"""Publishes this agent's writes and applies invalidations from other agents.

Invalidations arrive by Redis client tracking, gossip and the cross-region stream. The consensus group stores the version floors of
linearizable keys.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from time import perf_counter
from typing import Final

from agent.core.clocks.hybrid import ClockTooFarAheadError, physical_ms
from agent.core.objects import invalidation
from agent.core.objects import record as records
from agent.core.objects.guards import PendingRead, TrackingToken
from agent.core.objects.invalidation import Invalidation
from agent.core.objects.outbox import WrittenOutbox
from agent.core.objects.policy import LOCAL, resolve
from agent.core.objects.store import Namespace
from agent.core.objects.version import Version, VersionError
from agent.objects.interfaces import L3
from agent.objects.purge_stamps import raise_clock
from agent.objects.region_stream import StreamConsumer, StreamPublisher, StreamStats
from agent.objects.service import ObjectService
from agent.objects.stats import CoherenceStats
from agent.runtime.redis.interfaces import Key, Tier
from agent.runtime.redis.tracking import Tracker

FLOOR_MS: Final = 10_000
"""A floor stands for so long in L2: longer than a copy of an older value from L3 can still be on its way there."""
GOSSIP: Final = "gossip"
TRACKING: Final = "tracking"
STREAM: Final = "stream"

Tell = Callable[[str, bytes, bytes], None]
"""Issues an invalidation to all agents: kind, host, value. ValueError: no packet holds it."""


class Watch:
    """A tier that tells of changes. name and key: between keys and the names of their records there."""

    def __init__(self, tier: str, tracker: Tracker, name: Callable[[Key], bytes], key: Callable[[bytes], Key | None]) -> None:
        self.tier = tier
        self.tracker = tracker
        self.name = name
        self.key = key


class Coherence:
    """Of one agent; sets itself up as the service's hooks. `tell`: None without a cluster. `watches`: nearest tier first."""

    def __init__(self, service: ObjectService, tell: Tell | None) -> None:
        self.service = service
        self.stats = CoherenceStats()
        self.watches: list[Watch] = []
        self.speaker: StreamPublisher | None = None
        self.listener: StreamConsumer | None = None
        self.far = StreamStats()
        self._tell = tell
        self._outbox = WrittenOutbox()
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._marks: dict[PendingRead, tuple[Watch, bool]] = {}
        service.on_written = self.on_written
        service.on_purged = self.on_purged
        service.reader.doubted = self.doubted

    def watch(self, watches: list[Watch]) -> None:
        """These tiers tell of changes: what is read from them may be kept."""
        self.watches = watches
        self.service.warrants = self

    def start(self) -> None:
        """The tiers have started."""
        if self.listener is not None:
            self.listener.start()

    def shared(self, part: Namespace) -> bool:
        """Whether other regions' writes to it concern this region."""
        policy = part.policy
        return policy.coherence != "ttl" and policy.affinity != LOCAL and any(tier.name == L3 for tier in self.service.tiers(part))

    def doubted(self, part: Namespace) -> bool:
        """Whether other regions may have replaced what the region's tier has, unheard."""
        return self.listener is not None and not self.listener.trusted and self.shared(part)

    # -- warrants

    def begin(self, key: Key) -> PendingRead:
        part = self.service.open(key.namespace)
        names = [tier.name for tier in self.service.tiers(part)]
        watch = next((watch for watch in self.watches if watch.tier in names), self.watches[0])
        mark = watch.tracker.begin(watch.name(key))
        self._marks[mark] = (watch, self.listener is not None and self.shared(part))
        return mark

    def end(self, mark: PendingRead) -> TrackingToken | None:
        watch, shared = self._marks.pop(mark)
        seal = watch.tracker.end(mark)
        if seal is not None:
            seal.shared = shared
        return seal

    def trusts(self, seal: TrackingToken) -> bool:
        if seal.shared and self.listener is not None and not self.listener.trusted:
            return False
        return self.watches[0].tracker.trusts(seal)

    @property
    def horizon(self) -> float:
        return self.watches[0].tracker.guards.horizon

    def changed(self, watch: Watch, names: Sequence[bytes]) -> None:
        """A tier says that these changed; not by whom."""
        for name in names:
            key = watch.key(name)
            if key is not None:
                self.stats.heard(TRACKING)
                self.service.invalidate(*key)

    # -- this agent's writes

    def on_written(self, namespace: str, key: bytes, version: Version, affinity: str) -> Awaitable[None] | None:
        """What is to be waited for before the write is acknowledged."""
        part = self.service.open(namespace)
        if part.policy.coherence == "ttl":
            return None
        word = Invalidation(namespace, key, version)
        if self._tell is not None:
            self._outbox.put(namespace, key, version, self._loop.time())
            self._flush_soon()
        waits: list[Awaitable[None]] = []
        if self.speaker is not None and self.shared(part) and affinity != LOCAL:
            waits.append(self.speaker.say(word))
            self.stats.told(STREAM)
        if part.policy.coherence == "linearizable" and self.service.version_oracle is not None:
            waits.append(self.service.version_oracle.raise_to(namespace, key, version))
        return _all(waits) if waits else None

    def on_purged(self, namespace: str, tag: str, stamp: int) -> Awaitable[None] | None:
        """The same of a purge, which every agent hears of, whatever the mode."""
        word = Invalidation(namespace, b"", None, stamp, tag.encode("latin-1"))
        self._say(word)
        if self.speaker is not None and self.shared(self.service.open(namespace)):
            self.stats.told(STREAM)
            return self.speaker.say(word)
        return None

    def _flush_soon(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(max(self._outbox.wait_s(self._loop.time()), 0.0), self._flush)

    def _flush(self) -> None:
        self._timer = None
        for written in self._outbox.due(self._loop.time()):
            self._say(Invalidation(written.namespace, written.key, written.version))
        if len(self._outbox):
            self._timer = self._loop.call_later(max(self._outbox.wait_s(self._loop.time()), 0.005), self._flush)

    def _say(self, word: Invalidation) -> None:
        if self._tell is None:
            return
        try:
            self._tell(*invalidation.say(word))
        except ValueError:  # a key or tag that no packet holds
            self._tell(*invalidation.say(Invalidation(word.namespace, b"", None)))
        self.stats.told(GOSSIP)

    # -- others' writes

    def heard(self, kind: str, host: bytes, value: bytes) -> None:
        """Another agent said so by gossip."""
        try:
            word = invalidation.hear(kind, host, value)
        except VersionError:
            self.stats.malformed += 1
            return
        self.stats.heard(GOSSIP)
        if word.version is not None:
            self.stats.lag(GOSSIP, self._age_s(word.version))
            with contextlib.suppress(ClockTooFarAheadError):  # what is written here from now on ranks above, as it comes after
                self.service.writer.clock.receive(word.version.newest, int(self.service.wall_s() * 1000))
            self.service.invalidate(word.namespace, word.key, word.version)
            return
        part = self.service.store.parts.get(word.namespace)
        if part is None:
            return
        if word.stamp:
            self.service.purged(part, word.tag, word.stamp)
        else:
            self._doubt([part], self._loop.time())

    def missed(self, older_than: float) -> None:
        """What others said by gossip until then (`time.perf_counter`) may have been missed."""
        self._doubt(self.service.store.parts.values(), older_than - perf_counter() + self._loop.time())

    def _doubt(self, parts: Iterable[Namespace], older_than: float) -> None:
        """What gossip alone keeps in step is to be validated; where a tier tells of changes, nothing was missed."""
        for part in parts:
            if part.policy.coherence not in ("ttl", "linearizable") and not part.guarded:
                for item in part.items.values():
                    if item.asked_at <= older_than:
                        item.fresh_until = 0.0
                        self.stats.doubted += 1

    async def carry_out(self, tier: Tier, found: Sequence[Invalidation]) -> None:
        """Other regions wrote these: what the region's tier has of them goes. Raises TierError."""
        now_ms = round(self.service.wall_s() * 1000)
        work: list[Awaitable[object]] = []
        for word in found:
            if word.version is not None:
                self.stats.lag(STREAM, self._age_s(word.version))
                floor = records.encode(records.floor(word.version, now_ms, FLOOR_MS))
                work.append(tier.delete(Key(word.namespace, word.key), floor, FLOOR_MS))
            elif word.stamp:
                work.append(raise_clock(tier, word.namespace, word.tag.decode("latin-1"), word.stamp))
            self.stats.heard(STREAM)
        for answer in await asyncio.gather(*work, return_exceptions=True):
            if isinstance(answer, BaseException):
                raise answer

    def swept(self, namespace: str) -> bool:
        """Whether other regions share a namespace, one that no request here has named yet too."""
        part = self.service.store.parts.get(namespace)
        if part is not None:
            return self.shared(part)
        policy = resolve(self.service.config.default)
        return policy.coherence != "ttl" and policy.affinity != LOCAL and L3 in policy.tiers

    def _age_s(self, version: Version) -> float:
        """How long ago a write was stamped, by our wall clock against its writer's."""
        return max(self.service.wall_s() - physical_ms(version.newest) / 1000.0, 0.0)

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self.listener is not None:
            await self.listener.close()
        if self.speaker is not None:
            await self.speaker.close()
        for watch in self.watches:
            watch.tracker.close()


async def _all(waits: Sequence[Awaitable[None]]) -> None:
    for one in await asyncio.gather(*waits, return_exceptions=True):
        if isinstance(one, BaseException):
            raise one
