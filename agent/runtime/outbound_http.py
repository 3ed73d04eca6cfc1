"""An aiohttp connector that reaches servers with a sidecar over mTLS."""

import socket
from typing import Any

import aiohttp
from aiohttp.abc import ResolveResult

from agent.runtime import outbound


class MeshConnector(aiohttp.TCPConnector):
    """Overrides a private method, because aiohttp does not pass IP addresses to its resolver."""

    async def _resolve_host(self, host: str, port: int, traces: Any = None) -> list[ResolveResult]:
        local_host, local_port = await outbound.address(host, port)
        if (local_host, local_port) == (host, port):
            return await super()._resolve_host(host, port, traces)
        return [ResolveResult(hostname=host, host=local_host, port=local_port, family=socket.AF_INET, proto=0, flags=0)]
