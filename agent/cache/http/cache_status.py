"""Values of Cache-Status (RFC 9211)."""

from typing import Final

from agent.cache.http.entry import Entry
from agent.cache.http.freshness import fresh_for_s
from agent.cache.http.miss_reasons import NOTHING_STORED

NAME = b"pilotfish"


def hit(entry: Entry, now: float) -> bytes:
    """A cache hit. A negative ttl gives the staleness."""
    return b"%b; hit; ttl=%d" % (NAME, int(fresh_for_s(entry, now)))


def stale(entry: Entry, now: float, status: int) -> bytes:
    """A stale response served because the upstream failed."""
    return b"%b; hit; ttl=%d; fwd=stale; fwd-status=%d" % (NAME, int(fresh_for_s(entry, now)), status)


def forwarded(reason: bytes, status: int, stored: bool, joined: bool, miss_reason: str) -> bytes:
    """A forwarded request. `status` is the upstream's status, or 0 if not yet known. `miss_reason` is a name from `miss_reasons`."""
    key = status << 2 | stored << 1 | joined
    values = _forwarded.setdefault(reason, {}).setdefault(miss_reason, {})
    value = values.get(key)
    if value is None:
        value = _make_forwarded(reason, status, stored, joined, miss_reason)
        if len(values) < VALUES_MAX:
            values[key] = value
    return value


VALUES_MAX: Final = 64
_forwarded: Final[dict[bytes, dict[str, dict[int, bytes]]]] = {}
"""Memoized values by the two reasons, then by the packed remaining arguments."""


def _make_forwarded(reason: bytes, status: int, stored: bool, joined: bool, miss_reason: str) -> bytes:
    value = NAME + b"; fwd=" + reason
    if status:
        value += b"; fwd-status=%d" % status
    if stored:
        value += b"; stored"
    if joined:
        value += b"; collapsed"
    if miss_reason != NOTHING_STORED and miss_reason.encode() != reason:  # otherwise `fwd` says as much
        value += b"; detail=" + miss_reason.encode()
    return value


def shared(entry: Entry, now: float, where: bytes, why: bytes, stored: bool) -> bytes:
    """A hit in a remote cache, which is listed first because it is closer to the origin (RFC 9211 section 2)."""
    value = b"%b-%b; hit; ttl=%d, %b; fwd=%b" % (NAME, where, int(fresh_for_s(entry, now)), NAME, why)
    return value + b"; stored" if stored else value


def collapsed(value: bytes) -> bytes:
    """Mark a value as belonging to a request that joined another's fill."""
    return value + b"; collapsed"


def not_forwarded(detail: bytes) -> bytes:
    """A request that was neither served from the cache nor forwarded."""
    return NAME + b"; detail=" + detail
