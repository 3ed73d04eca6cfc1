"""A client for the JSON gateway that every etcd v3 member serves on its client port."""

import base64
import time
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, StoreUnavailable, TooLarge
from agent.runtime.http_client import client_session
from agent.runtime.outbound_http import MeshConnector
from agent.runtime.tls.cert_reload import ClientFiles

CONNECT_S: Final = 1.0
_NOT_APPLIED: Final = ("no leader", "too many requests", "etcdserver: not capable", "server stopped", "mvcc: database space exceeded")
"""Errors that guarantee nothing was applied (etcd's `rpctypes`). Any other leaves the outcome unknown."""
_TOKEN: Final = ("invalid auth token", "user name is empty", "revision of auth store is old", "revision in header is old")
"""Errors that a new login resolves."""


class _Login(msgspec.Struct):
    token: str


class EtcdClient:
    """Fails over between endpoints. Raises ssl.SSLError or OSError if the TLS files cannot be read."""

    def __init__(self, config: CoordinatorStore) -> None:
        self._config = config
        self._at = 0
        self._token = ""
        self._session: aiohttp.ClientSession | None = None
        self._tls: ClientFiles | None = None
        if config.certificate or config.authorities:
            self._tls = ClientFiles(config.authorities, config.certificate, config.key)

    def _post(self, url: str, **options: Any) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        if self._session is None:
            self._session = client_session(
                aiohttp.ClientTimeout(total=self._config.timeout), connector=MeshConnector(), json_serialize=_text
            )
        if self._session.closed:
            raise StoreUnavailable("the store is closed")
        return self._session.post(url, ssl=self._tls.context() if self._tls else True, **options)

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def call(self, path: str, body: dict[str, Any], *, writes: bool = False, timeout_s: float | None = None) -> dict[str, Any]:
        """Send a request and return the response.

        With `writes`, it is not retried if it may have been applied. Raises StoreUnavailable, OutcomeUnknown or TooLarge.
        """
        last_error = "no endpoint"
        total_s = timeout_s or self._config.timeout
        end = time.monotonic() + total_s
        for _ in range(2 * len(self._config.endpoints)):
            remaining_s = end - time.monotonic()
            if remaining_s <= 0:
                break
            url = self._config.endpoints[self._at]
            # A stalled member must not use up the whole timeout of a read that others could serve.
            attempt_s = remaining_s if writes else min(remaining_s, total_s / len(self._config.endpoints))
            timeout = aiohttp.ClientTimeout(total=attempt_s, sock_connect=CONNECT_S)
            try:
                headers = await self._headers(url, timeout)
            except StoreUnavailable as error:
                last_error = str(error)
                self._next(url)
                continue
            try:
                async with self._post(url + path, json=body, headers=headers, timeout=timeout) as response:
                    raw = await response.read()
                    found = msgspec.json.decode(raw, type=dict[str, Any])
                    if response.status == 200:
                        return found
                last_error = str(found.get("message") or found.get("error"))
            except aiohttp.ClientConnectorError as error:
                last_error = f"{url}: {error}"
                self._next(url)
                continue
            except (aiohttp.ClientError, TimeoutError, msgspec.DecodeError) as error:
                if isinstance(error, msgspec.DecodeError):
                    last_error = f"{url}: HTTP {response.status}: {raw[:200].decode(errors='replace').strip()!r}"
                else:
                    last_error = f"{url}: {type(error).__name__}"
                self._next(url)
                if writes:
                    raise OutcomeUnknown(f"no response from etcd: {last_error}") from None
                continue
            if any(text in last_error for text in _TOKEN) and self._token:
                self._token = ""
            elif "too large" in last_error or "too many operations" in last_error:
                raise TooLarge(last_error)
            elif writes and not any(text in last_error for text in _NOT_APPLIED):
                raise OutcomeUnknown(last_error)
            else:
                self._next(url)
        raise StoreUnavailable(f"etcd is unavailable: {last_error}")

    def _next(self, url: str) -> None:
        """Fail over from `url`, unless a concurrent call already has."""
        if self._config.endpoints[self._at] == url:
            self._at = (self._at + 1) % len(self._config.endpoints)

    async def _headers(self, url: str, client_timeout: aiohttp.ClientTimeout) -> dict[str, str]:
        """Return the authentication headers, logging in if needed. Raises StoreUnavailable."""
        if not self._config.user:
            return {}
        if not self._token:
            body = {"name": self._config.user, "password": self._password()}
            try:
                async with self._post(f"{url}/v3/auth/authenticate", json=body, timeout=client_timeout) as response:
                    text = await response.read()
                self._token = msgspec.json.decode(text, type=_Login).token
            except msgspec.DecodeError:
                raise StoreUnavailable(f"{url} rejected the user {self._config.user}: {text[:200]!r}") from None
            except (aiohttp.ClientError, TimeoutError) as error:
                raise StoreUnavailable(f"{url}: {str(error) or type(error).__name__}") from None
        return {"Authorization": self._token}

    def _password(self) -> str:
        """Read the password file. It is not cached, so it can be rotated."""
        try:
            return Path(self._config.password_file).read_text(encoding="utf-8").strip() if self._config.password_file else ""
        except OSError as error:
            raise StoreUnavailable(f"coordinator.store.password_file cannot be read: {error}") from None


def _text(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def coded(value: str | bytes) -> str:
    """Encode bytes as base64 for the gateway."""
    return base64.b64encode(value.encode() if isinstance(value, str) else value).decode()


def end_of(prefix: str) -> str:
    """Return the `range_end` that covers all keys with this prefix."""
    data = prefix.encode().rstrip(b"\xff")
    return coded(data[:-1] + bytes((data[-1] + 1,)) if data else b"\0")
