"""Settings of the L1 cache: the store that all services share, and each service's or route's policy."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.layered import Layered
from agent.core.units import Duration, Positive, Size

CookieName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9!#$%&'+.:@^_`|~-]+\*?$")]


class CacheStore(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The response store shared by all services."""

    size: Size = 64 * 1024 * 1024
    """Capacity in bytes, including Python's overhead."""
    policy: Literal["adaptive", "s3fifo", "lru"] = "adaptive"
    """Eviction policy (docs/guides/caching.md). ``adaptive`` tunes itself by sampling traffic, and considers size and fetch time."""
    object_bytes_max: Size = 8 * 1024 * 1024
    """Larger responses are forwarded without being cached."""


class TtlOverride(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Overrides the origin's freshness lifetime."""

    status: tuple[Positive, ...] = ()
    """Status codes to override. Empty means those that are cacheable by default (RFC 9110 section 15.1)."""
    ttl: Duration = 0.0
    """Freshness lifetime. With 0, the response is stale immediately but can be revalidated."""


class PrefetchPolicy(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Prefetches a visitor's likely next requests when the expected time saved exceeds the configured cost. Only previously cached URLs are
    prefetched, by GET with ``Sec-Purpose: prefetch`` and without cookies or credentials. Prefetches are shed first under load."""

    visitor: Annotated[str, Meta(pattern=r"^(connection|(header|cookie):[A-Za-z0-9!#$%&'*+.^_`|~-]{1,64})$")] = "connection"
    """How requests are grouped into visitors: by connection, ``header:NAME`` or ``cookie:NAME``."""
    fetch_price: Duration = 0.04
    """Minimum expected time saved that justifies a prefetch."""
    mib_price: Duration = 0.04
    """Additional time saved that is required per MiB prefetched."""
    fetches: Annotated[float, Meta(ge=0)] = 20.0
    """Maximum prefetches per second."""
    bytes: Size = 4 * 1024 * 1024
    """Maximum bytes prefetched per second."""
    model: str = ""
    """Ranker model file (docs/guides/prefetch.md). Its predictions replace those of the Markov chains."""


class CachePolicy(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a service or a route is cached (RFC 9111)."""

    enabled: bool = False
    """Whether the cache is used at all."""
    ttl: tuple[TtlOverride, ...] = ()
    """TTL overrides. The first that matches the status replaces the response's own lifetime. ``no-store`` and ``private`` still apply."""
    ttl_default: Duration = 0.0
    """TTL for responses with no explicit lifetime. With 0, heuristic freshness applies."""
    public: bool = False
    """Declares that responses are the same for every caller, so requests with different cookies, keys or identities share them.
    ``private`` and ``no-store`` still apply."""
    session_cookies: tuple[CookieName, ...] = ()
    """The only cookies that identify a user. A final ``*`` matches any rest of the name. If empty, every cookie does, except those of known
    analytics tools and load balancers."""
    negative_ttl: Duration = 0.0
    """TTL for 404, 405, 410, 414 and 501 responses with no explicit lifetime. With 0, heuristic freshness applies."""
    stale_while_revalidate: Duration = 0.0
    """Default RFC 5861 window for responses that specify none."""
    stale_if_error: Duration = 0.0
    """Default RFC 5861 window for responses that specify none."""
    stale_if_unreachable: Duration = 60.0
    """How long a stale response may be served while the upstream is unreachable, unless the response forbids it (RFC 9111 section 4.2.4).
    For errors that the upstream returns, see ``stale_if_error``."""
    heuristic: bool = True
    """Without `ttl_default`, give responses with no explicit lifetime a heuristic one: 10 % of their age (RFC 9111 section 4.2.2)."""
    set_cookie: Literal["pass", "strip", "refuse"] = "refuse"
    """Handling of responses with Set-Cookie. ``pass`` caches them unchanged if explicitly public or fresh, ``strip`` caches them without
    the header, and ``refuse`` does not cache them."""
    key_query: Literal["whole", "sorted", "ignore"] = "whole"
    """How the query string contributes to the cache key."""
    key_headers: tuple[str, ...] = ()
    """Request headers added to the cache key, in addition to those in Vary."""
    vary_language: Literal["exact", "select"] = "exact"
    """Matching for ``Vary: Accept-Language``. ``exact`` requires the same header value. ``select`` also accepts a response whose
    Content-Language is the request's top preference."""
    tiers: bool = False
    """On a local miss, check peers (``cluster.peers``) and Redis (``tiers``) before the upstream, and share upstream responses with them.
    Concurrent misses across the fleet collapse into one request."""
    tiers_down_max: Positive = 64
    """Maximum concurrent cache fills per agent while peers or tiers are down. Further requests wait up to ``wait_timeout``."""
    prefetch: PrefetchPolicy | None = None
    """Prefetching. Disabled if unset."""
    wait_timeout: Duration = 30.0
    """How long a request waits for another's cache fill before going to the upstream itself."""
    tag_headers: tuple[str, ...] = ("Surrogate-Key", "Cache-Tag")
    """Response headers that carry purge tags. ``Cache-Tag`` is comma-separated; others are space-separated."""
