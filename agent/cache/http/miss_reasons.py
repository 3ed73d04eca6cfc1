"""Names and explains every reason for which a request is not served from the cache.

A request gets one name. Cache-Status has it as `detail`, and `GET /why` and the agent's console add its meaning. What prevents storing or
reusing the response outranks what the lookup found, because it also explains the next miss.
"""

from typing import Final

NOTHING_STORED: Final = "nothing-stored"
CREDENTIALS_DIFFER: Final = "other-credentials"
TOO_LARGE: Final = "too-large"
NO_ROOM: Final = "no-room"
DISABLED: Final = "disabled"

MEANING: Final[dict[str, str]] = {
    # The request cannot use the cache.
    DISABLED: "the cache is not enabled for this route",
    "method": "the cache serves only GET and HEAD",
    "bypass": "the request has a body, an upgrade or headers that Connection lists",
    "connection-auth": "the connection is authenticated with NTLM or Negotiate",
    "request-no-store": "the request has Cache-Control: no-store",
    "request-no-cache": "the request has Cache-Control: no-cache",
    "request-pragma": "the request has Pragma: no-cache",
    "request-max-age": "the stored response is older than the request's Cache-Control: max-age",
    "request-min-fresh": "the stored response expires within the request's Cache-Control: min-fresh",
    "head": "a response to HEAD is not stored, and no GET has stored one",
    "range": "no stored response covers the range, and only a 206 or a GET without Range stores one",
    # The lookup found nothing usable.
    NOTHING_STORED: "no response was stored yet, or it has been evicted or purged",
    CREDENTIALS_DIFFER: "responses are kept apart by the request's credentials, and none is stored for these",
    "other-variant": "the stored responses are for other values of the headers in Vary or cache.key_headers",
    "expired": "the stored response has expired",
    "must-revalidate": "the stored response has expired, and forbids serving it stale",
    # The response cannot be reused without asking the upstream.
    "response-no-cache": "the response has Cache-Control: no-cache",
    "max-age-zero": "the response has Cache-Control: max-age=0",
    "s-maxage-zero": "the response has Cache-Control: s-maxage=0",
    "cdn-max-age-zero": "the response's CDN-Cache-Control has a lifetime of 0",
    "expires-past": "the response's Expires is in the past, or is no valid date",
    "ttl-zero": "cache.ttl gives this status a lifetime of 0",
    "no-lifetime": "the response has no lifetime: send max-age or Expires, or set cache.ttl_default",
    "stale-on-arrival": "the response was stale on arrival: its Age or Date is older than its lifetime",
    # The response may not be stored.
    "no-store": "the response has Cache-Control: no-store",
    "private": "the response has Cache-Control: private",
    "authorization": "the request has Authorization, and the response is not public",
    "set-cookie": "the response sets a cookie",
    "event-stream": "an event stream is stored only with max-age or Expires",
    "vary-star": "the response has Vary: *",
    "must-understand": "the response has Cache-Control: must-understand, and a status whose caching rules the agent lacks",
    "status-needs-explicit-freshness": "this status is stored only with max-age or Expires",
    "status-not-storable": "the upstream sent no complete response to store, as with a 304 to the client's own validator",
    "not-storable-304": "the upstream's 304 forbids storing, or describes another response than the stored one",
    "plugin": "a plugin has vetoed storing the response",
    # The response may be stored, but was not.
    TOO_LARGE: "the response is larger than cache.object_bytes_max",
    "too-many-chunks": "the response came in too many small chunks",
    NO_ROOM: "the cache had no room for the response: see cache.size",
    "purged": "the URL was purged while the response was in flight",
    "incomplete": "the response was cut short",
    "uncoalesced": "the request bypassed the cache fill, because another response for this URL could not be shared",
}

_OF_ZERO_LIFETIME: Final[dict[str, str]] = {
    "max-age": "max-age-zero",
    "s-maxage": "s-maxage-zero",
    "cdn-cache-control": "cdn-max-age-zero",
    "expires": "expires-past",
    "expires-invalid": "expires-past",
    "ttl-override": "ttl-zero",
}


def of_zero_lifetime(rule: str) -> str:
    """Return the reason for a lifetime of zero, given the `Lifetime.rule` that decided it."""
    return _OF_ZERO_LIFETIME.get(rule, "no-lifetime")
