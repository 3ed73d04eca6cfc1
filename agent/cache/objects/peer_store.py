"""Serves this agent's L1 objects to its peers, and stores the objects that they send."""

from typing import Final

from agent.cache.http.hot import likely
from agent.cache.objects.core import record as records
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.record import RecordError
from agent.cache.objects.core.store import GONE, name_of
from agent.cache.objects.interfaces import PEER, Refused
from agent.cache.objects.service import ObjectService
from agent.cache.peers.core.hot_pages import HotPages
from agent.cache.peers.core.interfaces import Outcome
from agent.cache.peers.core.leases import FOUND

HITS_MIN: Final = 2
SCANNED_MAX: Final = 4_096
FULL_SHARE: Final = 0.9
"""A handover fills the cache only this far, which leaves room for each record's overhead."""


class PeerObjectStore:
    """Exposes L1 as a peer cache key space (`agent.cache.peers.owner`)."""

    def __init__(self, service: ObjectService) -> None:
        self._service = service
        self._pages = HotPages(self._hot_keys, self._read_fresh)

    def owner_key(self, key: bytes) -> bytes:
        return key

    def lookup(self, key: bytes) -> bytes | None:
        namespace, _, name = key.partition(b"\0")
        return self._service.held(namespace.decode("utf-8", "replace"), name)

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool:
        namespace_name, _, name = key.partition(b"\0")
        service = self._service
        try:
            record = records.unpacked(records.decode(body), service.codec.decompress)
            namespace = service.open(namespace_name.decode())
        except RecordError, Refused, UnicodeDecodeError:
            return False
        store = service.store
        if namespace.guarded or store.replaced(namespace, name, record):
            return False
        if not store.accepts_from_peer(namespace, record, int(service.wall_s() * 1000)):
            return False
        service.leases.note_write(key, record.version)
        old = namespace.items.get(name)
        if old is not None and old.record.stale_until_ms > record.stale_until_ms:
            store.note_write(namespace, name, record.version)  # or a peer's copy of the old value would return after this one
            service.writer.report_if_shortened(namespace, name, record)
        item = Item(namespace, name, record, service.loop.time(), None, PEER)
        if record.tombstone:
            item.fresh_until = 0.0
        store.put(item)
        service.filler.wake(namespace, name)
        return True

    def is_full_for(self, key: bytes, body: bytes) -> bool:
        namespace_name, _, name = key.partition(b"\0")
        try:
            namespace = self._service.open(namespace_name.decode())
        except Refused, UnicodeDecodeError:
            return True
        room = namespace.room
        return name not in namespace.items and room.used + len(body) > room.capacity * FULL_SHARE

    def record_keys(self) -> list[bytes]:
        service = self._service
        unstored = [namespace for namespace in service.store.namespaces.values() if not service.stores(namespace)]
        return [name_of(namespace.name, key) for namespace in unstored for key in namespace.items]

    def _item(self, key: bytes) -> Item | None:
        namespace_name, _, name = key.partition(b"\0")
        namespace = self._service.store.namespaces.get(namespace_name.decode("utf-8", "replace"))
        return namespace.items.get(name) if namespace is not None else None

    def record_of(self, key: bytes, decided: bytes = b"") -> bytes | None:
        if (proposed := self._service.conditional_puts.proposals.get((key, decided))) is not None:
            return proposed
        item = self._item(key)
        if item is None or self._service.store.state(item, self._service.wall_s()) == GONE:
            return None
        may_be_invalidated = not item.fresh_until and not item.record.tombstone
        return None if may_be_invalidated else records.encode(item.record)

    def on_wait_ended(self, name: bytes, outcome: Outcome) -> None:
        """Handle the end of a wait at the key's owner, which yields the object or a lease, and wake local waiters."""
        if outcome.kind != FOUND or not self.take(name, outcome.body, outcome.shift_s):
            namespace_name, _, key = name.partition(b"\0")
            namespace = self._service.store.namespaces.get(namespace_name.decode("utf-8", "replace"))
            if namespace is not None:
                self._service.filler.wake(namespace, key)

    def hottest(self, start: bytes, bytes_max: int, keys_max: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        return self._pages.page(start, bytes_max, keys_max)

    def _read_fresh(self, key: bytes) -> list[bytes]:
        item = self._item(key)
        if item is None or item.record.absent or self._service.wall_s() >= item.fresh_until:
            return []
        return [records.encode(item.record)]

    def _hot_keys(self) -> list[bytes]:
        return [name_of(item.namespace.name, item.key) for item in self._hot()]

    def _hot(self) -> list[Item]:
        """Return fresh, reused items by descending hit rate, from a bounded sample."""
        service = self._service
        now, tick = service.wall_s(), service.loop.time()
        policies = {id(namespace.room): namespace.room for namespace in service.store.namespaces.values()}
        found: dict[int, Item] = {}
        for room in policies.values():
            for item in likely(room, SCANNED_MAX // len(policies)):
                if isinstance(item, Item) and item.hits >= HITS_MIN and now < item.fresh_until and not item.record.absent:
                    found[id(item)] = item

        def rank(item: Item) -> tuple[float, bytes]:
            age_s = max(tick - item.request_started_at, 1.0)
            return item.hits / age_s, item.key

        return sorted(found.values(), key=rank, reverse=True)
