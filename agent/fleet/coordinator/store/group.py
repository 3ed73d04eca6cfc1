"""Storage backend for a Pilotfish consensus group, reached through the SDK and a local or remote state API."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from agent.fleet.coordinator.config import UNAUTHENTICATED_STORE_TOKEN
from agent.fleet.coordinator.store.interfaces import TERM_TTL_S, Entry, OutcomeUnknown, StoreUnavailable, Term, TooLarge
from agent.fleet.coordinator.store.remote import RemoteStore
from pilotfish import AgentUnreachable, AsyncSidecar, Credentials, SidecarError, Unavailable
from pilotfish import OutcomeUnknown as Unheard
from pilotfish.leases import Lease
from pilotfish.types import to_json


class GroupTerm(Term):
    """A term held through a leased key, whose revision is the term number."""

    def __init__(self, name: str, candidate: str, number: int, lease: Lease) -> None:
        super().__init__(name, candidate, number)
        self._lease = lease
        lease.on_lost(self.lost.set)

    def is_valid(self) -> bool:
        return super().is_valid() and self._lease.left_s > 0.0

    async def resign(self) -> None:
        self.lost.set()
        try:
            async with asyncio.timeout(TERM_TTL_S / 2):
                await self._lease.revoke()
        except SidecarError, TimeoutError:
            self._lease.abandon()


class GroupStore(RemoteStore[Lease]):
    """Fails over between the state APIs at `addresses`. `prefix` is prepended to every key."""

    def __init__(self, addresses: tuple[str, ...], prefix: str, timeout_s: float, credentials: Credentials | None = None) -> None:
        super().__init__(prefix)
        credentials = credentials or Credentials(token=UNAUTHENTICATED_STORE_TOKEN)
        self._sidecars = [AsyncSidecar(address, timeout_s=timeout_s, credentials=credentials) for address in addresses]
        self._at = 0

    async def _try[T](self, call: Callable[[AsyncSidecar], Awaitable[T]]) -> T:
        """Try each agent in turn until one accepts the call."""
        last_error: SidecarError | None = None
        for _ in self._sidecars:
            try:
                return await call(self._sidecars[self._at])
            except Unheard as error:
                raise OutcomeUnknown(str(error)) from None
            except (AgentUnreachable, Unavailable) as error:
                last_error = error
                self._at = (self._at + 1) % len(self._sidecars)
            except SidecarError as error:
                kind = TooLarge if error.code in ("too_large", "full") else StoreUnavailable
                raise kind(str(error)) from None
        raise StoreUnavailable(str(last_error))

    async def _read(self, key: str) -> Entry | None:
        item = await self._try(lambda sidecar: sidecar.kv.get(key))
        return Entry(key.removeprefix(self._data), item.value, item.mod_revision) if item is not None else None

    async def list(self, prefix: str) -> tuple[list[Entry], int]:
        page = await self._try(lambda sidecar: sidecar.kv.snapshot(self._data + prefix))
        start = len(self._data)
        return [Entry(item.key.decode()[start:], item.value, item.mod_revision) for item in page.items], page.revision

    async def _transact(
        self, wanted: Mapping[str, int], puts: Mapping[str, bytes], deletes: Collection[str] = (), lease: Lease | None = None
    ) -> tuple[int, dict[str, int]]:
        held: dict[str, Any] = {"lease": lease.id} if lease is not None else {}
        then: list[dict[str, Any]] = [{"put": {**to_json("key", key), **to_json("value", value), **held}} for key, value in puts.items()]
        then += [{"delete": to_json("key", key)} for key in deletes]
        conditions = [{**to_json("key", key), "revision": revision} for key, revision in wanted.items()]
        otherwise = [{"get": to_json("key", key)} for key in wanted]
        response = await self._try(lambda sidecar: sidecar.kv.txn(conditions, then, otherwise))
        if response["succeeded"]:
            return int(response["revision"]), {}
        gets = [result["get"] for result in response["results"]]
        return 0, {key: int(item["mod_revision"]) if item else 0 for key, item in zip(wanted, gets, strict=True)}

    async def _grant(self) -> Lease:
        return await self._try(lambda sidecar: sidecar.leases.grant(TERM_TTL_S))

    async def _revoke(self, lease: Lease) -> None:
        await self._try(lambda sidecar: lease.revoke())

    def _term(self, name: str, candidate: str, number: int, lease: Lease) -> Term:
        lease.keep_alive()
        return GroupTerm(name, candidate, number, lease)

    async def close(self) -> None:
        await asyncio.gather(*(sidecar.close() for sidecar in self._sidecars))
