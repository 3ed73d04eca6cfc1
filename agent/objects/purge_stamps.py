"""Synchronizes purge stamps with the tiers. A record older than the stamp of its namespace or of one of its tags is invalid.

Gossip delivers purges immediately. Each purge also raises the namespace's `ANY` stamp, which is polled once a second; when it rises,
the stamps of all locally held tags are fetched. Records read from a tier are checked against stamps at most `CHECK_S` old.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from agent.core.objects.record import Record
from agent.core.objects.store import Namespace, ObjectStore
from agent.runtime.redis.interfaces import Tier, TierError

CHECK_S: Final = 1.0
_NAMED: Final = ("l2", "l3")
CHECKED_MAX: Final = 4096
ANY: Final = b","
"""No tag: tags have no commas. Its stamp is the last purge's of whatever tag of the namespace."""
CLOCK_TTL_MS: Final = 366 * 86_400_000
"""For how long a tier keeps the stamp of a purge: longer than any object may live."""
ASK_MAX: Final = 512
"""Stamps asked for at a time."""
OWED_MAX: Final = 4096
REMIND_S: Final = 30.0
"""How often a tier is looked at for the purges that are known here: short of memory, it drops what nobody asks for."""
SAY_MAX: Final = 64
"""Purges that are said again at a time."""


async def raise_clock(tier: Tier, namespace: str, tag: str, stamp: int) -> None:
    """Have the tier know of a purge. Raises TierError."""
    try:
        await tier.purge_tag(namespace, tag, stamp, CLOCK_TTL_MS)
    except TierError:
        # The stamp or the ledger may have been written, so make the other agents poll. One less, so that the retry does so again.
        await tier.purge_tag(namespace, ANY.decode("latin-1"), stamp - 1, CLOCK_TTL_MS)
        raise
    await tier.purge_tag(namespace, ANY.decode("latin-1"), stamp, CLOCK_TTL_MS)


async def stamps_of(tier: Tier, names: Sequence[tuple[str, str]]) -> list[int | None]:
    """The last purges of these (namespace, tag); None where that cannot be known, as of a cluster's node that is down."""
    try:
        return list(await tier.tag_clocks(names))
    except TierError:
        if len(names) == 1 or not tier.available:
            return [None] * len(names)
        return [stamp for found in await asyncio.gather(*(stamps_of(tier, [name]) for name in names)) for stamp in found]


class PurgeStamps:
    """`learn` before records of a namespace, and of tags, are used."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._loop = asyncio.get_running_loop()
        self._checked: dict[tuple[str, str, str], float] = {}
        """When a tier, namespace and tag were last looked at."""
        self._seen: dict[tuple[str, str], int] = {}
        """By tier and namespace: the last purge that has been followed."""
        self._owed: dict[str, dict[tuple[str, str], int]] = {}
        """By tier: the stamps of purges (namespace, tag) that it does not know of, or no more."""
        self._reminded: dict[str, float] = {}

    def recent(self, part: Namespace, tier: Tier) -> bool:
        """Whether the namespace's stamp is known well enough."""
        return self._checked.get((tier.name, part.name, ""), -CHECK_S) > self._loop.time() - CHECK_S

    async def learn(self, part: Namespace, tier: Tier, tags: Sequence[bytes] = (b"",)) -> bool:
        """Have the stamps of these tags (the empty one: of the whole namespace). False: not all could be had, which changes nothing."""
        now = self._loop.time()
        unsure = [tag for tag in tags if self._checked.get((tier.name, part.name, tag.decode("latin-1")), -CHECK_S) <= now - CHECK_S]
        if not unsure:
            return True
        stamps = await stamps_of(tier, [(part.name, tag.decode("latin-1")) for tag in unsure])
        if len(self._checked) + len(unsure) > CHECKED_MAX:
            self._checked.clear()
        for tag, stamp in zip(unsure, stamps, strict=True):
            if stamp is None:
                continue
            self._checked[(tier.name, part.name, tag.decode("latin-1"))] = now
            if not stamp:
                continue
            if tag:
                self._store.purge_tag(part, tag, stamp)
            else:
                self._store.purge_all(part, stamp)
        return None not in stamps

    async def allows(self, part: Namespace, tier: Tier, record: Record) -> bool:
        """Whether no purge means this record."""
        if record.tags:
            await self.learn(part, tier, record.tags)
        return not self._store.purged(part, record)

    async def tell(self, tiers: Sequence[Tier], namespace: str, tag: str, stamp: int) -> list[str]:
        """Have these tiers know of a purge. Those that could not be told, which are again until they know (`say_again`)."""
        failed = []
        for tier in tiers:
            try:
                await raise_clock(tier, namespace, tag, stamp)
            except TierError as error:
                self._owe(tier, namespace, tag, stamp)
                failed.append(f"{tier.name} {error.reason}")
        return failed

    def _owe(self, tier: Tier, namespace: str, tag: str, stamp: int) -> None:
        owed = self._owed.setdefault(tier.name, {})
        if len(owed) >= OWED_MAX:  # then all of a namespace is void that had one
            for name in {name for name, _ in owed}:
                owed[name, ""] = stamp
            self._owed[tier.name] = owed = {name: owed[name] for name in owed if not name[1]}
        owed[namespace, tag] = max(stamp, owed.get((namespace, tag), 0))

    async def say_again(self, tier: Tier) -> None:
        """What the tier could not be told, where it is there now."""
        owed = self._owed.get(tier.name)
        if not owed or not tier.writable:
            return
        for name in list(owed)[:SAY_MAX]:
            stamp = owed.pop(name, 0)
            if stamp:
                await self.tell([tier], *name, stamp)

    async def look(self, tier: Tier) -> None:
        """Once a second: have there been purges of which nobody told, us or the tier?"""
        await self.say_again(tier)
        await self.poll(tier)
        now = self._loop.time()
        if now - self._reminded.setdefault(tier.name, now) >= REMIND_S:
            self._reminded[tier.name] = now
            await self.remind(tier)

    async def remind(self, tier: Tier) -> None:
        """Look for the purges that are known here, and have the tier told again of those that it has lost: an agent that starts later, and
        finds a record from before one, would take it for good."""
        known = {
            (part.name, tag.decode("latin-1")): stamp
            for part in self._parts(tier)
            for tag, stamp in {b"": part.clock, **part.clocks}.items()
            if stamp
        }
        names = list(known)
        for at in range(0, len(names), ASK_MAX):
            batch = names[at : at + ASK_MAX]
            for name, stamp in zip(batch, await stamps_of(tier, batch), strict=True):
                if stamp is not None and stamp < known[name]:
                    self._owe(tier, *name, known[name])

    def _parts(self, tier: Tier) -> list[Namespace]:
        """What the tier holds, or may."""
        return [part for part in self._store.parts.values() if tier.name in part.policy.tiers or tier.name not in _NAMED]

    async def poll(self, tier: Tier) -> None:
        """Learn of purges since the last time, by one question if there were none."""
        parts = [part for part in self._parts(tier) if part.items]
        if not parts or not tier.available:
            return
        stamps = await stamps_of(tier, [(part.name, ANY.decode("latin-1")) for part in parts])
        for part, stamp in zip(parts, stamps, strict=True):
            if stamp is None or stamp <= self._seen.get((tier.name, part.name), 0):
                continue
            tags = [b"", *part.tags.names()]
            for tag in tags:
                self._checked.pop((tier.name, part.name, tag.decode("latin-1")), None)
            batches = [tags[at : at + ASK_MAX] for at in range(0, len(tags), ASK_MAX)]
            if all([await self.learn(part, tier, batch) for batch in batches]):
                self._seen[(tier.name, part.name)] = stamp
