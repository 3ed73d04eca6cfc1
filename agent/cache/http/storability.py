"""Decides whether a response is cacheable and builds its entry (RFC 9111 section 3)."""

import re
from typing import Final

from agent.cache.eviction.miss_cost import weighted_cost
from agent.cache.http import miss_reasons
from agent.cache.http.config import CachePolicy
from agent.cache.http.credentials import CREDENTIALS
from agent.cache.http.directives import Directives, parse_cache_control, parse_targeted
from agent.cache.http.entry import Entry
from agent.cache.http.freshness import HEURISTIC_STATUSES, Lifetime, initial_age, lifetime_of, stated_lifetime, window
from agent.cache.http.rules import is_public_key
from agent.cache.http.vary import variant_of, vary_names
from agent.core.http import fields as f
from agent.core.http.dates import format_http_date, parse_http_date
from agent.core.http.fields import Field
from agent.core.http.head import RequestHead, ResponseHead

UNDERSTOOD: Final = frozenset({200, 203, 204, 300, 301, 302, 303, 307, 308, 404, 405, 410, 414, 451, 500, 501, 502, 503, 504})
"""Status codes whose caching rules are implemented (must-understand, RFC 9111 section 5.2.2.3)."""
_NEVER: Final = frozenset({206, 304})
"""A 206 is evaluated as its equivalent 200 (`agent.cache.http.partial_content`)."""


_DROPPED: Final = f.CONNECTION | f.HOP | f.TRANSFER_ENCODING | f.CONTENT_LENGTH | f.AGE | f.VIA | f.CACHE_STATUS | f.TRAILER
_WORDS = re.compile(rb"[^\s]+")


def tags_of(name: str, value: bytes) -> list[bytes]:
    """Parse the purge tags that an origin has put in one field: ``Cache-Tag`` splits at commas, any other at white space."""
    if name.lower() == "cache-tag":
        words = [word.strip() for word in value.split(b",")]
    else:
        words = _WORDS.findall(value)
    return [word for word in words if word]


class Storage:
    """The verdict on a response, with the rule that decided."""

    __slots__ = ("directives", "kept_apart_by", "lifetime", "rule", "section", "store", "targeted", "vary")

    def __init__(self, store: bool, rule: str, section: str) -> None:
        self.store = store
        self.rule = rule
        self.section = section
        self.lifetime: Lifetime | None = None
        self.directives: Directives | None = None
        self.targeted: Directives | None = None
        self.vary: tuple[bytes, ...] = ()
        self.kept_apart_by: list[str] | None = None
        """The names of the request's credentials, if they keep the response from other callers."""


def directives_of(head: ResponseHead) -> Directives:
    """Parse a response's Cache-Control. Pragma has no meaning in a response (RFC 9111 section 5.4)."""
    return parse_cache_control(head.get(b"cache-control") or b"" if head.flags & f.CACHE_CONTROL else b"")


def _targeted_of(head: ResponseHead) -> Directives | None:
    value = head.get(b"cdn-cache-control")
    return parse_targeted(value) if value is not None else None


def decide_storage(request: RequestHead, response: ResponseHead, policy: CachePolicy, now: float) -> Storage:
    """Whether a shared cache stores this response to a GET."""
    directives = directives_of(response)
    targeted = _targeted_of(response)
    rules = targeted if targeted is not None else directives
    refusal = _refusal(request, response, rules, policy)
    if refusal is not None:
        return refusal
    vary = vary_names(response, policy)
    if vary is None:
        return Storage(store=False, rule="vary-star", section="RFC 9111 4.1")
    date = _date_of(response, now)
    lifetime = lifetime_of(response, directives, targeted, policy, date)
    validator = bool(response.flags & f.VALIDATOR)
    known = response.status in HEURISTIC_STATUSES or rules.public
    if not lifetime.explicit and not known:
        return Storage(store=False, rule="status-needs-explicit-freshness", section="RFC 9111 3")
    windowed = rules.stale_if_error > 0 or rules.stale_while_revalidate > 0
    if lifetime.seconds <= 0.0 and not validator and not windowed:
        rule = "response-no-cache" if rules.no_cache else miss_reasons.of_zero_lifetime(lifetime.rule)
        return Storage(store=False, rule=rule, section="RFC 9111 3")
    stated = stated_lifetime(response, directives, targeted, date)
    if _is_live_event_stream(response, rules, stated):
        return Storage(store=False, rule="event-stream", section="RFC 9111 3")
    if not policy.public and not _is_public(rules, stated):
        vary = tuple(sorted({*vary, CREDENTIALS}))
    verdict = Storage(store=True, rule=lifetime.rule, section=lifetime.section)
    verdict.lifetime = lifetime
    verdict.directives = directives
    verdict.targeted = targeted
    verdict.vary = vary
    return verdict


def _date_of(response: ResponseHead, received_at: float) -> float:
    date = parse_http_date(response.get(b"date") or b"")
    return float(date) if date is not None else received_at


def _is_offered_for_reuse(rules: Directives, stated: Lifetime | None) -> bool:
    return stated is not None and stated.seconds > 0.0 and not rules.no_cache


def _is_live_event_stream(response: ResponseHead, rules: Directives, stated: Lifetime | None) -> bool:
    """Return whether these are one connection's events. A replay would repeat old ones, and ignore `Last-Event-ID`."""
    return not _is_offered_for_reuse(rules, stated) and (response.get(b"content-type") or b"").lower().startswith(b"text/event-stream")


def _is_public(rules: Directives, stated: Lifetime | None) -> bool:
    """Return whether the origin offers a response to every caller. `public` is not enough: Express sends it with every download."""
    return (rules.public or rules.s_maxage >= 0) and _is_offered_for_reuse(rules, stated)


def obeys_sharing_rule(entry: Entry) -> bool:
    """Return whether another agent's entry reaches only the callers that may have it. Release 0.9 shares more than that."""
    if CREDENTIALS in entry.vary or is_public_key(entry.key):
        return True
    rules, stated = _stated_in(entry)
    return _is_public(rules, stated)


def _stated_in(entry: Entry) -> tuple[Directives, Lifetime | None]:
    response = ResponseHead(1, entry.fields, f.CACHE_CONTROL, entry.status, entry.reason)
    directives = directives_of(response)
    targeted = _targeted_of(response)
    return targeted or directives, stated_lifetime(response, directives, targeted, _date_of(response, entry.stored_at))


def why_never_fresh(entry: Entry) -> str:
    """Return the miss reason of an entry that needs validation from its first moment, or an empty string."""
    if entry.no_cache:
        return "response-no-cache"
    if entry.fresh_until > entry.stored_at:
        return ""
    stated = _stated_in(entry)[1]
    if stated is not None and stated.seconds <= 0.0:
        return miss_reasons.of_zero_lifetime(stated.rule)
    return "no-lifetime" if entry.fresh_until <= entry.age_base or entry.fresh_until == entry.stored_at else "stale-on-arrival"


def _refusal(request: RequestHead, response: ResponseHead, rules: Directives, policy: CachePolicy) -> Storage | None:
    status = response.status
    if not 200 <= status < 600 or status in _NEVER:
        section = "RFC 9111 3.3" if status == 206 else "RFC 9111 3"
        return Storage(store=False, rule="status-not-storable", section=section)
    if rules.must_understand:
        if status not in UNDERSTOOD:
            return Storage(store=False, rule="must-understand", section="RFC 9111 5.2.2.3")
    elif rules.no_store:
        return Storage(store=False, rule="no-store", section="RFC 9111 5.2.2.5")
    if request.flags & f.CACHE_CONTROL and parse_cache_control(request.get(b"cache-control") or b"").no_store:
        return Storage(store=False, rule="request-no-store", section="RFC 9111 5.2.1.5")
    if rules.private:
        return Storage(store=False, rule="private", section="RFC 9111 5.2.2.7")
    if request.flags & f.AUTHORIZATION and not (policy.public or rules.public or rules.must_revalidate or rules.s_maxage >= 0):
        return Storage(store=False, rule="authorization", section="RFC 9111 3.5")
    if response.flags & f.SET_COOKIE and policy.set_cookie == "refuse":
        return Storage(store=False, rule="set-cookie", section="configuration cache.set_cookie")
    return None


def make_entry(
    key: bytes,
    service: str,
    request: RequestHead,
    response: ResponseHead,
    policy: CachePolicy,
    requested_at: float,
    received_at: float,
    storage: Storage,
) -> Entry:
    """Build the entry, still without a body, for a response that `decide_storage` accepted. Times are wall-clock seconds."""
    entry = Entry(key, service, request.authority, request.target, response.status, response.reason)
    rules = storage.targeted or storage.directives
    lifetime = storage.lifetime
    assert rules is not None and lifetime is not None
    entry.fields = stored_fields(response, rules, policy)
    if not response.flags & f.DATE:
        # A recipient adds the time of receipt to a response without Date (RFC 9110 section 6.6.1).
        entry.fields.append(f.make_field(b"Date", format_http_date(int(received_at))))
    entry.vary = storage.vary
    entry.variant = variant_of(storage.vary, request, policy) if storage.vary else b""
    _set_times(entry, response, policy, requested_at, received_at, rules, lifetime)
    entry.etag = response.get(b"etag") or b""
    entry.last_modified = response.get(b"last-modified") or b""
    tags: list[bytes] = []
    for name in policy.tag_headers:
        for value in response.all(name.lower().encode("latin-1")):
            tags.extend(tags_of(name, value))
    entry.tags = tuple(sorted(set(tags)))
    entry.cost = weighted_cost(received_at - requested_at)
    return entry


def _set_times(
    entry: Entry,
    response: ResponseHead,
    policy: CachePolicy,
    requested_at: float,
    received_at: float,
    rules: Directives,
    lifetime: Lifetime,
) -> None:
    entry.stored_at = received_at
    entry.age_base = received_at - initial_age(response, requested_at, received_at)
    fresh_until = entry.age_base + lifetime.seconds
    if lifetime.rule in ("ttl-override", "ttl-default", "negative-ttl"):
        fresh_until = received_at + lifetime.seconds  # a configured TTL counts from the time of receipt
    entry.fresh_until = fresh_until
    entry.no_cache = rules.no_cache
    # s-maxage means proxy-revalidate to a shared cache (RFC 9111 section 5.2.2.10).
    entry.must_revalidate = rules.must_revalidate or rules.proxy_revalidate or rules.s_maxage >= 0 or rules.no_cache
    if rules.must_revalidate or rules.proxy_revalidate or rules.no_cache:
        entry.stale_while_revalidate_until = 0.0
        entry.stale_if_error_until = 0.0
        entry.stale_if_unreachable_until = 0.0
        return
    # s-maxage overrides configured stale windows, but not those in the response itself: origins commonly send "s-maxage=10,
    # stale-while-revalidate=60".
    shared = rules.s_maxage >= 0
    entry.stale_while_revalidate_until = fresh_until + window(
        rules.stale_while_revalidate, 0.0 if shared else policy.stale_while_revalidate
    )
    entry.stale_if_error_until = fresh_until + window(rules.stale_if_error, 0.0 if shared else policy.stale_if_error)
    entry.stale_if_unreachable_until = 0.0 if shared else fresh_until + policy.stale_if_unreachable


def stored_fields(response: ResponseHead, rules: Directives, policy: CachePolicy) -> list[Field]:
    """The fields that are kept: end-to-end ones, without those that no-cache="..." or private="..." name (RFC 9111 sections
    3.1, 5.2.2.4 and 5.2.2.7)."""
    named = response.connection_options() if response.flags & f.CONNECTION else frozenset()
    excluded = frozenset(rules.private_fields + rules.no_cache_fields)
    fields = []
    for field in response.fields:
        if field.flags & _DROPPED or field.name in named or field.name in excluded:
            continue
        if field.flags & f.SET_COOKIE and policy.set_cookie == "strip":
            continue
        fields.append(field)
    return fields


def unshared_fields(response: ResponseHead, storage: Storage, policy: CachePolicy) -> list[Field]:
    """Return the fields that `stored_fields` omits but that the client who triggered the fetch must still receive."""
    rules = storage.targeted or storage.directives
    assert rules is not None
    excluded = rules.private_fields + rules.no_cache_fields
    strip = policy.set_cookie == "strip" and bool(response.flags & f.SET_COOKIE)
    if not excluded and not strip:
        return []
    fields = []
    for field in response.fields:
        if not field.flags & _DROPPED and (field.name in excluded or (strip and field.flags & f.SET_COOKIE)):
            fields.append(field)
    return fields
