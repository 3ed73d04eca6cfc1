"""A Kubernetes API client that uses the pod's service account."""

import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import aiohttp

ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount"
"""Where a pod finds its own token, and whose certificate its API server has."""


class KubernetesError(Exception):
    """The API server did not do what it was asked for; the text says what, and why. status: 0 where it did not answer."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


def own_cluster(environ: Mapping[str, str]) -> str:
    """URL of the API server where this runs; empty outside of a cluster."""
    host = environ.get("KUBERNETES_SERVICE_HOST", "")
    return f"https://{f'[{host}]' if ':' in host else host}:{environ.get('KUBERNETES_SERVICE_PORT', '443')}" if host else ""


class Kubernetes:
    """Connects with the first call."""

    def __init__(
        self, url: str, token_file: str = f"{ACCOUNT}/token", authorities: str = f"{ACCOUNT}/ca.crt", timeout_s: float = 10.0
    ) -> None:
        self._url = url.rstrip("/")
        self._token_file = Path(token_file)
        self._authorities = authorities
        self._timeout = aiohttp.ClientTimeout(total=timeout_s)
        self._session: aiohttp.ClientSession | None = None

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def ask(self, method: str, path: str, body: Any = None, kind: str = "application/json") -> Any:
        """The JSON that answers. Raises KubernetesError."""
        try:
            token = self._token_file.read_text(encoding="utf-8").strip()  # each time: the kubelet renews it
            if self._session is None:
                secured = self._url.startswith("https")
                context = ssl.create_default_context(cafile=self._authorities) if secured else True
                self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context, limit=8), timeout=self._timeout)
            headers = {"Authorization": f"Bearer {token}", "Accept": "application/json", "Content-Type": kind}
            async with self._session.request(method, self._url + path, json=body, headers=headers, allow_redirects=False) as reply:
                answer = await reply.json(content_type=None)
        except (OSError, TimeoutError, ValueError, aiohttp.ClientError) as error:
            raise KubernetesError(f"{method} {path}: {type(error).__name__}: {error}".removesuffix(": ")) from error
        if reply.status >= 300:
            said = answer.get("message", "") if isinstance(answer, dict) else ""
            raise KubernetesError(f"{method} {path}: {reply.status} {str(said)[:300]}".rstrip(), reply.status)
        return answer
