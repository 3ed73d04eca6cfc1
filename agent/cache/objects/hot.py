"""Detects hot objects, keeps them in every agent's L1 with jittered refreshes, and optionally spreads them over copies in Redis.

Agents sample reads and gossip their top keys. A key is hot when its combined rate reaches `objects.hot.rate`.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from agent.cache.objects.core import record as records
from agent.cache.objects.core.config import HotConfig
from agent.cache.objects.core.hot_set import FleetKey, HotSet, merged, spread
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.record import RecordError
from agent.cache.objects.core.store import GONE, QUALIFIER, Namespace, name_of
from agent.cache.objects.interfaces import L1, L2, L3, MISS
from agent.cache.objects.responses import HotListing, HotObject
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import Key, Tier, TierError
from agent.core.spacesaving import SpaceSaving
from agent.runtime.task_set import TaskSet
from agent.runtime.ticks import until_tick

SAMPLE: Final = 8
"""One read in this many is counted."""
SAMPLE_GAP_MAX: Final = 2 * SAMPLE - 1
"""Sampling gaps are random, so that periodic access patterns are not missed."""
HALF_LIFE_S: Final = 10.0
KEYS_HELD: Final = 512
GOSSIPED_MAX: Final = 24
"""Maximum keys gossiped to other agents."""
GOSSIPED_BYTES_MAX: Final = 900
"""Byte budget that fits a gossip packet. A longer key can only be hot locally."""
GOSSIPED_SHARE_MIN: Final = 0.05
"""Keys below this fraction of `rate` are not gossiped. Twenty agents at this level make a key hot."""
REMOTE_LAYERS: Final = frozenset((L2, L3, MISS))
"""Reads that end at these layers have queried the nearest tier."""
IN_FLIGHT_MAX: Final = 16
TICK_S: Final = 0.25
PULL_WITHIN_S: Final = 0.5
"""Each agent fetches a newly hot key after a random delay of up to this."""
HOT_KEYS_MAX: Final = 64
RENEW_S: Final = 2.0
"""The refresh interval, before jitter, of hot objects that no tier sends invalidations for."""


class HotObjects:
    """Tracks and refreshes hot objects. `share` returns a random number in [0, 1]. `clock` defaults to the loop's."""

    def __init__(
        self, service: ObjectService, config: HotConfig, share: Callable[[], float], clock: Callable[[], float] | None = None
    ) -> None:
        self.service = service
        self.config = config
        self.fleet: list[FleetKey] = []
        """The merged reports of all agents including this one, hottest first."""
        self.set = HotSet(config.rate, HOT_KEYS_MAX)
        self._share = share
        self._copy_selector = share()
        """Selects the copy of each key that this agent uses."""
        self._loop = service.loop
        self._clock = clock or service.loop.time
        self._table = SpaceSaving(KEYS_HELD, HALF_LIFE_S, self._clock())
        self._tier_reads = SpaceSaving(KEYS_HELD, HALF_LIFE_S, self._clock())
        """Request rates to the nearest tier."""
        self.tier_name: Callable[[str, bytes], bytes] | None = None
        """Returns an object's key name in that tier, if it is Redis."""
        self._gap = 1
        self._due: dict[bytes, float] = {}
        self._tasks = TaskSet()
        self._timer: asyncio.TimerHandle | None = None
        self._others: list[Mapping[bytes, float]] = []
        self.stopped = False

    def start(self) -> None:
        self._timer = self._loop.call_later(TICK_S, self._tick)

    async def stop(self) -> None:
        self.stopped = True
        if self._timer is not None:
            self._timer.cancel()
        await self._tasks.stop()

    # -- counting

    def observe(self, namespace: str, key: bytes, layer: str) -> None:
        """Record a read and the layer that served it."""
        if layer in REMOTE_LAYERS:
            self._tier_reads.add(name_of(namespace, key), self._clock())
        self._gap -= 1
        if self._gap <= 0:
            self._gap = 1 + int(self._share() * SAMPLE_GAP_MAX)
            self._table.add(name_of(namespace, key), self._clock(), SAMPLE)

    def gossip_report(self) -> dict[bytes, float]:
        """Return the keys and rates to gossip, limited to one packet."""
        found: dict[bytes, float] = {}
        left = GOSSIPED_BYTES_MAX
        for entry in self._table.top(GOSSIPED_MAX, self._clock(), self.config.rate * GOSSIPED_SHARE_MIN):
            left -= len(entry.key) + 12
            if left >= 0:
                found[entry.key] = float(f"{entry.rate - entry.error:.3g}")
        return {key: rate for key, rate in found.items() if rate > 0.0}

    def set_peer_reports(self, reports: Iterable[Mapping[bytes, float]]) -> None:
        """Replace the reports of all other agents."""
        self._others = list(reports)

    # -- refreshing

    def _tick(self) -> None:
        self._timer = self._loop.call_later(until_tick(self._loop.time(), TICK_S), self._tick)
        self.poll()

    def poll(self) -> None:
        """Update the hot set and start the refreshes that are due."""
        now = self._clock()
        own = {entry.key: entry.rate for entry in self._table.top(KEYS_HELD, now, self.config.rate * GOSSIPED_SHARE_MIN)}
        self.fleet = merged([own, *self._others])
        added, removed = self.set.update(self.fleet)
        self.service.stats.hot = len(self.set.keys)
        for name in added:
            self._due[name] = now + self._share() * PULL_WITHIN_S
        for name in removed:
            self._due.pop(name, None)
        for name, at in self._due.items():
            if at <= now:
                if len(self._tasks) >= IN_FLIGHT_MAX:
                    break
                self._due[name] = now + RENEW_S * (0.75 + 0.5 * self._share())
                self._refresh_if_needed(name, now)

    def _refresh_if_needed(self, name: bytes, now: float) -> None:
        space, _, key = name.partition(b"\0")
        namespace = self.service.store.namespaces.get(space.decode("utf-8", "replace"))
        if namespace is None or namespace.policy.coherence == "linearizable":
            return  # not used here, or every read is remote anyway
        item = namespace.items.get(key)
        warrants = self.service.warrants
        if item is not None and namespace.guarded and item.seal is not None and warrants is not None and warrants.trusts(item.seal):
            return  # client tracking keeps it current
        if item is not None and now - item.request_started_at < RENEW_S / 2:
            return
        self._tasks.start(self._renew(namespace, key, item is None))

    async def _renew(self, namespace: Namespace, key: bytes, missing: bool) -> None:
        copy = spread(key, self.config.copies, self._copy_selector) if namespace.policy.coherence == "ttl" else key
        tiers = self.service.tiers(namespace)
        if not tiers:
            return
        if copy != key and await self._from_copy(namespace, key, copy, tiers[0]):
            self.service.stats.hot_fetches["copied"] += 1
            return
        result = await self.service.reader.lookup(namespace, key)
        self.service.stats.hot_fetches["failed" if result.record is None else "pulled" if missing else "renewed"] += 1
        peers = self.service.peers
        if peers is not None and result.layer == L1 and result.record is not None and not self.service.stores(namespace):
            peers.wrote(namespace, key, result.record, stored=False)  # the key's owner has no copy or an older one
        if copy != key and result.found and result.item is not None and result.item.layer == tiers[0].name:
            data = records.encode(result.item.record)
            with contextlib.suppress(TierError):  # a missing copy only costs one more read of the original
                await tiers[0].put(Key(namespace.name, copy), data, max(round(RENEW_S * 1000), 1))

    async def _from_copy(self, namespace: Namespace, key: bytes, copy: bytes, tier: Tier) -> bool:
        """Try to load the object from a replica key. The copy may be one refresh interval old, and is dated accordingly."""
        store, reader = self.service.store, self.service.reader
        doubts = store.doubts
        asked_at = self._clock() - RENEW_S
        try:
            await reader.purges.prepare(namespace, tier)
            data = await tier.get(Key(namespace.name, copy))
            if data is None:
                return False
            record = records.unpacked(records.decode(data), reader.codec.decompress)
            if record.tombstone or not await reader.is_valid(namespace, tier, key, record) or store.doubts != doubts:
                return False
        except TierError, RecordError:
            return False
        item = Item(namespace, key, record, asked_at, None, tier.name)
        own = namespace.items.get(key)
        if store.state(item, self.service.wall_s()) == GONE or (own is not None and own.record.version.rank > record.version.rank):
            return False
        return store.put(item)

    # -- inspection

    def status_json(self, limit: int) -> HotListing:
        """Return the hottest objects, and this agent's Redis request rates in the format of `pilotfish redis plan --hot`."""
        now = self._clock()
        keys = {}
        if self.tier_name is not None:
            for entry in self._tier_reads.top(limit, now):
                space, _, key = entry.key.partition(b"\0")
                name = self.tier_name(space.decode("utf-8", "replace"), key)
                with contextlib.suppress(UnicodeDecodeError):  # not representable in JSON
                    keys[name.decode()] = round(entry.rate - entry.error, 1)
        return {"rate": self.config.rate, "hot": len(self.set.keys), "objects": self.listing(limit), "keys": keys}

    def listing(self, limit: int) -> list[HotObject]:
        """Return the most requested keys with their fleet-wide and local rates."""
        now = self._clock()
        rows: list[HotObject] = []
        for entry in self.fleet:
            space, _, key = entry.key.partition(b"\0")
            name = space.decode("utf-8", "replace")
            plain_name, _, kubernetes_namespace = name.partition(QUALIFIER)
            if len(rows) >= limit or kubernetes_namespace not in ("", self.service.kubernetes_namespace):
                continue
            namespace = self.service.store.namespaces.get(name)
            rows.append(
                {
                    "namespace": plain_name,
                    "key": key.decode("utf-8", "backslashreplace"),
                    "rate": round(entry.rate, 1),
                    "here": round(self._table.rate(entry.key, now), 1),
                    "agents": entry.agents,
                    "hot": entry.key in self.set,
                    "held": namespace is not None and key in namespace.items,
                }
            )
        return rows
