"""Runs each operation at the owner of its partition, and follows the partition when its owner changes."""

import asyncio
import traceback
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, Final, Generic, TypeVar

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder, encode

from agent.core.replication.messages import Owners
from agent.core.replication.partitions import PARTITIONS, rank
from agent.documents.replication.network import DIRECTORY, Network
from agent.documents.replication.partitioned import NO_OWNERS
from agent.documents.replication.streams import region_of
from agent.documents.rpc import PeerLostError, Rpc
from agent.documents.service import DocumentService
from agent.documents.stats import DocumentStats
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.log import Logger

Q = TypeVar("Q")
R = TypeVar("R")
RETRY_S: Final = (0.002, 0.1)
FINISH_S: Final = 0.2
DIRECTORY_S: Final = 1.0
"""How often a client asks for the owners, and how long it waits for the response."""


class Operation(Generic[Q, R]):
    """Something that an owner does for other agents. It may run more than once."""

    def __init__(self, name: str, query: type[Q], result: type[R]) -> None:
        self.name = name
        self.decode_query: Callable[[bytes], Q] = Decoder(query).decode
        self.decode_result: Callable[[Raw], R] = Decoder(result).decode


class Outcome(Struct, array_like=True):
    result: Raw = Raw(b"\xc0")
    error: tuple[int, str, str, str, dict[str, Any]] | None = None
    redirect: Owners | None = None


_decode_outcome = Decoder(Outcome).decode
_OWNERS: Final = Operation("owners", bool, Owners)


class Forwarder:
    """`service` is None on a client, and `network` without a cluster."""

    def __init__(self, service: DocumentService | None, network: Network | None, stats: DocumentStats, log: Logger) -> None:
        self.owners = NO_OWNERS
        self._service = service
        self._network = network
        self._stats = stats
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._handlers: dict[str, tuple[Operation[Any, Any], Callable[[Any, str], Awaitable[Any]]]] = {}
        self.is_starting = True
        """Until the agent has started, features are still adding handlers."""
        self._rpc = Rpc(network, self._serve, log) if network is not None else None
        self._source = ""
        self._shunned: dict[str, float] = {}
        self._directory_due = asyncio.Event()
        if service is not None:
            service.on_owners = self._set_owners
            self.handle(_OWNERS, self._report_owners)

    def handle(self, operation: Operation[Q, R], handler: Callable[[Q, str], Awaitable[R]]) -> None:
        """The handler also receives the calling peer's name, which is empty for this agent."""
        self._handlers[operation.name] = operation, handler

    @property
    def may_forward(self) -> bool:
        return self._network is not None and (self._service is None or self._service.shares_partitions)

    def serves(self, partition: int) -> bool:
        return self._service is not None and self._service.serves(partition)

    def home(self) -> int:
        """A partition at which this agent starts the operations that concern all of them."""
        owned = self._service.state.owned if self._service is not None else ()
        return min(owned) if owned else rank(self._network.name if self._network else "", "home")[0] % PARTITIONS

    async def call(self, partition: int, operation: Operation[Q, R], query: Q, deadline: float) -> R:
        return await self.run(partition, lambda: self._handlers[operation.name][1](query, ""), operation, lambda: query, deadline)

    async def run(
        self,
        target: int | Callable[[], int],
        local: Callable[[], Awaitable[R]],
        operation: Operation[Q, R],
        query: Callable[[], Q],
        deadline: float,
    ) -> R:
        """`target` is a partition, or chooses one for each attempt. Raises ApiError, also if no owner is found by `deadline`."""
        delay, applied = RETRY_S[0], NO
        while True:
            partition = target() if callable(target) else target
            try:
                if self.serves(partition):
                    return await local()
                if (owner := self._remote_owner(partition)) and self._network is not None and owner in self._network.connected:
                    return await self._call(owner, operation, query())
            except (NotOwnerError, PeerLostError):
                applied = UNKNOWN
            delay = await self._pause(partition, delay, deadline, applied)

    async def scatter(
        self, partitions: Iterable[int], operation: Operation[Q, R], query: Callable[[list[int]], Q], deadline: float
    ) -> list[R]:
        """Run the operation once at each owner, for its share of the partitions."""
        results: list[R] = []

        async def run(owner: str | None, share: list[int]) -> list[int]:
            with suppress(NotOwnerError, PeerLostError):
                local = self._handlers[operation.name][1]
                results.append(await (local(query(share), "") if owner is None else self._call(owner, operation, query(share))))
                return []
            return share

        remaining, delay = list(partitions), RETRY_S[0]
        while True:
            tasks = [self._loop.create_task(run(owner, share)) for owner, share in self.shares(remaining).items()]
            try:
                remaining = [partition for failed in await asyncio.gather(*tasks) for partition in failed]
            finally:
                for task in tasks:
                    task.cancel()
            if not remaining:
                return results
            delay = await self._pause(remaining[0], delay, deadline, UNKNOWN)

    def shares(self, partitions: Iterable[int]) -> dict[str | None, list[int]]:
        """The partitions by owner. None stands for this agent."""
        shares: dict[str | None, list[int]] = defaultdict(list)
        for partition in partitions:
            shares[None if self.serves(partition) else self._remote_owner(partition)].append(partition)
        return shares

    def _remote_owner(self, partition: int) -> str:
        owner = self.owners.names[partition]
        return "" if self._network is None or owner == self._network.name else owner

    async def _pause(self, partition: int, delay: float, deadline: float, applied: str) -> float:
        service = self._service
        if service is not None and service.is_leaving:
            raise ApiError(503, "stopped", "the agent is stopping", applied)
        if self._loop.time() + delay > deadline:
            owner = self.owners.names[partition]
            reason = f"its owner, {owner}, cannot be reached" if self._remote_owner(partition) else "it has no owner"
            if service is None and self._network is not None and not self._network.connected & self.owners.addresses.keys():
                reason = "this client can reach none of the region's owners"
            if self._network is None:
                reason = "another agent owns it; agents that share a partitioned database need `cluster`"
            raise ApiError(503, "storage_unavailable", f"document storage cannot serve partition {partition}: {reason}", applied)
        self._directory_due.set()
        await asyncio.sleep(delay)
        if service is not None:
            with suppress(NotOwnerError):
                await service.refresh()
        return min(delay * 2, RETRY_S[1])

    async def _call(self, owner: str, operation: Operation[Q, R], query: Q) -> R:
        if self._rpc is None:
            raise NotOwnerError
        self._stats.forwarded += operation is not _OWNERS
        outcome = _decode_outcome(await self._rpc.call(owner, operation.name, encode(query)))
        if outcome.redirect is not None:
            if self._service is None:
                self._follow(owner, outcome.redirect)
            raise NotOwnerError
        if outcome.error is not None:
            raise ApiError(*outcome.error[:4], **outcome.error[4])
        return operation.decode_result(outcome.result)

    async def _serve(self, peer: str, name: str, payload: bytes) -> bytes:
        service = self._service
        try:
            if service is None or service.is_leaving:
                raise NotOwnerError
            if name not in self._handlers:
                if self.is_starting:
                    raise NotOwnerError  # the caller retries
                raise ApiError(501, "not_implemented", f"the partition's owner does not support {name}; upgrade it", NO)
            operation, handler = self._handlers[name]
            try:
                result = await handler(operation.decode_query(payload), peer)
            except NotOwnerError:
                await service.refresh()  # the partition may just have been handed to this agent
                result = await handler(operation.decode_query(payload), peer)
            return encode(Outcome(Raw(encode(result))))
        except NotOwnerError:
            return encode(Outcome(redirect=NO_OWNERS if service is None or service.is_leaving else self.owners))
        except ApiError as error:
            if error.code == "stopped":
                return encode(Outcome(redirect=NO_OWNERS))
            return encode(Outcome(error=(error.status, error.code, error.detail, error.applied, error.more)))
        except Exception:
            self._log.error("documents_request_failed", text=traceback.format_exc())
            return encode(Outcome(error=(500, "internal", "the request failed; see the owner's log", UNKNOWN, {})))

    async def finish(self) -> None:
        """Give other agents' requests a moment to complete. They repeat the rest elsewhere."""
        if self._rpc is not None:
            await self._rpc.finish(FINISH_S)

    # -- the table of owners

    def _set_owners(self, owners: Owners) -> None:
        earlier, self.owners = self.owners, owners
        if self._network is not None and self._rpc is not None and owners != earlier:
            self._network.require("owners", owners.addresses)
            for owner in earlier.addresses.keys() - owners.addresses.keys():
                self._rpc.abandon(owner)

    async def _report_owners(self, _: bool, peer: str) -> Owners:
        assert self._service is not None and self._network is not None
        await self._service.wait_joined(self._loop.time())
        if self._service.shares_partitions:
            return self.owners
        return Owners([self._network.name] * PARTITIONS, {self._network.name: self._network.place})

    def _follow(self, source: str, owners: Owners) -> None:
        if any(owners.names):
            self._set_owners(owners)
        else:
            self._shunned[source] = self._loop.time()

    async def follow_owners(self) -> None:
        """A client's task. It keeps to one agent, so that it also keeps to one replica where a region has several."""
        network = self._network
        assert network is not None
        while True:
            self._directory_due.clear()
            began, home = self._loop.time(), region_of(network.name)
            stores = {
                name: agent
                for name, agent in network.agents.items()
                if region_of(name) == home and agent.store.format and not agent.store.is_old
            }
            self._shunned = {name: at for name, at in self._shunned.items() if name in stores}
            if stores and (self._source not in stores or self._source in self._shunned):
                self._source = min(stores, key=lambda name: (self._shunned.get(name, 0.0), rank(network.name, name)))
                self._shunned.pop(self._source, None)
                network.require(DIRECTORY, {self._source: stores[self._source].place})
            try:
                async with asyncio.timeout(DIRECTORY_S):
                    while stores and self._source not in network.connected:  # noqa: ASYNC110
                        await asyncio.sleep(0.02)
                    self._follow(self._source, await self._call(self._source, _OWNERS, True))
            except (NotOwnerError, PeerLostError, ApiError, TimeoutError):
                self._shunned[self._source] = began
            await asyncio.sleep(RETRY_S[1])
            with suppress(TimeoutError):
                async with asyncio.timeout(DIRECTORY_S):
                    await self._directory_due.wait()
