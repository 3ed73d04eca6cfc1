"""Storage backend for an existing etcd cluster (3.4 or later)."""

import asyncio
import base64
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.etcd_client import EtcdClient, coded, end_of
from agent.fleet.coordinator.store.interfaces import TERM_TTL_S, Entry, StoreError, Term
from agent.fleet.coordinator.store.remote import RemoteStore

PAGE: Final = 1000
KEEPS: Final = 4
"""Lease renewals per TTL."""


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
