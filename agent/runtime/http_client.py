"""Creates every HTTP client session of the agent. An architecture test forbids other constructions."""

import json
import ssl
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Any

import aiohttp

from agent.runtime.deferred_roots import deferred_roots
from agent.runtime.trust import client_context


@cache
def system_context() -> ssl.SSLContext:
    """Trusts the system's CAs. aiohttp's own context would refuse a CA without optional extensions."""
    with deferred_roots():
        return client_context(None)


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
        connector=connector or aiohttp.TCPConnector(ssl=system_context()),
        headers=headers,
        auto_decompress=auto_decompress,
        skip_auto_headers=skip_auto_headers,
        json_serialize=json_serialize,
        cookie_jar=aiohttp.DummyCookieJar(),
        trust_env=False,
    )
