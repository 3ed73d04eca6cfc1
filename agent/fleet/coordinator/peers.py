"""Registers the coordinator's own replicas, its peers, in the store and loads the data they share.

An application's replicas are in `workloads.replica`.
"""

import asyncio
import secrets
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import aiohttp
import msgspec
from msgspec import Struct

from agent.fleet.coordinator.api.responses import ReplicaStatus
from agent.fleet.coordinator.store.interfaces import Conflict, OutcomeUnknown, Store, StoreError, Term
from agent.runtime.http_client import client_session
from agent.runtime.log import Logger

PLACES: Final = "replicas/"
SECRET: Final = "secrets/replicas"
REQUEST_TIMEOUT_S: Final = 1.0
AGAIN_S: Final = 1.0
MAINTAIN_INTERVAL_S: Final = 30.0
SILENT_MAX: Final = 20
"""A replica is removed after this many consecutive failed probes (ten minutes)."""


class Peer(Struct, frozen=True):
    """A replica of the coordinator. The others reach its API at `address`, and agents connect to `agents`. `started_at` is Unix time."""

    id: str
    address: str
    build: str = ""
    started_at: float = 0.0
    agents: str = ""
    version: int = 1


class Peers:
    """The registry of the coordinator's replicas. `own` is this replica, and `client` returns the client TLS context or None."""

    def __init__(self, store: Store, own: Peer, log: Logger, client: Callable[[], ssl.SSLContext | None]) -> None:
        self._store = store
        self._log = log
        self._client = client
        self._silent: dict[str, int] = {}
        self._probe_lock = asyncio.Lock()
        self._probed_at = -REQUEST_TIMEOUT_S * 2
        self._rows: list[ReplicaStatus] = []
        self.own = own
        self.secret = b""
        """Known once `register` has returned."""

    async def register(self) -> None:
        """Store this replica's address and load the shared secret, retrying until both succeed."""
        while not self.secret:
            try:
                await self._store_record()
                self.secret = await self._load_secret()
            except StoreError as error:
                self._log.warning("coordinator is not registered yet", why=str(error))
                await asyncio.sleep(AGAIN_S)

    async def _store_record(self) -> None:
        value = msgspec.json.encode(self.own)
        entry = await self._store.get(PLACES + self.own.id)
        if entry is None or entry.value != value:
            await self._store.commit({PLACES + self.own.id: value})

    async def stay(self) -> None:
        """Register again if the leader removed this replica during a long outage."""
        while True:
            await asyncio.sleep(MAINTAIN_INTERVAL_S)
            with suppress(StoreError):
                await self._store_record()

    async def withdraw(self) -> None:
        """Deregister this replica."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                await self._store.commit({}, [PLACES + self.own.id])
        except StoreError, TimeoutError:
            return

    async def _load_secret(self) -> bytes:
        """Return the shared secret, creating it if necessary."""
        while True:
            entry = await self._store.get(SECRET)
            if entry is not None:
                return entry.value
            try:
                await self._store.commit({SECRET: secrets.token_hex(32).encode()}, expect={SECRET: 0})
            except Conflict, OutcomeUnknown:
                continue

    async def statuses(self) -> list[ReplicaStatus]:
        """Return each replica and whether it responds, cached for one second. Raises StoreUnavailable."""
        async with self._probe_lock:
            now = asyncio.get_running_loop().time()
            if now - self._probed_at > REQUEST_TIMEOUT_S:
                self._rows = await self._probe_all()
                self._probed_at = now
            return self._rows

    async def _probe_all(self) -> list[ReplicaStatus]:
        entries, _ = await self._store.list(PLACES)
        known = [msgspec.json.decode(entry.value, type=Peer) for entry in entries]
        async with client_session(aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S)) as session:
            answers = await asyncio.gather(*(self._ask(session, replica) for replica in known))
        return [
            {"id": one.id, "address": one.address, "build": one.build, "started_at": one.started_at, "answers": reachable}
            for one, reachable in zip(known, answers, strict=True)
        ]

    async def _ask(self, session: aiohttp.ClientSession, replica: Peer) -> bool:
        if replica.id == self.own.id:
            return True
        context = self._client()
        try:
            url = f"{'https' if context is not None else 'http'}://{replica.address}/healthz"
            async with session.get(url, ssl=context or True) as response:
                return response.status == 200 and (await response.json()).get("id") == replica.id
        except aiohttp.ClientError, TimeoutError, ValueError:
            return False

    async def maintain(self, term: Term) -> None:
        """On the leader, remove replicas that stay unreachable."""
        while True:
            await asyncio.sleep(MAINTAIN_INTERVAL_S)
            for row in await self.statuses():
                name = row["id"]
                self._silent[name] = 0 if row["answers"] else self._silent.get(name, 0) + 1
                if self._silent[name] >= SILENT_MAX:
                    await self._store.commit({}, [PLACES + name], term=term)
                    del self._silent[name]
                    self._log.info("replica of the coordinator forgotten", id=name, address=row["address"])
