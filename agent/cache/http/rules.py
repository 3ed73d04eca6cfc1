"""Decides whether a stored response can satisfy a request (RFC 9111 section 4), citing the rule and section."""

import re
from typing import Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.directives import ABSENT, INVALID, Directives, parse_cache_control
from agent.cache.http.entry import Entry
from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.core.http.parse_cache import digest_if_long

HIT: Final = 0
HIT_STALE: Final = 1
"""Serve now and revalidate in the background (RFC 5861 section 3)."""
REVALIDATE: Final = 2


class Verdict:
    """A lookup decision with its rule and RFC section."""

    __slots__ = ("kind", "rule", "section")

    def __init__(self, kind: int, rule: str, section: str) -> None:
        self.kind = kind
        self.rule = rule
        self.section = section


FRESH: Final = Verdict(HIT, "fresh", "RFC 9111 4.2")
MAX_STALE: Final = Verdict(HIT, "request-max-stale", "RFC 9111 5.2.1.2")
STALE_WHILE_REVALIDATE: Final = Verdict(HIT_STALE, "stale-while-revalidate", "RFC 5861 3")
EXPIRED: Final = Verdict(REVALIDATE, "expired", "RFC 9111 4.2")
NO_CACHE: Final = Verdict(REVALIDATE, "response-no-cache", "RFC 9111 5.2.2.4")
REQUEST_NO_CACHE: Final = Verdict(REVALIDATE, "request-no-cache", "RFC 9111 5.2.1.4")
REQUEST_MAX_AGE: Final = Verdict(REVALIDATE, "request-max-age", "RFC 9111 5.2.1.1")
REQUEST_MIN_FRESH: Final = Verdict(REVALIDATE, "request-min-fresh", "RFC 9111 5.2.1.3")
PRAGMA: Final = Verdict(REVALIDATE, "request-pragma", "RFC 9111 5.4")
MUST_REVALIDATE: Final = Verdict(REVALIDATE, "must-revalidate", "RFC 9111 5.2.2.2")

_SITE: Final = re.compile(rb'(?:host|proto)=(?:"[^"]*"|[^;, \t]*)')
"""The Forwarded parameters (RFC 7239) that describe the site, not the client."""


def primary_key(service: str, head: RequestHead, policy: CachePolicy) -> bytes:
    """Return the key of service, authority, normalized target and forwarded site. GET and HEAD share it (RFC 9111 section 2)."""
    key = key_of(service, head.authority, head.target, policy)
    return key + site_key_suffix(head) if head.flags & f.SITE else key


def site_key_suffix(head: RequestHead) -> bytes:
    """Encode `site_fields` as a cache key suffix."""
    suffix = b""
    for name, value in site_fields(head):
        suffix += b"\x00" + name + b"=" + value
    return b"\x00" + digest_if_long(suffix[1:]) if suffix else suffix


def site_fields(head: RequestHead) -> list[tuple[bytes, bytes]]:
    """Return the forwarding fields that name a different site than the request itself.

    Upstreams build links and redirects from them without Vary, so leaving them out of the key would allow cache poisoning.
    """
    found: list[tuple[bytes, bytes]] = []
    for field in head.fields:
        if not field.flags & f.SITE or field.name == b"x-forwarded-for":
            continue
        value = field.value.lower()
        if field.name == b"forwarded":
            value = b",".join(
                [pair for pair in _SITE.findall(value) if pair.partition(b"=")[2].strip(b'"') not in (b"http", head.authority)]
            )
        if value and value != (b"http" if field.name == b"x-forwarded-proto" else head.authority):
            found.append((field.name, value))
    return found


def key_of(service: str, authority: bytes, target: bytes, policy: CachePolicy) -> bytes:
    """The primary key of a URL."""
    if policy.key_query != "whole":
        path, _, query = target.partition(b"?")
        if policy.key_query == "ignore" or not query:
            target = path
        else:
            target = path + b"?" + b"&".join(sorted(query.split(b"&")))
    # What was stored as public must not outlast that setting, or reach an agent without it.
    separator = b" public " if policy.public else b" "
    return service.encode("utf-8") + separator + authority + target


def is_public_key(key: bytes) -> bool:
    """Return whether `key_of` made the key for a route that is declared public."""
    return key.partition(b"\x00")[0].rpartition(b" ")[0].endswith(b" public")


def may_lookup(head: RequestHead) -> bool:
    """Return whether the request may use the cache: a GET or HEAD without a body, an upgrade or fields listed in Connection.

    Such fields are not forwarded, so the response would otherwise be stored as the variant for a field that the upstream never saw.
    """
    return (head.method == b"GET" or head.method == b"HEAD") and not head.has_body and not head.upgrade and not head.named_by_connection()


def evaluate(entry: Entry, head: RequestHead, now: float) -> Verdict:
    """Decide whether the entry can satisfy the request at wall time `now`."""
    if head.flags & f.CACHE_CONTROL:
        return _by_request(entry, parse_cache_control(head.get(b"cache-control") or b""), now)
    if head.flags & f.PRAGMA and b"no-cache" in (head.get(b"pragma") or b"").lower():
        return PRAGMA
    if entry.no_cache:
        return NO_CACHE
    if now < entry.fresh_until:
        return FRESH
    return _stale(entry, now)


def _stale(entry: Entry, now: float) -> Verdict:
    if now < entry.stale_while_revalidate_until:
        return STALE_WHILE_REVALIDATE
    return MUST_REVALIDATE if entry.must_revalidate else EXPIRED


def _by_request(entry: Entry, directives: Directives, now: float) -> Verdict:
    if directives.no_cache:
        return REQUEST_NO_CACHE
    if entry.no_cache:
        return NO_CACHE
    if directives.max_age != ABSENT and now - entry.age_base >= max(directives.max_age, 0):
        staleness = now - entry.fresh_until
        if not (directives.max_stale > 0 and staleness <= directives.max_stale and not entry.must_revalidate and directives.max_age > 0):
            return REQUEST_MAX_AGE
    if directives.min_fresh != ABSENT and (directives.min_fresh == INVALID or entry.fresh_until - now < directives.min_fresh):
        return REQUEST_MIN_FRESH
    if now < entry.fresh_until:
        return FRESH
    if directives.max_stale != ABSENT and not entry.must_revalidate and now - entry.fresh_until <= directives.max_stale:
        return MAX_STALE
    return _stale(entry, now)


def only_if_cached(head: RequestHead) -> bool:
    """Return whether the request has only-if-cached (RFC 9111 section 5.2.1.7)."""
    return parse_cache_control(head.get(b"cache-control") or b"").only_if_cached


def no_store(head: RequestHead) -> bool:
    """Return whether the request has no-store (RFC 9111 section 5.2.1.5), which also prevents coalescing."""
    return parse_cache_control(head.get(b"cache-control") or b"").no_store


def may_serve_stale_on_error(entry: Entry, head: RequestHead, now: float, answered: bool) -> bool:
    """Return whether a stale entry may replace an upstream failure (RFC 5861 section 4, RFC 9111 section 4.2.4).

    `answered` is true for an error response, and false if there was no response.
    """
    if head.flags & f.CACHE_CONTROL:
        directives = parse_cache_control(head.get(b"cache-control") or b"")
        if directives.no_cache:
            return False
        if directives.stale_if_error > 0 and not entry.must_revalidate and now < entry.fresh_until + directives.stale_if_error:
            return True
    return now < entry.stale_if_error_until or (not answered and now < entry.stale_if_unreachable_until)
