"""Lets aiohttp and httpx reach servers with a sidecar over mTLS."""

import socket
import ssl
from typing import Any

import aiohttp
from aiohttp.abc import ResolveResult

from agent.runtime import outbound
from agent.runtime.http_client import system_context


class MeshConnector(aiohttp.TCPConnector):
    """Overrides a private method, because aiohttp does not pass IP addresses to its resolver."""

    def __init__(self, tls: ssl.SSLContext | None = None, limit: int = 100) -> None:
        super().__init__(ssl=tls or system_context(), limit=limit)

    async def _resolve_host(self, host: str, port: int, traces: Any = None) -> list[ResolveResult]:
        local_host, local_port = await outbound.address(host, port)
        if (local_host, local_port) == (host, port):
            return await super()._resolve_host(host, port, traces)
        return [ResolveResult(hostname=host, host=local_host, port=local_port, family=socket.AF_INET, proto=0, flags=0)]


def route_httpx_request(request: Any) -> None:
    """A request hook for a blocking httpx client, outside the event loop's thread. `Host` and the TLS server name stay the server's."""
    url = request.url
    server = url.host, url.port or (443 if url.scheme == "https" else 80)
    if (local := outbound.address_blocking(*server)) != server:
        request.url = url.copy_with(host=local[0], port=local[1])
        request.extensions = {**request.extensions, "sni_hostname": url.host}
