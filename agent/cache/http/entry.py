"""A stored response."""

from agent.cache.eviction.base import IDENT_MASK, Node
from agent.core.http.fields import Field


class Entry(Node):
    """A stored response (RFC 9111 section 3), with its caching decisions precomputed.

    Times are `time.time` seconds. `size` is its memory use in bytes, set by the store. While an entry is being sent, only the eviction
    policy's slots, `hits` and the memoized wire form change; revalidation replaces it with a new entry.
    """

    __slots__ = (
        "age_base",
        "body",
        "complete",
        "etag",
        "fields",
        "first",
        "fresh_until",
        "hits",
        "host",
        "is_personal",
        "key",
        "last",
        "last_modified",
        "length",
        "must_revalidate",
        "no_cache",
        "reason",
        "request_started_at",
        "service",
        "stale_if_error_until",
        "stale_if_unreachable_until",
        "stale_while_revalidate_until",
        "status",
        "stored_at",
        "tags",
        "target",
        "variant",
        "vary",
        "wire",
        "wire_second",
    )

    def __init__(self, key: bytes, service: str, host: bytes, target: bytes, status: int, reason: bytes) -> None:
        super().__init__(hash(key) & IDENT_MASK, 0)
        self.key = key
        """Primary key: service, method class, host and target, normalized by the policy."""
        self.service = service
        self.host = host
        self.target = target
        self.status = status
        self.reason = reason
        self.fields: list[Field] = []
        """End-to-end fields, without Age and Content-Length (see `length`)."""
        self.body: list[bytes] = []
        self.length = 0
        """Body size in bytes."""
        self.first = -1
        """The first byte's offset in a partial entry (`agent.cache.http.partial_content`), or -1 for a complete response."""
        self.last = -1
        self.complete = -1
        self.vary: tuple[bytes, ...] = ()
        """The sorted, lower-case Vary names and configured key headers."""
        self.variant = b""
        """The request's normalised values of `vary`."""
        self.is_personal = False
        """Whether it belongs to one caller's credentials. Set by the store."""
        self.stored_at = 0.0
        self.request_started_at = 0.0
        """`time.perf_counter` time of the upstream request, compared with the cutoff for missed purges (`CacheStore.mark_stale`)."""
        self.age_base = 0.0
        """Wall time at which the response's age was 0: age now is now - age_base (RFC 9111 section 4.2.3)."""
        self.fresh_until = 0.0
        self.stale_while_revalidate_until = 0.0
        self.stale_if_error_until = 0.0
        self.stale_if_unreachable_until = 0.0
        self.must_revalidate = False
        """must-revalidate, proxy-revalidate or s-maxage: never served stale."""
        self.no_cache = False
        """no-cache without field names: validated before each use."""
        self.etag = b""
        self.last_modified = b""
        self.tags: tuple[bytes, ...] = ()
        self.hits = 0
        self.wire = b""
        """The last serialized response. Its Age header is valid during `wire_second`."""
        self.wire_second = 0
