"""Creates every HTTP client session of the agent. An architecture test forbids other constructions."""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import aiohttp


def client_session(
    timeout: aiohttp.ClientTimeout,
    *,
    connector: aiohttp.BaseConnector | None = None,
    headers: Mapping[str, str] | None = None,
    auto_decompress: bool = True,
    skip_auto_headers: Iterable[str] = (),
    json_serialize: Callable[[Any], str] = json.dumps,
) -> aiohttp.ClientSession:
    """A session that stores no cookies, and ignores `HTTP_PROXY` and `.netrc`, which belong to the application.

    Pass a `MeshConnector` for a server that may have a sidecar. aiohttp decides on redirects per request: pass `allow_redirects=False`.
    """
    return aiohttp.ClientSession(
        timeout=timeout,
        connector=connector,
        headers=headers,
        auto_decompress=auto_decompress,
        skip_auto_headers=skip_auto_headers,
        json_serialize=json_serialize,
        cookie_jar=aiohttp.DummyCookieJar(),
        trust_env=False,
    )


class ProxiedServer(NamedTuple):
    """The way to a server through this agent's own egress listener. Each request must send `host` as its Host header."""

    session: aiohttp.ClientSession
    url: str
    host: str


def through_own_proxy(egress_address: str, upstream: str, path: str, timeout: aiohttp.ClientTimeout) -> ProxiedServer:
    """`upstream` is a base URL as an application would request it, and `path` follows it."""
    connector: aiohttp.BaseConnector
    if egress_address.startswith("unix:"):
        connector = aiohttp.UnixConnector(egress_address.removeprefix("unix:"), limit=0)
        egress_address = "localhost"
    else:
        connector = aiohttp.TCPConnector(limit=0)
    base = urlsplit(upstream)
    url = base._replace(netloc=egress_address, path=f"{base.path.rstrip('/')}/{path}")
    return ProxiedServer(client_session(timeout, connector=connector), url.geturl(), base.netloc)
