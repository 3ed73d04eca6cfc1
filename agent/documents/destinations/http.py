"""The HTTP client of the webhook and Elasticsearch sinks."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

import aiohttp

from agent.documents.destinations.interfaces import NOT_SENT, Attempt
from agent.runtime.http_client import client_session
from agent.runtime.outbound_http import MeshConnector
from agent.runtime.tls.cert_reload import ClientFiles

HTTP_ERRORS: Final = (OSError, ValueError, aiohttp.ClientError)


def failed_attempt(error: Exception) -> Attempt:
    return Attempt(NOT_SENT, type(error).__name__)  # the text may quote a URL with credentials


class HttpClient:
    """It has no timeout of its own, and follows no redirect."""

    def __init__(self, ca_file: str) -> None:
        self._ca_file = ca_file
        self._tls: ClientFiles | None = None
        self._session = client_session(aiohttp.ClientTimeout(), connector=MeshConnector())

    @asynccontextmanager
    async def request(self, method: str, url: str, body: bytes, headers: Mapping[str, str]) -> AsyncIterator[aiohttp.ClientResponse]:
        """Raises HTTP_ERRORS."""
        if self._ca_file and self._tls is None:
            self._tls = await asyncio.to_thread(ClientFiles, self._ca_file)
        context = self._tls.context() if self._tls else True
        try:
            async with self._session.request(method, url, data=body, headers=headers, allow_redirects=False, ssl=context) as response:
                yield response
        except RuntimeError as error:  # what aiohttp raises if `close` overtakes a request
            if not self._session.closed:
                raise
            raise aiohttp.ClientConnectionError("the client was closed") from error

    async def close(self) -> None:
        await self._session.close()
