"""The L1 object store, indexed by namespace and key and bounded by actual memory use."""

from collections.abc import Callable, Iterable
from typing import Final

from agent.cache.eviction import make_policy
from agent.cache.eviction.base import Node, Policy
from agent.cache.http.bookkeeping import PartStats, Sweep, TagIndex
from agent.cache.http.purge_watermarks import PurgeWatermarks
from agent.cache.objects.core.item import Item, cost_bytes, eviction_cost
from agent.cache.objects.core.policy import NamespacePolicy
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.version import Version, covers
from agent.cache.statuses import NamespaceStatus, ObjectStoreStatus
from agent.core.clocks.hybrid import physical_ms

FRESH: Final = 2
STALE: Final = 1
"""Expired, but within its grace period."""
GONE: Final = 0
WRITES_MAX: Final = 16_384
"""Maximum keys whose last write by another agent is remembered."""
PEER_LAG_MS: Final = 10_000
"""Within this time, gossip gives a peer an invalidation or makes it mark its copies stale."""
SHARE_MIN: Final = 1024 * 1024
"""Minimum capacity shared by the namespaces without a quota."""
QUALIFIER: Final = "@"
"""Separates an object namespace's plain name from a Kubernetes namespace."""


class Namespace:
    """A namespace's L1 state."""

    __slots__ = (
        "guarded",
        "items",
        "label",
        "missed_before",
        "name",
        "newest",
        "newest_own",
        "plain",
        "policy",
        "purges",
        "purges_read_at",
        "qualified",
        "received_purges",
        "room",
        "stats",
        "sweep",
        "tags",
    )

    def __init__(self, name: str, policy: NamespacePolicy, room: Policy, label: str) -> None:
        self.name = name
        self.policy = policy
        self.room = room
        """The eviction policy: dedicated if the namespace has a quota, otherwise shared."""
        self.label = label
        """The metric label. Unconfigured namespaces share one."""
        self.items: dict[bytes, Item] = {}
        self.stats = PartStats()
        self.tags = TagIndex()
        self.sweep = Sweep()
        self.purges = PurgeWatermarks()
        """The latest purges by tag."""
        self.newest = 0
        """The highest stamp of the writes that this agent has stored or received."""
        self.newest_own = 0
        """The highest stamp of the values that this agent has written."""
        self.received_purges = PurgeWatermarks()
        """The gossiped purges by tag, numbered by arrival instead of stamped."""
        self.purges_read_at = float("-inf")
        """Monotonic time up to which the nearest tier's purges have been applied."""
        self.missed_before = float("-inf")
        """Monotonic time up to which invalidations may have been missed. Reads started by then are not cached."""
        self.guarded = False
        """Whether items need a valid tracking token (`guards.py`) to be served."""
        self.plain: Namespace | None = None
        self.qualified: Namespace | None = None
        """These link a plain name and the one for this agent's Kubernetes namespace (`agent.cache.objects.isolation`)."""


class ObjectStore:
    """A size-bounded store. Quotas are reserved, and namespaces without one share the rest of `size_bytes`."""

    def __init__(self, size_bytes: int, policy: str = "adaptive") -> None:
        self.size_bytes = size_bytes
        self.policy_name = policy
        self.namespaces: dict[str, Namespace] = {}
        self._shared = make_policy(policy, size_bytes)
        self._quota_policies: dict[str, Policy] = {}
        """Eviction policies of the namespaces with a quota."""
        self.doubts = 0
        """Counts the times that invalidations were missed or forgotten. A read that spans one is not cached."""
        self.writes = PurgeWatermarks(WRITES_MAX)
        """By `name_of`, the stamp up to which the latest announced writes have replaced a key's values."""
        self.stamps_ahead = PurgeWatermarks()
        """By `name_of`, the announced stamps that were too far ahead for this agent's clock to follow."""
        self._swept: list[str] = []
        self.marked_stale = 0
        self.on_evicted: Callable[[Item], None] | None = None
        """Called for each evicted item."""
        self.on_expired: Callable[[Item], None] | None = None

    @property
    def used_bytes(self) -> int:
        return self._shared.used + sum([room.used for room in self._quota_policies.values()])

    @property
    def count(self) -> int:
        return sum([len(namespace.items) for namespace in self.namespaces.values()])

    # -- namespaces

    def open(self, name: str, policy: NamespacePolicy, label: str) -> Namespace:
        """Return a namespace, creating it if needed."""
        namespace = self.namespaces.get(name)
        if namespace is None:
            room = self._shared
            if policy.quota:
                room = make_policy(self.policy_name, policy.quota)
                self._quota_policies[name] = room
            namespace = Namespace(name, policy, room, label)
            self.namespaces[name] = namespace
            if policy.quota:
                self._share()
        return namespace

    def open_qualified(self, name: str, plain: Namespace) -> Namespace:
        """Create a namespace that has the policy, quota and counters of its plain name."""
        namespace = self.namespaces[name] = Namespace(name, plain.policy, plain.room, plain.label)
        namespace.stats = plain.stats
        return namespace

    def listed(self) -> list[Namespace]:
        """Return the namespaces that users know, whose counters include those of their qualified names."""
        return [namespace for name, namespace in sorted(self.namespaces.items()) if QUALIFIER not in name]

    def _share(self) -> None:
        left = self.size_bytes - sum([room.capacity for room in self._quota_policies.values()])
        self._evict(self._shared.resize(max(left, min(SHARE_MIN, self.size_bytes))))

    # -- look-ups

    def on_hit(self, item: Item) -> None:
        item.hits += 1
        item.namespace.room.hit(item)

    def state(self, item: Item, now: float) -> int:
        """Return FRESH, STALE or GONE for an item at wall time `now`."""
        if now < item.fresh_until:
            return FRESH
        return STALE if now < item.stale_until and (item.record.allows_stale or item.record.tombstone) else GONE

    # -- changes

    def put(self, item: Item) -> bool:
        """Store an item, replacing an older one. Returns False if a newer one exists or the item is too large."""
        namespace = item.namespace
        namespace.newest = max(namespace.newest, item.record.version.newest)
        old = namespace.items.get(item.key)
        if old is not None:
            if old.record.version.rank > item.record.version.rank:
                return False
            item.hits = old.hits
            self.remove(old)
        item.cost = eviction_cost(item)
        item.size = cost_bytes(item)
        stats = namespace.stats
        if item.size > namespace.room.capacity:
            stats.rejected += 1
            return False
        namespace.items[item.key] = item
        namespace.tags.add(item.record.tags, item)
        stats.entries += 1
        stats.bytes += item.size
        stats.inserts += 1
        self._evict(namespace.room.insert(item))
        return item.queue != 0

    def _evict(self, nodes: Iterable[Node]) -> None:
        for node in nodes:
            assert isinstance(node, Item)
            self._unlink(node)
            node.namespace.stats.evictions += 1
            if self.on_evicted is not None:
                self.on_evicted(node)

    def remove(self, item: Item) -> bool:
        """Remove an item. Returns False if it is not stored."""
        if not item.queue:
            return False
        item.namespace.room.remove(item)
        self._unlink(item)
        return True

    def _unlink(self, item: Item) -> None:
        namespace = item.namespace
        if namespace.items.get(item.key) is item:
            del namespace.items[item.key]
        namespace.stats.entries -= 1
        namespace.stats.bytes -= item.size
        namespace.tags.drop(item.record.tags, item)

    def sweep(self, now: float, budget: int = 100) -> int:
        """Examine up to `budget` items of one namespace, remove those that can never be used again, and return their number."""
        if not self._swept:
            self._swept = list(self.namespaces)
        while self._swept:
            namespace = self.namespaces[self._swept[-1]]
            dropped = 0
            keys = namespace.sweep.some(namespace.items, budget)
            for key in keys:
                item = namespace.items.get(key)
                if item is not None and self.state(item, now) == GONE:
                    self.remove(item)
                    dropped += 1
                    if self.on_expired is not None:
                        self.on_expired(item)
            if len(keys) < budget:
                self._swept.pop()
            if keys:
                return dropped
        return 0

    # -- invalidation

    def invalidate(self, namespace: Namespace, key: bytes, version: Version | None = None) -> bool:
        """Remove the key's item, unless it already covers `version`. None is unconditional."""
        item = namespace.items.get(key)
        if item is None or (version is not None and covers(item.record.version, version)):
            return False
        namespace.stats.purged += 1
        return self.remove(item)

    def purge(self, namespace: Namespace, tag: bytes, stamp: int) -> int:
        """Purge the objects written up to `stamp` that have the tag, or all if it is empty. Returns the number removed."""
        plain_count = self._purge_name(namespace.plain, tag, stamp) if namespace.plain is not None else 0
        return plain_count + self._purge_name(namespace, tag, stamp)

    def _purge_name(self, namespace: Namespace, tag: bytes, stamp: int) -> int:
        purges = namespace.purges
        if stamp <= purges.latest((tag,)):
            return 0
        if not tag:
            purges.raise_all(stamp)
            return self._purge(list(namespace.items.values()), stamp)
        forgotten = purges.forgotten
        purges.raise_to(tag, stamp)
        if purges.forgotten != forgotten:
            self.doubt_reads()
        return self._purge([node for node in namespace.tags.of(tag) if isinstance(node, Item)], stamp)

    def on_gossiped_purge(self, namespace: Namespace, tag: bytes, stamp: int) -> None:
        """Like `purge`, and also invalidate the loads in progress, whose stamps come from another clock."""
        self.purge(namespace, tag, stamp)
        received = namespace.received_purges
        if tag:
            received.raise_to(tag, received.newest + 1)
        else:
            received.raise_all(received.newest + 1)

    def doubt_reads(self) -> None:
        """Keep the reads in flight from being cached, because an unknown invalidation may cover them."""
        self.doubts += 1

    def note_write(self, namespace: Namespace, key: bytes, version: Version) -> None:
        """Remember a write, so that an older value is rejected if a peer or a tier still has one."""
        namespace.newest = max(namespace.newest, version.newest)
        forgotten = self.writes.forgotten
        self.writes.raise_to(name_of(namespace.name, key), version.newest - 1)
        if self.writes.forgotten != forgotten:
            self.doubt_reads()

    def supersede(self, namespace: Namespace, key: bytes, version: Version) -> None:
        """Remove the key's older item, and reject older values from now on, also those of reads in flight."""
        self.note_write(namespace, key, version)
        self.invalidate(namespace, key, version)

    def _purge(self, items: list[Item], stamp: int) -> int:
        count = 0
        for item in items:
            if item.record.version.newest > stamp:
                continue
            self.remove(item)
            if not item.record.tombstone:
                item.namespace.stats.purged += 1
                count += 1
        return count

    def purged(self, namespace: Namespace, record: Record) -> bool:
        """Return whether a known purge covers this record."""
        return record.version.newest <= namespace.purges.latest(record.tags)

    def replaced(self, namespace: Namespace, key: bytes, record: Record) -> bool:
        """Return whether a known write is newer than this record."""
        return bool(self.writes) and record.version.newest <= self.writes.latest((name_of(namespace.name, key),))

    def last_invalidation(self, namespace: Namespace, key: bytes, tags: tuple[bytes, ...]) -> int:
        """Return the stamp of the key's last announced write or its tags' last purge, which a new write must exceed, or 0."""
        names = (name_of(namespace.name, key),)
        replaced_up_to = self.writes.latest(names)
        ahead = max(self.stamps_ahead.latest(names), self.stamps_ahead.forgotten)
        return max(namespace.purges.latest(tags), replaced_up_to + 1 if replaced_up_to else 0, ahead)

    def accepts_from_peer(self, namespace: Namespace, record: Record, now_ms: int) -> bool:
        """Return whether a peer's record can be shown to be valid, apart from `replaced`.

        The peer has applied all but the latest invalidations itself, so only those must still be known here.
        """
        forgotten = max(self.writes.forgotten, namespace.purges.forgotten if record.tags else 0)
        is_in_doubt = record.version.newest <= forgotten and now_ms - physical_ms(forgotten) < PEER_LAG_MS
        return not is_in_doubt and not self.purged(namespace, record)

    # -- inspection

    def stats(self) -> ObjectStoreStatus:
        """Totals and counts by namespace."""
        spaces: dict[str, NamespaceStatus] = {}
        for namespace in self.listed():
            policy = namespace.policy
            spaces[namespace.name] = {**namespace.stats.document(), "data_type": policy.data_type, "quota_bytes": policy.quota}
        return {
            "policy": self.policy_name,
            "size_bytes": self.size_bytes,
            "used_bytes": self.used_bytes,
            "entries": self.count,
            "namespaces": spaces,
        }


def name_of(namespace: str, key: bytes) -> bytes:
    return namespace.encode() + b"\0" + key
