"""Storage backend for an existing etcd cluster (3.4 or later)."""

import asyncio
import base64
import time
from collections.abc import Collection, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import aiohttp
import msgspec

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.interfaces import TERM_TTL_S, Entry, OutcomeUnknown, StoreError, StoreUnavailable, Term, TooLarge
from agent.fleet.coordinator.store.remote import RemoteStore
from agent.runtime.http_client import client_session
from agent.runtime.outbound_http import MeshConnector
from agent.runtime.tls.cert_reload import ClientFiles

PAGE: Final = 1000
KEEPS: Final = 4
"""Lease renewals per TTL."""
CONNECT_S: Final = 1.0
_NOT_APPLIED: Final = ("no leader", "too many requests", "etcdserver: not capable", "server stopped", "mvcc: database space exceeded")
"""Errors that guarantee nothing was applied (etcd's `rpctypes`). Any other leaves the outcome unknown."""
_TOKEN: Final = ("invalid auth token", "user name is empty", "revision of auth store is old", "revision in header is old")
"""Errors that a new login resolves."""


class _Login(msgspec.Struct):
    token: str


class EtcdClient:
    """A client for the JSON gateway that every etcd v3 member serves on its client port.

    Fails over between endpoints. Raises ssl.SSLError or OSError if the TLS files cannot be read.
    """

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


class GrantedLease(NamedTuple):
    """An etcd lease. `began` is the monotonic time just before it was requested."""

    id: str
    began: float


class EtcdTerm(Term):
    """A term that renews its lease in the background until the lease is lost."""

    def __init__(self, name: str, candidate: str, number: int, gateway: EtcdClient, lease: GrantedLease) -> None:
        super().__init__(name, candidate, number)
        self._gateway = gateway
        self._lease = lease.id
        self._until = lease.began + TERM_TTL_S
        self._keepalive_task = asyncio.create_task(self._keep())

    def is_valid(self) -> bool:
        return super().is_valid() and time.monotonic() < self._until

    async def _keep(self) -> None:
        try:
            while self.is_valid():
                await asyncio.sleep(min(TERM_TTL_S / KEEPS, max(self._until - time.monotonic(), 0)))
                sent_at = time.monotonic()
                timeout_s = min(self._until - sent_at, TERM_TTL_S / KEEPS)
                with suppress(StoreError, TimeoutError):
                    async with asyncio.timeout(timeout_s):  # also bounds login and retries
                        response = await self._gateway.call("/v3/lease/keepalive", {"ID": self._lease}, timeout_s=timeout_s)
                    if int(response.get("result", {}).get("TTL", 0)) <= 0:
                        return
                    self._until = sent_at + TERM_TTL_S
        finally:
            self.lost.set()

    async def resign(self) -> None:
        self.lost.set()
        self._keepalive_task.cancel()
        try:
            await self._gateway.call("/v3/lease/revoke", {"ID": self._lease}, timeout_s=TERM_TTL_S / 2)
        except StoreError:
            return


class EtcdStore(RemoteStore[GrantedLease]):
    """Raises ssl.SSLError or OSError if the configured files cannot be read."""

    def __init__(self, config: CoordinatorStore) -> None:
        super().__init__(config.prefix)
        self._gateway = EtcdClient(config)

    async def _read(self, key: str) -> Entry | None:
        response = await self._gateway.call("/v3/kv/range", {"key": coded(key)})
        return self._entry(response["kvs"][0]) if response.get("kvs") else None

    async def revision(self) -> int:
        return int((await self._gateway.call("/v3/kv/range", {"key": coded(self._data)}))["header"]["revision"])

    async def is_compacted(self, revision: int) -> bool:
        try:
            await self._gateway.call("/v3/kv/range", {"key": coded(self._data), "revision": str(revision)})
        except StoreError as error:
            if "has been compacted" in str(error):
                return True
            raise
        return False

    def _entry(self, item: dict[str, Any]) -> Entry:
        return Entry(self._name(item), base64.b64decode(item.get("value", "")), int(item["mod_revision"]))

    def _name(self, item: dict[str, Any]) -> str:
        return base64.b64decode(item["key"]).decode().removeprefix(self._data)

    async def list(self, prefix: str) -> tuple[list[Entry], int]:
        start, end = coded(self._data + prefix), end_of(self._data + prefix)
        found: list[Entry] = []
        revision = 0
        while True:
            response = await self._gateway.call(
                "/v3/kv/range", {"key": start, "range_end": end, "limit": str(PAGE), "revision": str(revision)}
            )
            revision = revision or int(response["header"]["revision"])
            items = response.get("kvs", [])
            found.extend(map(self._entry, items))
            if not response.get("more"):
                return found, revision
            start = coded(base64.b64decode(items[-1]["key"]) + b"\0")

    async def _transact(
        self, wanted: Mapping[str, int], puts: Mapping[str, bytes], deletes: Collection[str] = (), lease: GrantedLease | None = None
    ) -> tuple[int, dict[str, int]]:
        held = {"lease": lease.id} if lease is not None else {}
        operations: list[dict[str, Any]] = [
            {"request_put": {"key": coded(key), "value": coded(value), **held}} for key, value in puts.items()
        ]
        operations += [{"request_delete_range": {"key": coded(key)}} for key in deletes]
        body = {
            "compare": [{"key": coded(key), "target": "MOD", "result": "EQUAL", "mod_revision": str(at)} for key, at in wanted.items()],
            "success": operations,
            "failure": [{"request_range": {"key": coded(key), "keys_only": True}} for key in wanted],
        }
        result = await self._gateway.call("/v3/kv/txn", body, writes=True)
        if result.get("succeeded"):
            return int(result["header"]["revision"]), {}
        items = [response["response_range"].get("kvs") for response in result["responses"]]
        return 0, {key: int(item[0]["mod_revision"]) if item else 0 for key, item in zip(wanted, items, strict=True)}

    async def _grant(self) -> GrantedLease:
        sent_at = time.monotonic()
        return GrantedLease((await self._gateway.call("/v3/lease/grant", {"TTL": str(int(TERM_TTL_S))}))["ID"], sent_at)

    async def _revoke(self, lease: GrantedLease) -> None:
        await self._gateway.call("/v3/lease/revoke", {"ID": lease.id})

    def _term(self, name: str, candidate: str, number: int, lease: GrantedLease) -> Term:
        return EtcdTerm(name, candidate, number, self._gateway, lease)

    async def close(self) -> None:
        await self._gateway.close()
