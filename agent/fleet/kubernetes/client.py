"""A Kubernetes API client that uses the pod's service account."""

import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import aiohttp

from agent.runtime.http_client import client_session
from agent.runtime.tls.cert_reload import ClientFiles

ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount"
"""The directory with the pod's token and the API server's CA certificate."""
MERGE_PATCH: Final = "application/merge-patch+json"


class KubernetesError(Exception):
    """A Kubernetes API request failed. `status` is 0 if there was no response."""

    def __init__(self, message: str, status: int = 0, retry_after_s: float = 0.0) -> None:
        super().__init__(message)
        self.status = status
        self.retry_after_s = min(retry_after_s, 300)


def own_cluster(environ: Mapping[str, str]) -> str:
    """Return the in-cluster API server URL, or an empty string outside a cluster."""
    host = environ.get("KUBERNETES_SERVICE_HOST", "")
    return f"https://{f'[{host}]' if ':' in host else host}:{environ.get('KUBERNETES_SERVICE_PORT', '443')}" if host else ""


class Kubernetes:
    """An API client that connects on first use."""

    def __init__(
        self,
        url: str,
        token_file: str = f"{ACCOUNT}/token",
        authorities: str = f"{ACCOUNT}/ca.crt",
        timeout_s: float = 10.0,
        connections_max: int = 16,
    ) -> None:
        self._url = url.rstrip("/")
        self._token_file = Path(token_file)
        self._authorities = authorities
        self._timeout = aiohttp.ClientTimeout(total=timeout_s)
        self._connections_max = connections_max
        self._session: aiohttp.ClientSession | None = None
        self._tls: ClientFiles | None = None

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def ask(self, method: str, path: str, body: Any = None, kind: str = "application/json") -> Any:
        """The JSON response. Raises KubernetesError."""
        async with self._request(method, path, kind, json=body) as response:
            return await response.json(content_type=None)

    async def stream(self, path: str, query: Mapping[str, str], silence_s: float) -> AsyncGenerator[bytes]:
        """The body of a GET as it arrives, after an empty chunk for the response head. Raises KubernetesError."""
        timeout = aiohttp.ClientTimeout(connect=self._timeout.total, sock_read=silence_s)
        async with self._request("GET", path, "application/json", params=query, timeout=timeout) as response:
            yield b""
            async for chunk in response.content.iter_any():
                yield chunk

    @asynccontextmanager
    async def _request(self, method: str, path: str, kind: str, **options: Any) -> AsyncIterator[aiohttp.ClientResponse]:
        try:
            token = self._token_file.read_text(encoding="utf-8").strip()  # each time: the kubelet renews it
            if self._session is None:
                secured = self._url.startswith("https")
                self._tls = ClientFiles(self._authorities) if secured else None
                self._session = client_session(self._timeout, connector=aiohttp.TCPConnector(limit=self._connections_max))
            options["ssl"] = self._tls.context() if self._tls else True
            headers = {"Authorization": f"Bearer {token}", "Accept": "application/json", "Content-Type": kind}
            async with self._session.request(method, self._url + path, headers=headers, allow_redirects=False, **options) as response:
                if response.status >= 300:
                    message = await response.text(errors="replace")
                    with suppress(ValueError, AttributeError):  # 429 and some 404 responses are plain text
                        message = str(json.loads(message).get("message", ""))
                    delay = response.headers.get("Retry-After", "")
                    text = f"{method} {path}: {response.status} {message[:300]}".rstrip()
                    raise KubernetesError(text, response.status, int(delay) if delay.isdecimal() else 0)
                yield response
        except (OSError, TimeoutError, ValueError, aiohttp.ClientError) as error:
            raise KubernetesError(f"{method} {path}: {type(error).__name__}: {error}".removesuffix(": ")) from error
