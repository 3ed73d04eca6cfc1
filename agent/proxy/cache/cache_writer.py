"""Caches responses that stream directly to their client: partial content (206), and POST responses that can satisfy a later GET.

All other responses are cached through a fill.
"""

from time import perf_counter
from typing import Final

from agent.cache.http.entry import Entry
from agent.cache.http.invalidation import same_origin_target
from agent.cache.http.partial_content import content_range, full_response_head, is_exact, join, joinable, part_key, promote_to_full
from agent.cache.http.rules import primary_key
from agent.cache.http.storability import make_entry
from agent.core.http.head import UNTIL_CLOSE, RequestHead, ResponseHead
from agent.proxy.cache.effects import storage_of
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.reply import Reply

PIECES_MAX: Final = 16_384
PIECE_MIN: Final = 65_536
"""Chunks are concatenated if their average size is below this."""
_EXPLICIT_FRESHNESS: Final = frozenset({"s-maxage", "max-age", "expires", "cdn-cache-control"})
"""Rules that count as explicit freshness information (RFC 9110 section 9.3.3)."""


class CacheWriter:
    """Buffers a response body as it streams and stores it when complete."""

    def __init__(self, path: DataPath, policy: RoutePolicy, head: RequestHead, entry: Entry, key: bytes) -> None:
        self.path = path
        self.policy = policy
        self.head = head
        self.entry = entry
        self.key = key
        """Cache key of the complete response."""
        self.epoch = path.store.epoch
        self.body: list[bytes] = []
        self.size = 0
        self.storing = True
        self.framed = True
        """Whether the body has explicit framing instead of ending when the connection closes."""

    def add(self, piece: bytes) -> None:
        if not self.storing:
            return
        store = self.path.store
        self.size += len(piece)
        store.filling += len(piece)
        self.body.append(piece)
        if self.size > store.object_bytes_max or store.filling > store.filling_max or len(self.body) > PIECES_MAX:
            self.drop()

    def drop(self) -> None:
        """Release the buffered body and stop buffering."""
        if self.storing:
            self.storing = False
            self.path.store.filling -= self.size
            self.body = []

    def end(self) -> None:
        """Store the completed response."""
        store = self.path.store
        entry = self.entry
        if not self.storing or store.purged_since(self.epoch, self.head.authority, self.head.target, self.key):
            return
        body = self.body
        self.drop()
        if len(body) > 1 and self.size < PIECE_MIN * len(body):
            body = [b"".join(body)]
        entry.body = body
        entry.length = self.size
        if entry.first >= 0:
            if not is_exact(entry) and not self.framed:
                return  # the body may have been truncated
            stored = store.find_part(self.key, self.head, self.policy.cache)
            if stored is not None and joinable(stored, entry) and stored.length + entry.length <= store.object_bytes_max:
                join(stored, entry)
            if promote_to_full(entry, self.key) and stored is not None:
                store.remove(stored)
        if store.put(entry):
            self.policy.counters.stored += 1


def cache_writer_for(
    exchange: Reply, policy: RoutePolicy, response: ResponseHead, epoch: int, started: float, suffix: bytes
) -> CacheWriter | None:
    """Return a writer if the response is cacheable.

    `epoch` is the store's epoch when the request was sent, `started` a `perf_counter` time, and `suffix` the plugins' key suffix.
    """
    head = exchange.head
    path = exchange.path
    key = exchange.plan.key
    status = response.status
    if exchange.connection.private is not None:
        return None
    if status == 206 and head.method == b"GET" and key:
        return _partial_writer(path, policy, head, response, key, epoch, started)
    if status != 200 or head.method != b"POST" or head.named_by_connection():
        return None
    location = response.get(b"content-location")
    if location is None or same_origin_target(head, location) != head.target:
        return None
    key = primary_key(policy.key_prefix, head, policy.cache) + path.key_suffix(policy) + suffix
    now = path.wall()
    decision = storage_of(path, policy, head, response, now)
    lifetime = decision.lifetime
    if not decision.store or lifetime is None or lifetime.rule not in _EXPLICIT_FRESHNESS or lifetime.seconds <= 0.0:
        return None
    if path.store.purged_since(epoch, head.authority, head.target, key):
        return None
    requested_at = now - (perf_counter() - started)
    entry = make_entry(key, policy.cluster.name, head, response, policy.cache, requested_at, now, decision)
    entry.request_started_at = started
    return CacheWriter(path, policy, head, entry, key)


def _partial_writer(
    path: DataPath, policy: RoutePolicy, head: RequestHead, response: ResponseHead, key: bytes, epoch: int, started: float
) -> CacheWriter | None:
    span = content_range(response)
    if span is None or span[1] - span[0] >= path.store.object_bytes_max:
        return None
    now = path.wall()
    whole = full_response_head(response, span[2])
    decision = storage_of(path, policy, head, whole, now)
    if not decision.store or path.store.purged_since(epoch, head.authority, head.target, key):
        return None
    requested_at = now - (perf_counter() - started)
    entry = make_entry(part_key(key), policy.cluster.name, head, whole, policy.cache, requested_at, now, decision)
    entry.request_started_at = started
    entry.status = 206
    entry.reason = b"Partial Content"
    entry.first, entry.last, entry.complete = span
    cache_writer = CacheWriter(path, policy, head, entry, key)
    cache_writer.framed = response.body != UNTIL_CLOSE
    return cache_writer
