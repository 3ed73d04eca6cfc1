"""Detects hot objects, keeps them in every agent's L1 with jittered refreshes, and optionally spreads them over copies in Redis.

Agents sample reads and gossip their top keys. A key is hot when its combined rate reaches `objects.hot.rate`.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from agent.core.hot.fleet import FleetKey, HotSet, merged, spread
from agent.core.hot.spacesaving import SpaceSaving
from agent.core.objects import record as records
from agent.core.objects.config import HotConfig
from agent.core.objects.item import Item
from agent.core.objects.record import RecordError
from agent.core.objects.store import GONE, Namespace, name_of
from agent.objects.interfaces import L1, L2, L3, MISS
from agent.objects.service import ObjectService
from agent.runtime.redis.interfaces import Key, Tier, TierError

SAMPLE: Final = 8
"""One read in so many is counted…"""
SAMPLE_GAP_MAX: Final = 2 * SAMPLE - 1
"""…at gaps drawn anew each time, so that what comes in turns is not missed."""
HALF_LIFE_S: Final = 10.0
KEYS_HELD: Final = 512
TOLD_MAX: Final = 24
"""Keys that the others are told of…"""
TOLD_BYTES_MAX: Final = 900
"""…within a packet of gossip, so that a key longer than this is hot for its own agent alone."""
TOLD_SHARE: Final = 0.05
"""A key that is asked for less often than this share of `rate` here is not told: twenty agents that have that much make it hot."""
BEYOND: Final = frozenset((L2, L3, MISS))
"""Reads that these end were the nearest tier's as well."""
UNDER_WAY_MAX: Final = 16
TICK_S: Final = 0.25
PULL_WITHIN_S: Final = 0.5
"""A key that became hot is fetched within this, at a moment drawn by each agent."""


class HotObjects:
    """share: a random number from 0 to 1. clock: monotonic seconds; the loop's where there is none."""

    def __init__(
        self, service: ObjectService, config: HotConfig, share: Callable[[], float], clock: Callable[[], float] | None = None
    ) -> None:
        self.service = service
        self.config = config
        self.fleet: list[FleetKey] = []
        """What all agents say together, this one included, the hottest first."""
        self.set = HotSet(config.rate, config.keys)
        self._share = share
        self._mine = share()
        """Which copy of each key is this agent's."""
        self._loop = service.loop
        self._clock = clock or service.loop.time
        self._table = SpaceSaving(KEYS_HELD, HALF_LIFE_S, self._clock())
        self._asked = SpaceSaving(KEYS_HELD, HALF_LIFE_S, self._clock())
        """What the nearest tier was asked for."""
        self.tier_name: Callable[[str, bytes], bytes] | None = None
        """What that tier calls an object, where it is Redis."""
        self._gap = 1
        self._due: dict[bytes, float] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._others: list[Mapping[bytes, float]] = []
        self.stopped = False

    def start(self) -> None:
        self._timer = self._loop.call_later(TICK_S, self._tick)

    async def stop(self) -> None:
        self.stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # -- counting

    def observe(self, namespace: str, key: bytes, layer: str) -> None:
        """It was read, and this served."""
        if layer in BEYOND:
            self._asked.add(name_of(namespace, key), self._clock())
        self._gap -= 1
        if self._gap <= 0:
            self._gap = 1 + int(self._share() * SAMPLE_GAP_MAX)
            self._table.add(name_of(namespace, key), self._clock(), SAMPLE)

    def told(self) -> dict[bytes, float]:
        """What the others are to be told: keys and rates, few enough for a packet."""
        found: dict[bytes, float] = {}
        left = TOLD_BYTES_MAX
        for one in self._table.top(TOLD_MAX, self._clock(), self.config.rate * TOLD_SHARE):
            left -= len(one.key) + 12
            if left >= 0:
                found[one.key] = float(f"{one.rate - one.error:.3g}")
        return {key: rate for key, rate in found.items() if rate > 0.0}

    def hear(self, reports: Iterable[Mapping[bytes, float]]) -> None:
        """What the other agents say, all of them."""
        self._others = list(reports)

    # -- treating

    def _tick(self) -> None:
        self._timer = self._loop.call_later(TICK_S, self._tick)
        self.look()

    def look(self) -> None:
        """See what is hot, and begin what is due."""
        now = self._clock()
        own = {one.key: one.rate for one in self._table.top(KEYS_HELD, now, self.config.rate * TOLD_SHARE)}
        self.fleet = merged([own, *self._others])
        came, went = self.set.update(self.fleet)
        self.service.stats.hot = len(self.set.keys)
        for name in came:
            self._due[name] = now + self._share() * PULL_WITHIN_S
        for name in went:
            self._due.pop(name, None)
        for name, at in self._due.items():
            if at <= now:
                if len(self._tasks) >= UNDER_WAY_MAX:
                    break
                self._due[name] = now + self.config.renew * (0.75 + 0.5 * self._share())
                self._treat(name, now)

    def _treat(self, name: bytes, now: float) -> None:
        space, _, key = name.partition(b"\0")
        part = self.service.store.parts.get(space.decode("utf-8", "replace"))
        if part is None or part.policy.coherence == "linearizable":
            return  # nobody reads it here; or each read asks in any case
        item = part.items.get(key)
        warrants = self.service.warrants
        if item is not None and part.guarded and item.seal is not None and warrants is not None and warrants.trusts(item.seal):
            return  # it is told of each change
        if item is not None and now - item.asked_at < self.config.renew / 2:
            return
        task = self._loop.create_task(self._renew(part, key, item is None))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _renew(self, part: Namespace, key: bytes, missing: bool) -> None:
        copy = spread(key, self.config.copies, self._mine) if part.policy.coherence == "ttl" else key
        tiers = self.service.tiers(part)
        if not tiers:
            return
        if copy != key and await self._from_copy(part, key, copy, tiers[0]):
            self.service.stats.hot_fetches["copied"] += 1
            return
        answer = await self.service.reader.look(part, key)
        self.service.stats.hot_fetches["failed" if answer.record is None else "pulled" if missing else "renewed"] += 1
        peers = self.service.peers
        if peers is not None and answer.layer == L1 and answer.record is not None and not self.service.stores(part):
            peers.wrote(part, key, answer.record, False)  # its home, where the others look, has none or an older one
        if copy != key and answer.found and answer.item is not None and answer.item.layer == tiers[0].name:
            data = records.encode(answer.item.record)
            with contextlib.suppress(TierError):  # a copy that is not there costs the key one more read
                await tiers[0].put(Key(part.name, copy), data, max(round(self.config.renew * 1000), 1))

    async def _from_copy(self, part: Namespace, key: bytes, copy: bytes, tier: Tier) -> bool:
        """Whether a copy of the key in the tier had something. It is no older than the time between two renewals, and dated so."""
        store, reader = self.service.store, self.service.reader
        epoch = store.epoch
        asked_at = self._clock() - self.config.renew
        try:
            data = await tier.get(Key(part.name, copy))
            if data is None:
                return False
            record = records.unpacked(records.decode(data), reader.codec.decompress)
            if record.tombstone or not await reader.clocks.allows(part, tier, record) or store.voided(part, key, epoch):
                return False
        except (TierError, RecordError):
            return False
        item = Item(part, key, record, asked_at, None, tier.name)
        own = part.items.get(key)
        if store.state(item, self.service.wall_s()) == GONE or (own is not None and own.record.version.rank > record.version.rank):
            return False
        return store.put(item)

    # -- for people

    def shown(self, limit: int) -> dict[str, Any]:
        """What is asked for most, in the fleet and here; and, as `pilotfish redis plan --hot` takes it, what this agent asks Redis for."""
        now = self._clock()
        keys = {}
        if self.tier_name is not None:
            for one in self._asked.top(limit, now):
                space, _, key = one.key.partition(b"\0")
                name = self.tier_name(space.decode("utf-8", "replace"), key)
                with contextlib.suppress(UnicodeDecodeError):  # a name that no JSON can hold
                    keys[name.decode()] = round(one.rate - one.error, 1)
        return {"rate": self.config.rate, "hot": len(self.set.keys), "objects": self.listing(limit), "keys": keys}

    def listing(self, limit: int) -> list[dict[str, Any]]:
        """The keys that are asked for most, in the fleet and here."""
        now = self._clock()
        rows = []
        for one in self.fleet[:limit]:
            space, _, key = one.key.partition(b"\0")
            name = space.decode("utf-8", "replace")
            part = self.service.store.parts.get(name)
            rows.append(
                {
                    "namespace": name,
                    "key": key.decode("utf-8", "backslashreplace"),
                    "rate": round(one.rate, 1),
                    "here": round(self._table.rate(one.key, now), 1),
                    "agents": one.agents,
                    "hot": one.key in self.set,
                    "held": part is not None and key in part.items,
                }
            )
        return rows
