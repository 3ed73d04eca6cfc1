"""Encodes responses for sharing, and validates received copies against freshness and known purges."""

from typing import Final

from agent.cache.http.entry import Entry
from agent.cache.http.storability import obeys_sharing_rule
from agent.cache.peers.core import response
from agent.cache.peers.core.response import Copy, Unreadable, purge_names, url_name
from agent.proxy.cache.purge_record import stamp_of
from agent.proxy.datapath import DataPath
from agent.proxy.remote_cache.stats import RemoteCacheStats

SKEW_S: Final = 0.5
"""How far a writer's clock may be ahead of ours. Beyond this, its timestamps are unusable (`agent.core.clocks.hybrid`)."""
SAME_S: Final = 0.01
"""Copies whose request times are this close count as the same, because the wall clock offset is adjusted periodically."""


class ResponseCopies:
    """Encodes, decodes and validates shared responses for one data path."""

    def __init__(self, path: DataPath, stats: RemoteCacheStats) -> None:
        self.path = path
        self.stats = stats
        self.bytes_max = 1024 * 1024

    def read(self, data: bytes, shift_s: float) -> Copy | tuple[bytes, ...] | None:
        """Decode a response or its Vary header names from a peer or tier. Returns None if it is malformed."""
        self.stats.bytes_in += len(data)
        try:
            return response.decode(data, shift_s)
        except Unreadable:
            self.stats.unreadable += 1
            return None

    def write(self, entry: Entry) -> bytes | None:
        """Encode an entry for sharing. Returns None if it is stale or not shareable."""
        path = self.path
        path.clock()
        if entry.fresh_until <= path.wall() or not response.is_shareable(entry, self.bytes_max):
            return None
        return response.encode(entry, self.requested_wall(entry))

    def requested_wall(self, entry: Entry) -> float:
        """Return the wall-clock time of the entry's upstream request."""
        return self.path.wall() - (self.path.now - entry.request_started_at)

    def adopt(self, copy: Copy, key: bytes, service: str, older: Entry | None) -> bool:
        """Convert the copy's times to this agent's clocks, and return whether it may be served here.

        `key` is the requested primary key, and `older` the stale local entry.
        """
        path = self.path
        path.clock()
        now = path.wall()
        entry = copy.entry
        if entry.key != key or entry.service != service or entry.no_cache or now >= entry.fresh_until or copy.asked > now + SKEW_S:
            return False
        if not copy.knows_credentials or not obeys_sharing_rule(entry):
            return False
        if self.is_invalidated(copy):
            self.stats.void += 1
            return False
        entry.age_base = min(entry.age_base, now)
        entry.stored_at = min(entry.stored_at, now)
        entry.request_started_at = path.now - max(now - copy.asked, 0.0)
        if older is not None and entry.request_started_at <= older.request_started_at + SAME_S:
            return False
        # The sender has either applied the purges that this agent missed or marked its own entries stale (`CacheStore.mark_stale`).
        entry.request_started_at = max(entry.request_started_at, path.store.stale_before)
        return True

    def is_invalidated(self, copy: Copy) -> bool:
        """Return whether a known purge invalidates the copy."""
        entry = copy.entry
        return self.path.store.purges.invalidates(stamp_of(copy.asked), purge_names(entry), url_name(entry.host, entry.target))
