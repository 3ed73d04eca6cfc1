"""Settings of the L1 cache: the store that all services share, and each service's or route's policy."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.layered import Layered
from agent.core.units import Count, Duration, Positive, Size


class CacheStore(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The one store behind every service's cache."""

    size: Size = 64 * 1024 * 1024
    """Bytes that entries may take, counted with Python's overhead."""
    policy: Literal["adaptive", "s3fifo", "wtinylfu", "lru", "sieve"] = "adaptive"
    """Eviction policy (docs/concepts/eviction.md). ``adaptive`` finds by samples what suits the traffic, and weighs size and
    fetch time."""
    object_bytes_max: Size = 8 * 1024 * 1024
    """A response larger than this is passed on and not stored."""


class TtlOverride(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A lifetime given by the operator in place of the origin's."""

    status: tuple[Positive, ...] = ()
    """Status codes it holds for; empty means every cacheable one."""
    ttl: Duration = 0.0
    """Seconds a response counts as fresh; 0 makes it stale at once (it can still be validated)."""


class PrefetchPolicy(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Fetch ahead what visitors are likely to ask for next, where that is expected to save them more time than it is priced at. Only what
    was stored before is fetched, by GET, without cookies and credentials, with ``Sec-Purpose: prefetch``, and as the first to be shed."""

    visitor: Annotated[str, Meta(pattern=r"^(connection|(header|cookie):[A-Za-z0-9!#$%&'*+.^_`|~-]{1,64})$")] = "connection"
    """Whose requests belong together: those of one connection, or with the same value of ``header:NAME`` or ``cookie:NAME``."""
    fetch_price: Duration = 0.04
    """What a fetch has to save a visitor, on the average, to be worth it; and…"""
    mib_price: Duration = 0.04
    """…what each MiB of it has to save more."""
    fetches: Annotated[float, Meta(ge=0)] = 20.0
    """Fetches a second, at most."""
    bytes: Size = 4 * 1024 * 1024
    """Octets a second of what is fetched, at most."""
    at_once: Count = 8
    """Fetches under way at a time."""
    keep: Duration = 30.0
    """What nobody asked for within this was fetched in vain."""
    gap: Duration = 300.0
    """A visitor that was silent for so long begins anew."""
    model: str = ""
    """A file with a ranker (docs/guides/prefetch.md), whose word then stands in place of the chains'."""


class CachePolicy(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a service or a route is cached (RFC 9111)."""

    enabled: bool = False
    """Whether the cache is used at all."""
    ttl: tuple[TtlOverride, ...] = ()
    """The first override that names the status wins over what the response says. ``no-store`` and ``private`` still hold."""
    ttl_default: Duration = 0.0
    """Freshness of a response that neither states nor implies one (no Last-Modified). 0 leaves it unfresh."""
    negative_ttl: Duration = 0.0
    """Freshness of 404, 405, 410, 414 and 501 that say nothing of their own. 0 leaves it to the heuristic rules."""
    stale_while_revalidate: Duration = 0.0
    """RFC 5861 window where the response states none."""
    stale_if_error: Duration = 0.0
    """RFC 5861 window where the response states none."""
    stale_if_unreachable: Duration = 60.0
    """How long past its freshness a response may be served while no answer at all can be had from the upstream, as RFC 9111
    section 4.2.4 lets a disconnected cache do where the response does not forbid it. An error that the upstream itself sends
    is `stale_if_error`'s."""
    heuristic: bool = True
    """Whether RFC 9111 section 4.2.2 may give freshness to a response that states none (10 % of its age)."""
    set_cookie: Literal["pass", "strip", "refuse"] = "refuse"
    """A response with Set-Cookie: stored whole when explicitly public or fresh (``pass``), stored without it (``strip``),
    or not stored (``refuse``)."""
    key_query: Literal["whole", "sorted", "ignore"] = "whole"
    """How the query is part of the key."""
    key_headers: tuple[str, ...] = ()
    """Request fields that are part of the key in addition to what Vary names."""
    vary_language: Literal["exact", "select"] = "exact"
    """Of responses that vary on Accept-Language: only those to requests that said the same (``exact``), or also one whose
    Content-Language is the language that the request prefers to all others (``select``)."""
    tiers: bool = False
    """Whether a response that is not here is looked for at other agents (`cluster.peers`) and in the tiers (`tiers`) before the upstream is
    asked, and one that came from the upstream is given to them; one request then loads what the whole fleet waits for."""
    tiers_down_max: Positive = 64
    """While those that should be asked first do not answer, so many requests of this agent may be on their way to fill the cache; others
    wait for one of them to end, as long as `wait_timeout` says."""
    prefetch: PrefetchPolicy | None = None
    """Absent: nothing is fetched before it is asked for."""
    waiters_max: Count = 1024
    """Requests that may wait on one fill; one more goes to the upstream on its own."""
    wait_timeout: Duration = 30.0
    """How long a request waits on another's fill before it goes to the upstream on its own."""
    release_max: Count = 0
    """When waiting requests cannot share a fill's response, how many of them go to the upstream at a time. 0 releases all at once."""
    tag_headers: tuple[str, ...] = ("Surrogate-Key", "Cache-Tag")
    """Response fields whose words tag an entry for purging; ``Cache-Tag`` splits at commas, the rest at spaces."""
