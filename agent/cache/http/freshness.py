"""How long a response is fresh and how old it is (RFC 9111 section 4.2)."""

from typing import Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.directives import ABSENT, DELTA_MAX, INVALID, Directives
from agent.cache.http.entry import Entry
from agent.core.http.dates import parse_http_date
from agent.core.http.head import ResponseHead

HEURISTIC_SHARE: Final = 0.1
HEURISTIC_MAX_S: Final = 86_400.0
"""RFC 9111 section 4.2.2 suggests a tenth of the time since Last-Modified; a day at most."""

HEURISTIC_STATUSES: Final = frozenset({200, 203, 204, 206, 300, 301, 308, 404, 405, 410, 414, 501})
"""RFC 9110 section 15.1."""
NEGATIVE_STATUSES: Final = frozenset({404, 405, 410, 414, 501})


class Lifetime:
    """A freshness lifetime and the rule that set it. `explicit` means that the response or the configuration specified it."""

    __slots__ = ("explicit", "rule", "seconds", "section")

    def __init__(self, seconds: float, explicit: bool, rule: str, section: str) -> None:
        self.seconds = seconds
        self.explicit = explicit
        self.rule = rule
        self.section = section


def lifetime_of(head: ResponseHead, directives: Directives, targeted: Directives | None, policy: CachePolicy, date: float) -> Lifetime:
    """Return a response's freshness lifetime in a shared cache. `date` is the origin's Date, or else the time of receipt."""
    for override in policy.ttl:
        if head.status in override.status or (not override.status and head.status in HEURISTIC_STATUSES):
            return Lifetime(override.ttl, explicit=True, rule="ttl-override", section="configuration cache.ttl")
    return stated_lifetime(head, directives, targeted, date) or _implied(head, directives, policy, date)


def stated_lifetime(head: ResponseHead, directives: Directives, targeted: Directives | None, date: float) -> Lifetime | None:
    """Return the lifetime that the response itself states, if any."""
    if targeted is not None:
        seconds = targeted.s_maxage if targeted.s_maxage != ABSENT else targeted.max_age
        if seconds != ABSENT:
            return Lifetime(float(max(seconds, 0)), explicit=True, rule="cdn-cache-control", section="RFC 9213 2.2")
    else:
        if directives.s_maxage != ABSENT:
            return Lifetime(float(max(directives.s_maxage, 0)), explicit=True, rule="s-maxage", section="RFC 9111 5.2.2.10")
        if directives.max_age != ABSENT:
            return Lifetime(float(max(directives.max_age, 0)), explicit=True, rule="max-age", section="RFC 9111 5.2.2.1")
        expires = head.all(b"expires")
        if expires:
            when = parse_http_date(expires[0]) if len(expires) == 1 else None
            if when is None:
                return Lifetime(0.0, explicit=True, rule="expires-invalid", section="RFC 9111 5.3")
            return Lifetime(min(max(when - date, 0.0), float(DELTA_MAX)), explicit=True, rule="expires", section="RFC 9111 5.3")
    return None


def _implied(head: ResponseHead, directives: Directives, policy: CachePolicy, date: float) -> Lifetime:
    if policy.negative_ttl > 0.0 and head.status in NEGATIVE_STATUSES:
        return Lifetime(policy.negative_ttl, explicit=True, rule="negative-ttl", section="configuration cache.negative_ttl")
    cacheable = head.status in HEURISTIC_STATUSES
    modified = parse_http_date(head.get(b"last-modified") or b"") if policy.heuristic and (cacheable or directives.public) else None
    if policy.ttl_default > 0.0 and (cacheable or modified is not None):
        return Lifetime(policy.ttl_default, explicit=True, rule="ttl-default", section="configuration cache.ttl_default")
    if modified is not None and modified <= date:
        return Lifetime(
            min((date - modified) * HEURISTIC_SHARE, HEURISTIC_MAX_S), explicit=False, rule="heuristic", section="RFC 9111 4.2.2"
        )
    return Lifetime(0.0, explicit=False, rule="none", section="RFC 9111 4.2.1")


def initial_age(head: ResponseHead, requested_at: float, received_at: float) -> float:
    """Return the corrected initial age in seconds (RFC 9111 section 4.2.3).

    Only the first member of an Age list is used, and an invalid one counts as 0 (section 5.1).
    """
    date = parse_http_date(head.get(b"date") or b"")
    apparent = max(0.0, received_at - date) if date is not None else 0.0
    age_value = 0.0
    value = head.get(b"age")
    if value is not None:
        first = value.partition(b",")[0].strip()
        if first.isdigit():
            age_value = float(min(int(first[:12]), DELTA_MAX))
    return max(apparent, age_value + max(received_at - requested_at, 0.0))


def age_seconds(entry: Entry, now: float) -> int:
    """The value of Age at `now` (RFC 9111 section 5.1)."""
    age = int(now - entry.age_base)
    return age if age > 0 else 0


def fresh_for_s(entry: Entry, now: float) -> float:
    """Return the remaining freshness, which is negative once stale. A soft purge erases the expiry time, which gives 0."""
    return entry.fresh_until - now if entry.fresh_until > 0.0 else 0.0


def window(stated: int, configured: float) -> float:
    """Return a stale window in seconds: the response's value, or else the configured one."""
    if stated == INVALID:
        return 0.0
    return float(stated) if stated != ABSENT else configured
