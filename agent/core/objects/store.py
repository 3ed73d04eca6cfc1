"""The L1 object store, indexed by namespace and key and bounded by actual memory use."""

from collections.abc import Callable, Iterable
from typing import Any, Final

from agent.core.cache.bookkeeping import PartStats, PurgeMarks, Sweep, TagIndex
from agent.core.cache.eviction import make_policy
from agent.core.cache.eviction.base import Node, Policy
from agent.core.objects.item import Item, cost_bytes, worth
from agent.core.objects.policy import NamespacePolicy
from agent.core.objects.record import Record
from agent.core.objects.version import Version, covers

FRESH: Final = 2
STALE: Final = 1
"""Past its time, within its grace."""
GONE: Final = 0
CLOCKS_MAX: Final = 1024
"""Tags of a namespace whose last purge is remembered here."""
SHARE_MIN: Final = 1024 * 1024
"""What all namespaces without a quota have together, at least."""


class Namespace:
    """A namespace here."""

    __slots__ = ("clock", "clocks", "guarded", "items", "label", "name", "policy", "room", "stats", "sweep", "tags")

    def __init__(self, name: str, policy: NamespacePolicy, room: Policy, label: str) -> None:
        self.name = name
        self.policy = policy
        self.room = room
        """Who decides what goes: its own where it has a quota, else that of all who have none."""
        self.label = label
        """Its name in metrics: namespaces that nobody configured share one."""
        self.items: dict[bytes, Item] = {}
        self.stats = PartStats()
        self.tags = TagIndex()
        self.sweep = Sweep()
        self.clock = 0
        """Stamp of the last purge of the whole namespace: what was written before is void."""
        self.clocks: dict[bytes, int] = {}
        """By tag: the same for what has the tag."""
        self.guarded = False
        """Whether an item needs a seal that holds (`guards.py`) to be answered with."""


class ObjectStore:
    """Bounded by bytes. A quota is room set apart: `size_bytes` less all quotas is what the other namespaces share."""

    def __init__(self, size_bytes: int, policy: str = "adaptive") -> None:
        self.size_bytes = size_bytes
        self.policy_name = policy
        self.parts: dict[str, Namespace] = {}
        self._shared = make_policy(policy, size_bytes)
        self._rooms: dict[str, Policy] = {}
        """Of namespaces with a quota."""
        self._marks = PurgeMarks()
        self.stale_before = 0.0
        """What was asked for before this moment (`Item.asked_at`) is stale."""
        self._swept: list[str] = []
        self.demoted = 0
        """Items that were found to be from before what was missed, at their use."""
        self.on_evicted: Callable[[Item], None] | None = None
        """Told what went for want of room."""

    @property
    def used_bytes(self) -> int:
        return self._shared.used + sum([room.used for room in self._rooms.values()])

    @property
    def count(self) -> int:
        return sum([len(part.items) for part in self.parts.values()])

    @property
    def epoch(self) -> int:
        """Counts purges. A fill that began before one may bring what the purge was for: see `voided`."""
        return self._marks.epoch

    # -- namespaces

    def open(self, name: str, policy: NamespacePolicy, label: str) -> Namespace:
        """The namespace of that name, made where it is not there."""
        part = self.parts.get(name)
        if part is None:
            room = self._shared
            if policy.quota:
                room = make_policy(self.policy_name, policy.quota)
                self._rooms[name] = room
            part = Namespace(name, policy, room, label)
            self.parts[name] = part
            if policy.quota:
                self._share()
        return part

    def _share(self) -> None:
        left = self.size_bytes - sum([room.capacity for room in self._rooms.values()])
        self._evict(self._shared.resize(max(left, min(SHARE_MIN, self.size_bytes))))

    # -- look-ups

    def on_hit(self, item: Item) -> None:
        item.hits += 1
        item.part.room.hit(item)

    def state(self, item: Item, now: float) -> int:
        """Whether an item may be answered with, at this wall time: FRESH, STALE or GONE."""
        if item.asked_at < self.stale_before:
            self.demoted += 1
            item.asked_at = self.stale_before
            item.fresh_until = 0.0
        if now < item.fresh_until:
            return FRESH
        return STALE if now < item.stale_until and (item.record.allows_stale or item.record.tombstone) else GONE

    # -- changes

    def put(self, item: Item) -> bool:
        """Store an item in place of an older one with its key. False: a newer one is there, or it is too large."""
        part = item.part
        old = part.items.get(item.key)
        if old is not None:
            if old.record.version.rank > item.record.version.rank:
                return False
            item.hits = old.hits
            self.remove(old)
        item.cost = worth(item)
        item.size = cost_bytes(item)
        stats = part.stats
        if item.size > part.room.capacity:
            stats.rejected += 1
            return False
        part.items[item.key] = item
        part.tags.add(item.record.tags, item)
        stats.entries += 1
        stats.bytes += item.size
        stats.inserts += 1
        self._evict(part.room.insert(item))
        return item.queue != 0

    def _evict(self, nodes: Iterable[Node]) -> None:
        for node in nodes:
            assert isinstance(node, Item)
            self._unlink(node)
            node.part.stats.evictions += 1
            if self.on_evicted is not None:
                self.on_evicted(node)

    def remove(self, item: Item) -> bool:
        """Take an item out; False where it was not (or no longer) stored."""
        if not item.queue:
            return False
        item.part.room.remove(item)
        self._unlink(item)
        return True

    def _unlink(self, item: Item) -> None:
        part = item.part
        if part.items.get(item.key) is item:
            del part.items[item.key]
        part.stats.entries -= 1
        part.stats.bytes -= item.size
        part.tags.drop(item.record.tags, item)

    def sweep(self, now: float, budget: int = 100) -> int:
        """Look at up to `budget` items of some namespace for those that no request can use again, and drop them. Returns how many went."""
        if not self._swept:
            self._swept = list(self.parts)
        while self._swept:
            part = self.parts[self._swept[-1]]
            dropped = 0
            keys = part.sweep.some(part.items, budget)
            for key in keys:
                item = part.items.get(key)
                if item is not None and self.state(item, now) == GONE:
                    self.remove(item)
                    dropped += 1
            if len(keys) < budget:
                self._swept.pop()
            if keys:
                return dropped
        return 0

    # -- what must not be used any more

    def invalidate(self, part: Namespace, key: bytes, version: Version | None = None) -> bool:
        """There is a write to this key: what is stored, or on its way into the store, and has not seen it goes. None: whatever is there."""
        item = part.items.get(key)
        if item is not None and version is not None and covers(item.record.version, version):
            return False
        self._marks.mark(name_of(part.name, key))
        if item is None:
            return False
        part.stats.purged += 1
        return self.remove(item)

    def purge_tag(self, part: Namespace, tag: bytes, stamp: int) -> int:
        """All that was written up to `stamp` and has the tag goes, also what is still on its way here (`purged`). Returns how many went."""
        if stamp <= part.clocks.get(tag, 0):
            return 0
        part.clocks.pop(tag, None)
        if len(part.clocks) >= CLOCKS_MAX:
            del part.clocks[next(iter(part.clocks))]
            self._marks.mark_all()
        part.clocks[tag] = stamp
        return self._purge([node for node in part.tags.of(tag) if isinstance(node, Item)], stamp)

    def purge_all(self, part: Namespace, stamp: int) -> int:
        """`purge_tag` of a whole namespace."""
        if stamp <= part.clock:
            return 0
        part.clock = stamp
        return self._purge(list(part.items.values()), stamp)

    def _purge(self, items: list[Item], stamp: int) -> int:
        count = 0
        for item in items:
            if item.record.version.newest > stamp:
                continue
            self.remove(item)
            if not item.record.tombstone:
                item.part.stats.purged += 1
                count += 1
        return count

    def purged(self, part: Namespace, record: Record) -> bool:
        """Whether a purge that is known here means this record, wherever it comes from."""
        newest = record.version.newest
        if newest <= part.clock:
            return True
        clocks = part.clocks
        if clocks:
            for tag in record.tags:
                if newest <= clocks.get(tag, 0):
                    return True
        return False

    def purged_since(self, part: Namespace, tags: tuple[bytes, ...], stamp: int) -> bool:
        """Whether there has been a purge of the namespace, or of one of these tags, since that moment."""
        return part.clock >= stamp or any(part.clocks.get(tag, 0) >= stamp for tag in tags)

    def voided(self, part: Namespace, key: bytes, epoch: int) -> bool:
        """Whether what a fill that began at `epoch` brings must not be stored: there was a write or a purge of the key meanwhile."""
        marks = self._marks
        if marks.epoch == epoch:
            return False
        return marks.all_since(epoch) or marks.since(epoch, name_of(part.name, key))

    def mark_stale(self, older_than: float) -> None:
        """Writes or purges may have been missed: what was asked for before that moment (monotonic), stored or on its way, is stale from
        now on. A mark, whatever the store holds: items are judged at their use."""
        self.stale_before = max(self.stale_before, older_than)
        self._marks.mark_all()

    # -- for people

    def stats(self) -> dict[str, Any]:
        """Totals and counts by namespace."""
        spaces = {}
        for name, part in sorted(self.parts.items()):
            spaces[name] = {**part.stats.document(), "data_type": part.policy.data_type, "quota_bytes": part.policy.quota}
        return {
            "policy": self.policy_name,
            "size_bytes": self.size_bytes,
            "used_bytes": self.used_bytes,
            "entries": self.count,
            "namespaces": spaces,
        }


def name_of(namespace: str, key: bytes) -> bytes:
    return namespace.encode() + b"\0" + key
