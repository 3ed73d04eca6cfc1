"""Serves one service's cached responses to peers, and stores those that they send."""

from typing import Final

from agent.cache.http.credentials import is_signed_in
from agent.cache.http.entry import Entry
from agent.cache.http.hot import hottest
from agent.cache.peers.core.hot_pages import HotPages
from agent.cache.peers.core.response import Copy, encode_vary_marker
from agent.proxy.remote_cache.copies import ResponseCopies

HOTTEST_MAX: Final = 4_096
"""Maximum responses offered to a peer that is warming up."""


class PeerResponseStore:
    """A peer cache key space (`agent.cache.peers.owner`). A key is the primary key, followed by NUL and the variant if any."""

    def __init__(self, copies: ResponseCopies, service: str) -> None:
        self._copies = copies
        self._service = service
        self._pages = HotPages(self._hot_keys, self._read_fresh)

    def owner_key(self, key: bytes) -> bytes:
        primary, nul, _ = key.partition(b"\0")
        return primary if nul else key

    def lookup(self, key: bytes) -> bytes | None:
        store = self._copies.path.store
        slot = store.find(key)
        entry: Entry | None
        if slot is not None:
            if slot.vary:
                return encode_vary_marker(slot.vary)
            entry = slot.entry
        else:
            primary, _, variant = key.rpartition(b"\0")
            slot = store.find(primary) if primary else None
            entry = slot.variants.get(variant) if slot is not None else None
        if entry is None or entry.service != self._service:
            return None
        store.apply_stale_marks(entry)
        data = self._copies.write(entry)
        if data is not None:
            store.on_hit(entry)
            entry.hits += 1
        return data

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool:
        found = self._copies.read(body, shift_s)
        if not isinstance(found, Copy):
            return found is not None  # a Vary marker is relayed but not stored
        entry = found.entry
        primary = key if key == entry.key else key.rpartition(b"\0")[0]
        if not self._copies.adopt(found, primary, self._service, None):
            return False
        store = self._copies.path.store
        slot = store.find(entry.key)
        held = (slot.variants.get(entry.variant) if slot.vary else slot.entry) if slot is not None else None
        if held is None or held.request_started_at < entry.request_started_at:
            store.put(entry)
        return True

    def hottest(self, start: bytes, bytes_max: int, keys_max: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        self._copies.path.clock()
        return self._pages.page(start, bytes_max, keys_max)

    def _hot_keys(self) -> list[bytes]:
        path = self._copies.path
        head = self._service.encode() + b" "
        return [key for key in hottest(path.store, path.wall(), HOTTEST_MAX) if key.startswith(head) or self._holds(key)]

    def _read_fresh(self, key: bytes) -> list[bytes]:
        now = self._copies.path.wall()
        wanted = [entry for entry in self._entries(key) if now < entry.fresh_until and not is_signed_in(entry.variant)]
        return [data for entry in wanted if (data := self._copies.write(entry)) is not None]

    def _holds(self, key: bytes) -> bool:
        """Return whether the key belongs to this service. The prefix cannot tell, because routes may have their own key prefixes."""
        return any(entry.service == self._service for entry in self._entries(key))

    def _entries(self, key: bytes) -> list[Entry]:
        slot = self._copies.path.store.find(key)
        if slot is None:
            return []
        entries = list(slot.variants.values()) if slot.vary else [slot.entry] if slot.entry is not None else []
        return [entry for entry in entries if entry.service == self._service]
