"""Requests that the cache cannot serve, each with the reason that the agent must give when it is repeated."""

from typing import NamedTuple

from tests.harness.proxy.client import RawClient, Reply
from tests.harness.proxy.upstream import Received, response

OBJECT_BYTES_MAX = 100_000
LARGE = b"x" * (OBJECT_BYTES_MAX + 1)
FRESH = ("Cache-Control", "max-age=300")
ETAG = ("ETag", '"1"')


class Miss(NamedTuple):
    """`words` are part of the reason's meaning. `{}` in `line` stands for the request's number."""

    reason: str
    words: str
    response: bytes
    line: str = "Accept: */*"
    method: str = "GET"
    host: str = "web"


MISSES = {
    "large": Miss("too-large", "cache.object_bytes_max", response(LARGE, headers=[FRESH])),
    "cookie": Miss("other-credentials", "cookie visit", response(), "Cookie: visit={}", host="default"),
    "header": Miss("other-credentials", "x-tenant", response(), "X-Tenant: {}", host="default"),
    "variant": Miss("other-variant", "Vary", response(headers=[FRESH, ("Vary", "Accept")]), "Accept: text/x{}"),
    "reload": Miss("request-no-cache", "request has Cache-Control: no-cache", response(headers=[FRESH]), "Cache-Control: no-cache"),
    "old": Miss("stale-on-arrival", "stale on arrival", response(headers=[FRESH, ("Age", "400")])),
    "etag": Miss("no-lifetime", "has no lifetime", response(headers=[ETAG])),
    "bare": Miss("no-lifetime", "has no lifetime", response()),
    "head": Miss("head", "HEAD", response("", headers=[FRESH]), method="HEAD"),
    "range": Miss("range", "Range", response(headers=[FRESH]), "Range: bytes=0-0"),
    "private-range": Miss(
        "private", "private", response("o", 206, [("Cache-Control", "private"), ("Content-Range", "bytes 0-0/2")]), "Range: bytes=0-0"
    ),
    "zero": Miss("max-age-zero", "max-age=0", response(headers=[("Cache-Control", "max-age=0")]), host="default"),
    "zero-etag": Miss("max-age-zero", "max-age=0", response(headers=[("Cache-Control", "max-age=0"), ETAG])),
    "expires": Miss("expires-past", "Expires", response(headers=[("Expires", "Thu, 01 Jan 1970 00:00:00 GMT")]), host="default"),
    "no-cache": Miss("response-no-cache", "response has Cache-Control: no-cache", response(headers=[("Cache-Control", "no-cache")])),
    "no-store": Miss("no-store", "no-store", response(headers=[("Cache-Control", "no-store")])),
}


def serve(request: Received) -> bytes:
    name = request.target[1:]
    if name == "chunked":
        head = response("", headers=[FRESH, ("Transfer-Encoding", "chunked")], length=False)
        return head + b"%x\r\n%b\r\n0\r\n\r\n" % (len(LARGE), LARGE)
    if request.header("if-none-match"):
        return response("", 304, [ETAG], length=False)
    return MISSES[name].response if name in MISSES else response("no", 500)


def config(upstream: str) -> dict:
    """The host `default` has `ttl_default`."""
    web = {"hosts": ["web"], "endpoints": [upstream], "cache": {"enabled": True}}
    default = {"hosts": ["default"], "endpoints": [upstream], "cache": {"enabled": True, "ttl_default": "5m"}}
    return {"cache": {"object_bytes_max": OBJECT_BYTES_MAX}, "services": {"web": web, "default": default}}


def repeat(client: RawClient, name: str) -> Reply:
    """Send the request three times, and return the last reply."""
    miss = MISSES[name]
    return [client.get(f"/{name}", miss.host, miss.line.format(number), method=miss.method) for number in range(3)][-1]
