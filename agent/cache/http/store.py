"""The L1 response store: entries by key and variant, bounded by actual memory use (`agent.cache.http.cost`)."""

from collections.abc import Iterable
from typing import Final

from agent.cache.eviction import make_policy
from agent.cache.eviction.base import Policy
from agent.cache.http.bookkeeping import PartStats, Sweep, TagIndex
from agent.cache.http.config import CachePolicy
from agent.cache.http.cost import cost_bytes
from agent.cache.http.credentials import ANONYMOUS, CREDENTIALS, is_personal
from agent.cache.http.entry import Entry
from agent.cache.http.partial_content import part_key
from agent.cache.http.personal import UNUSED_SHARE, PersonalCopies
from agent.cache.http.purge_watermarks import PurgeWatermarks
from agent.cache.http.vary import variant_of
from agent.cache.statuses import CacheStatus
from agent.core.http.head import RequestHead

VARIANTS_MAX: Final = 64
"""Maximum shared variants per key. Responses that vary more, as on User-Agent, are not worth the space."""
USERS_MAX: Final = 4_096
"""Maximum personal copies per key."""
FILLING_SHARE: Final = 4
PERSONAL_SHARE: Final = 4
"""Personal copies can always have this fraction of the store. Otherwise, assets that stay fresh for a year would keep them out for good."""
ABANDONED_S: Final = 60.0
"""A shared entry that nobody has revalidated for this long after its expiry yields to personal copies."""
EVERY_FILL: Final = b"*"
"""The purge name of all fills in flight, whose tags are not known yet."""


class Slot:
    """All stored responses of one primary key."""

    __slots__ = ("anonymous", "entry", "key", "variants", "vary")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.vary: tuple[bytes, ...] = ()
        """The latest response's Vary names."""
        self.entry: Entry | None = None
        """The only entry, if the response has no Vary."""
        self.variants: dict[bytes, Entry] = {}
        self.anonymous: Entry | None = None
        """The variant for requests without credentials, if nothing else varies. It spares the most common hit a search."""

    def select(self, head: RequestHead, policy: CachePolicy) -> Entry | None:
        return self.variants.get(variant_of(self.vary, head, policy)) if self.vary else self.entry

    def entries(self) -> list[Entry]:
        return [self.entry] if self.entry is not None else list(self.variants.values())


class CacheStore:
    """A size-bounded response store with a pluggable eviction policy.

    A key's `Slot` holds its variants, and further indexes find entries for purges. `put` tells the policy of an entry, and unlinks those
    that the policy evicts. Personal copies have a policy of their own, and `_divide_room` sets the capacities of both.

    A purge's caller also raises a watermark in `purges`, so that a fill which began at an earlier `epoch` learns from `purged_since` that
    it must not be stored.
    """

    def __init__(self, size_bytes: int, policy: str = "adaptive", object_bytes_max: int = 8 * 1024 * 1024) -> None:
        self.size_bytes = size_bytes
        self.object_bytes_max = min(object_bytes_max, size_bytes)
        self.filling = 0
        """Bytes buffered by in-flight fills, in addition to `size_bytes`."""
        self.policy_name = policy
        self.policy: Policy = make_policy(policy, size_bytes)
        self._personal = PersonalCopies(size_bytes)
        self._wanted_bytes = 0
        """The room that personal copies have lacked, which `sweep` takes from abandoned entries."""
        self.slots: dict[bytes, Slot] = {}
        self.count = 0
        self.parts = 0
        """Number of partial entries. Lookups for parts are skipped while it is 0."""
        self.by_service: dict[str, PartStats] = {}
        self._hosts: dict[bytes, dict[bytes, Entry | list[Entry]]] = {}
        """Entries by host and target: a single entry, or a list if there are several variants, services or parts."""
        self._tags = TagIndex()
        self._sweep = Sweep()
        self.purges = PurgeWatermarks()
        """By purge name (`agent.cache.peers.core.response.purge_names`). Copies from peers and tiers are checked against it too."""
        self.stale_before = 0.0
        """Entries requested from upstream before this time (`Entry.request_started_at`) must be revalidated before use."""
        self.demoted = 0
        """Number of entries that `stale_before` made stale on access."""

    @property
    def epoch(self) -> int:
        """The stamp of the latest purge. A fill records it at the start and passes it to `purged_since`."""
        return self.purges.newest

    @property
    def used_bytes(self) -> int:
        return self.policy.used + self._personal.used

    @property
    def filling_max(self) -> int:
        """The limit on `filling`: a quarter of the store, but at least one maximum-size response."""
        return max(self.size_bytes // FILLING_SHARE, self.object_bytes_max)

    # -- look-ups

    def find(self, key: bytes) -> Slot | None:
        return self.slots.get(key)

    def find_part(self, key: bytes, head: RequestHead, policy: CachePolicy) -> Entry | None:
        """The stored part of the representation that the request selects."""
        slot = self.slots.get(part_key(key))
        return slot.select(head, policy) if slot is not None else None

    def on_hit(self, entry: Entry) -> None:
        if entry.is_personal:
            self._personal.hit(entry)
        else:
            self.policy.hit(entry)

    def apply_stale_marks(self, entry: Entry) -> None:
        """Lazily apply `mark_stale` to an entry. Call this before checking its freshness."""
        if entry.request_started_at < self.stale_before:
            entry.request_started_at = self.stale_before
            self._make_stale(entry)
            self.demoted += 1

    # -- changes

    def put(self, entry: Entry) -> bool:
        """Store an entry, replacing any with the same key and variant. Returns False if it is too large, or not worth a personal copy."""
        stats = self._stats(entry.service)
        entry.size = cost_bytes(entry)
        entry.is_personal = is_personal(entry.vary, entry.variant)
        slot = self.slots.get(entry.key)
        if slot is not None and slot.vary == entry.vary:
            old = slot.variants.get(entry.variant) if entry.vary else slot.entry
            if old is not None:
                self.remove(old)
        if entry.is_personal and not self._admits_personal(entry, slot):
            return False
        if slot is not None:
            self._make_room_in(slot, entry)
        if entry.length > self.object_bytes_max or entry.size > self._policy_of(entry).capacity:
            stats.rejected += 1
            return False
        slot = self.slots.get(entry.key)
        if slot is None:
            slot = Slot(entry.key)
            self.slots[entry.key] = slot
        slot.vary = entry.vary
        if entry.vary:
            slot.variants[entry.variant] = entry
            if entry.variant == ANONYMOUS and entry.vary[0] == CREDENTIALS:
                slot.anonymous = entry
        else:
            slot.entry = entry
        self._index(entry)
        self.count += 1
        if entry.first >= 0:
            self.parts += 1
        stats.entries += 1
        stats.bytes += entry.size
        stats.inserts += 1
        for evicted in self._policy_of(entry).insert(entry):
            self._evicted(evicted)
        self._divide_room()
        return entry.queue != 0

    def _admits_personal(self, entry: Entry, slot: Slot | None) -> bool:
        if not self._personal.is_likely_to_return(entry.variant, self.size_bytes):
            return False
        if self.used_bytes + entry.size > self.size_bytes:
            self._wanted_bytes = min(self._wanted_bytes, self.size_bytes // UNUSED_SHARE) + entry.size
        if entry.size > self._personal.capacity:
            return False
        if slot is None or slot.vary == entry.vary:
            return True
        return all(other.is_personal or other.fresh_until <= entry.stored_at for other in slot.entries())

    def _make_room_in(self, slot: Slot, entry: Entry) -> None:
        """Remove the variants that cannot stay beside the entry."""
        limit = USERS_MAX if entry.is_personal else VARIANTS_MAX
        if slot.vary != entry.vary:
            for other in slot.entries():
                self.remove(other)
        elif len(slot.variants) >= limit:
            alike = [other for other in slot.variants.values() if other.is_personal == entry.is_personal]
            if len(alike) >= limit:
                self.remove(alike[0])

    def _policy_of(self, entry: Entry) -> Policy:
        return self._personal if entry.is_personal else self.policy

    def _divide_room(self) -> None:
        """Give personal copies their guaranteed share as they need it, and any further room that the shared entries leave."""
        guaranteed = self.size_bytes // PERSONAL_SHARE
        shared_max = self.size_bytes - min(self._personal.used, guaranteed)
        if shared_max != self.policy.capacity:
            for evicted in self.policy.resize(shared_max):
                self._evicted(evicted)
        room = max(self.size_bytes - self.policy.used, guaranteed)
        self._personal.capacity = room
        if self._personal.used > room:
            for evicted in self._personal.resize(room):
                self._evicted(evicted)

    def _evicted(self, node: object) -> None:
        assert isinstance(node, Entry)
        self._unlink(node)
        self._stats(node.service).evictions += 1

    def remove(self, entry: Entry) -> bool:
        """Remove an entry. Returns False if it is not stored."""
        if not entry.queue:
            return False
        self._policy_of(entry).remove(entry)
        self._unlink(entry)
        self._divide_room()
        return True

    def _unlink(self, entry: Entry) -> None:
        slot = self.slots.get(entry.key)
        if slot is not None:
            if slot.entry is entry:
                slot.entry = None
            elif slot.variants.get(entry.variant) is entry:
                del slot.variants[entry.variant]
                if slot.anonymous is entry:
                    slot.anonymous = None
            if slot.entry is None and not slot.variants:
                del self.slots[entry.key]
        self.count -= 1
        if entry.first >= 0:
            self.parts -= 1
        stats = self._stats(entry.service)
        stats.entries -= 1
        stats.bytes -= entry.size
        self._unlink_url(entry)
        if entry.tags:
            self._tags.drop(entry.tags, entry)

    def _index(self, entry: Entry) -> None:
        targets = self._hosts.get(entry.host)
        if targets is None:
            targets = {}
            self._hosts[entry.host] = targets
        known = targets.get(entry.target)
        if known is None:
            targets[entry.target] = entry
        elif isinstance(known, list):
            known.append(entry)
        else:
            targets[entry.target] = [known, entry]
        if entry.tags:
            self._tags.add(entry.tags, entry)

    def _unlink_url(self, entry: Entry) -> None:
        targets = self._hosts[entry.host]
        known = targets[entry.target]
        if isinstance(known, list):
            known.remove(entry)
            if len(known) == 1:
                targets[entry.target] = known[0]
            return
        del targets[entry.target]
        if not targets:
            del self._hosts[entry.host]

    def _stats(self, service: str) -> PartStats:
        stats = self.by_service.get(service)
        if stats is None:
            stats = PartStats()
            self.by_service[service] = stats
        return stats

    def resize(self, size_bytes: int, object_bytes_max: int) -> None:
        """Change the limits and evict entries that no longer fit."""
        self.size_bytes = size_bytes
        self.object_bytes_max = min(object_bytes_max, size_bytes)
        self._divide_room()

    def sweep(self, now: float, budget: int = 200) -> int:
        """Examine up to `budget` keys, remove entries that are useless or must yield their room, and return their number."""
        dropped = 0
        for key in self._sweep.some(self.slots, budget):
            slot = self.slots.get(key)
            if slot is None:
                continue
            for entry in slot.entries():
                if _useless(entry, now) or (self._wanted_bytes > 0 and _is_abandoned(entry, now)):
                    self._wanted_bytes = max(self._wanted_bytes - entry.size, 0)
                    self.remove(entry)
                    dropped += 1
        return dropped

    # -- purging

    def purge(self, entries: Iterable[Entry], soft: bool) -> int:
        """Remove entries or, if `soft`, mark them stale. Stale entries are revalidated before use but can still be served on errors."""
        count = 0
        for entry in list(entries):
            if soft:
                self._make_stale(entry)
            else:
                self.remove(entry)
            self._stats(entry.service).purged += 1
            count += 1
        return count

    def _make_stale(self, entry: Entry) -> None:
        entry.fresh_until = 0.0
        entry.stale_while_revalidate_until = 0.0

    def mark_stale(self, older_than: float) -> None:
        """Soft-purge all entries and fills requested before `older_than` (`time.perf_counter`), because purges may have been missed.

        This takes constant time: entries are checked on access.
        """
        self.stale_before = max(self.stale_before, older_than)

    def purge_url(self, host: bytes, target: bytes, soft: bool = False) -> int:
        """Purge one URL. `host` includes any port, and `target` is the path and query."""
        return self.purge(self.of_url(host, target), soft)

    def purge_key(self, key: bytes, soft: bool = False, host: bytes = b"") -> int:
        """Purge one primary key. If `host` is given, also purge keys that extend it with a NUL-separated suffix."""
        if host:
            return self.purge([entry for entry in self.of_host(host) if entry.key.partition(b"\x00")[0] == key], soft)
        return self.purge(self._of_key(key) + self._of_key(part_key(key)), soft)

    def purge_prefix(self, host: bytes, prefix: bytes, soft: bool = False) -> int:
        return self.purge([entry for entry in self.of_host(host) if entry.target.startswith(prefix)], soft)

    def purge_host(self, host: bytes, soft: bool = False) -> int:
        return self.purge(self.of_host(host), soft)

    def purge_tag(self, tag: bytes, soft: bool = False) -> int:
        return self.purge(self.of_tag(tag), soft)

    def purge_service(self, service: str, soft: bool = False) -> int:
        return self.purge([entry for entry in self.entries() if entry.service == service], soft)

    def purge_all(self, soft: bool = False) -> int:
        return self.purge(list(self.entries()), soft)

    def purged_since(self, epoch: int, host: bytes, target: bytes, key: bytes) -> bool:
        """Return whether a purge after `epoch` may cover this response. Prefix, tag and other broad purges cover every in-flight fill."""
        if epoch == self.purges.newest:
            return False
        return self.purges.invalidates(epoch + 1, [EVERY_FILL, b"u:" + host + target, b"k:" + key.partition(b"\x00")[0]])

    def of_url(self, host: bytes, target: bytes) -> list[Entry]:
        targets = self._hosts.get(host.lower())
        known = targets.get(target) if targets is not None else None
        if known is None:
            return []
        return list(known) if isinstance(known, list) else [known]

    def of_tag(self, tag: bytes) -> list[Entry]:
        return [node for node in self._tags.of(tag) if isinstance(node, Entry)]

    def _of_key(self, key: bytes) -> list[Entry]:
        slot = self.slots.get(key)
        return slot.entries() if slot is not None else []

    def of_host(self, host: bytes) -> list[Entry]:
        targets = self._hosts.get(host.lower())
        return _flat(targets) if targets is not None else []

    # -- inspection

    def entries(self) -> list[Entry]:
        """Every entry, in no particular order."""
        found: list[Entry] = []
        for targets in self._hosts.values():
            found.extend(_flat(targets))
        return found

    def listing(self, service: str = "", host: bytes = b"", prefix: bytes = b"", limit: int = 100) -> list[Entry]:
        """Up to `limit` entries that match."""
        found: list[Entry] = []
        for entry in self.of_host(host) if host else self.entries():
            if (not service or entry.service == service) and entry.target.startswith(prefix):
                if len(found) >= limit:
                    break
                found.append(entry)
        return found

    def stats(self) -> CacheStatus:
        """Totals and counts by service."""
        services = {}
        for name, stats in sorted(self.by_service.items()):
            services[name] = stats.document()
        return {
            "policy": self.policy_name,
            "size_bytes": self.size_bytes,
            "used_bytes": self.used_bytes,
            "filling_bytes": self.filling,
            "entries": self.count,
            "services": services,
        }


def _flat(targets: dict[bytes, Entry | list[Entry]]) -> list[Entry]:
    found: list[Entry] = []
    for known in targets.values():
        if isinstance(known, list):
            found.extend(known)
        else:
            found.append(known)
    return found


def _useless(entry: Entry, now: float) -> bool:
    """Return whether the entry is past every stale window and has no validator."""
    return not entry.etag and not entry.last_modified and _is_past_every_window(entry, now)


def _is_abandoned(entry: Entry, now: float) -> bool:
    return not entry.is_personal and now > max(entry.stored_at, entry.fresh_until) + ABANDONED_S and _is_past_every_window(entry, now)


def _is_past_every_window(entry: Entry, now: float) -> bool:
    return (
        now > entry.fresh_until
        and now > entry.stale_while_revalidate_until
        and now > entry.stale_if_error_until
        and now > entry.stale_if_unreachable_until
    )
