"""Runs each operation at the owner of its partition, and follows the partition when its owner changes."""

import asyncio
import math
import time
import traceback
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder, encode

from agent.core.backoff import Backoff
from agent.documents.forwarding import relay
from agent.documents.forwarding.rpc import PeerLostError, Rpc
from agent.documents.replication.core.messages import Owners
from agent.documents.replication.core.partitions import PARTITIONS, rank
from agent.documents.replication.members import OnResponse
from agent.documents.replication.network import CONGESTED_BYTES, DIRECTORY, GossipedAgent, Network
from agent.documents.replication.partitioned import NO_OWNERS
from agent.documents.replication.streams import region_of
from agent.documents.service import DocumentService
from agent.documents.stats import DocumentStats
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.log import Logger
from agent.runtime.ticks import until_tick

RETRY_S: Final = (0.002, 0.1)
FINISH_S: Final = 0.2
RECONNECT_S: Final = 1.5
"""For this long after a storage failure, requests wait for a new connection or another owner. After that they fail at once."""
INTERVAL_S: Final = 1.0
"""How often an agent asks for the owners, and how long it waits for the response."""
PAUSE_S: Final = 0.1
"""The shortest time between two requests for them."""
TRUSTED_S: Final = 3.0
"""For this long after an answer, an owner without its database assumes that the others still have theirs."""
Ask = Callable[[str, bool], Awaitable[Owners]]
"""Calls `Directory.report` at an agent."""


class Directory:
    """The table of the partitions' owners.

    An owner reads it from its database. A client asks an owner for it, and so does an owner that has lost its database while others have
    not. Knows which agent owns each partition, and asks the others when that seems to have changed.

    `service` is None on a client, and `network` and `rpc` without a cluster.
    """

    def __init__(self, service: DocumentService | None, network: Network | None, rpc: Rpc | None) -> None:
        self.owners = NO_OWNERS
        self._service = service
        self._network = network
        self._rpc = rpc
        self._loop = asyncio.get_running_loop()
        self._source = ""
        self._shunned: dict[str, float] = {}
        """When each agent last failed to name the owners."""
        self._due = asyncio.Event()
        if service is not None:
            service.on_owners = self._on_stored

    @property
    def is_following(self) -> bool:
        """Whether the table comes from another agent."""
        return self._service is None or self._service.is_replaced

    def refresh_soon(self) -> None:
        self._due.set()

    def redirect(self) -> Owners:
        """The table for an agent that has sent a request to the wrong owner. Empty if this agent cannot vouch for its own."""
        service = self._service
        if service is None or service.is_leaving or (service.is_cut_off and not service.is_replaced):
            return NO_OWNERS
        return self.owners

    async def report(self, accepts_impaired: bool, peer: str) -> Owners:
        """Answer another agent's request for the owners."""
        service, network = self._service, self._network
        assert service is not None and network is not None
        is_for_store = peer in self._stores(network)
        if (is_for_store or peer in self.owners.addresses) and not service.is_cut_off:
            await service.refresh()  # the peer gives way on this response, but may only have noticed a common outage first
        serves_all_reads = service.database.is_read_only and service.health.works and not service.is_replaced
        if serves_all_reads and not is_for_store:  # another owner does the same itself
            return Owners([network.name] * PARTITIONS, {network.name: network.place})
        if service.is_cut_off or service.is_replaced or (service.is_impaired and not accepts_impaired):
            raise ApiError(503, "storage_unavailable", "this owner cannot reach its database", NO)
        if refusal := service.health.refusal:  # the client then turns to another replica
            raise ApiError(503, "storage_unavailable", refusal, NO)
        await service.wait_joined(self._loop.time())
        if service.shares_partitions:
            return self.owners
        return Owners([network.name] * PARTITIONS, {network.name: network.place})

    def on_redirect(self, source: str, owners: Owners) -> None:
        if not self.is_following:
            return
        if any(owners.names):
            self._set(owners)
        else:
            self._shunned[source] = self._loop.time()

    def _on_stored(self, owners: Owners) -> None:
        if not self.is_following:
            self._set(owners)

    def _set(self, owners: Owners) -> None:
        earlier, self.owners = self.owners, owners
        if self._network is not None and self._rpc is not None and owners != earlier:
            self._network.require("owners", owners.addresses)
            for owner in earlier.addresses.keys() - owners.addresses.keys():
                self._rpc.abandon(owner)

    async def run(self, ask: Ask) -> None:
        """Follow another agent's table whenever this one has no working store, until cancelled."""
        service = self._service
        while True:
            self._due.clear()
            if service is None or service.is_impaired:
                await self._follow(ask)
            if service is not None:
                self._update_role(service)
            await self._wait_until_due()

    async def _wait_until_due(self) -> None:
        earliest = self._loop.time() + PAUSE_S
        with suppress(TimeoutError):
            async with asyncio.timeout_at(earliest + until_tick(earliest, INTERVAL_S)):
                await self._due.wait()
            await asyncio.sleep(earliest - self._loop.time())

    def _update_role(self, service: DocumentService) -> None:
        """Return to this owner's own table once its store works, or no other owner's does."""
        assert self._network is not None
        self._on_stored(service.state.owners)
        if not service.is_impaired and self._source:
            self._source = ""
            self._network.require(DIRECTORY, {})

    async def _follow(self, ask: Ask) -> None:
        network = self._network
        assert network is not None
        began = self._loop.time()
        # An owner that lacks only a further server gives way only to one that has them all.
        accepts_impaired = self._service is None or not (self._service.state.down and self._service.health.runs_batches)
        stores = self._stores(network)
        self._choose_source(network, stores)
        try:
            async with asyncio.timeout(INTERVAL_S):
                while stores and self._source not in network.connected:  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
                owners = await ask(self._source, accepts_impaired)
        except NotOwnerError, PeerLostError, ApiError, TimeoutError:
            self._shunned[self._source] = began
            return
        if (service := self._service) is not None:
            was_replaced = service.is_replaced
            service.others_work_until = time.monotonic() + TRUSTED_S
            if service.is_replaced and not was_replaced:
                service.on_received(None)  # drops cached values, and sends watchers to the new owners
        self.on_redirect(self._source, owners)

    def _stores(self, network: Network) -> dict[str, GossipedAgent]:
        """The region's other agents that can name the owners."""
        home = region_of(network.name)
        return {name: agent for name, agent in network.agents.items() if region_of(name) == home and agent.store.format}

    def _choose_source(self, network: Network, stores: dict[str, GossipedAgent]) -> None:
        """Keep to one agent while it answers, and so to one replica where a region has several."""
        self._shunned = {name: at for name, at in self._shunned.items() if name in stores}
        if stores and (self._source not in stores or self._source in self._shunned):
            self._source = min(stores, key=lambda name: (self._shunned.get(name, 0.0), rank(network.name, name)))
            self._shunned.pop(self._source, None)
            network.require(DIRECTORY, {self._source: stores[self._source].place})


class Operation[Q, R]:
    """Something that an owner does for other agents. It may run more than once.

    One that `needs_connection` is never relayed. One that `subscribes` makes the owner send notifications to the caller.
    """

    def __init__(self, name: str, query: type[Q], result: type[R], *, needs_connection: bool = False, subscribes: bool = False) -> None:
        self.name = name
        self.needs_connection = needs_connection
        self.subscribes = subscribes
        self.decode_query: Callable[[bytes], Q] = Decoder(query).decode
        self.decode_result: Callable[[Raw], R] = Decoder(result).decode


class Notification[Q]:
    """Something that an owner tells another agent, without a response. It arrives at most once, and in order."""

    def __init__(self, name: str, message: type[Q]) -> None:
        self.name = name
        self.decode: Callable[[bytes], Q] = Decoder(message).decode


class Outcome(Struct, array_like=True):
    result: Raw = Raw(b"\xc0")
    error: tuple[int, str, str, str, dict[str, Any]] | None = None
    redirect: Owners | None = None


_decode_outcome = Decoder(Outcome).decode
_OWNERS: Final = Operation("owners", bool, Owners, needs_connection=True)  # the caller chooses among the agents that it can reach


class Forwarder:
    """Sends operations to the owners of their partitions, and serves those of other agents.

    `run` looks up the partition's owner in the `Directory`, and runs the operation here or calls that owner, through a relay if the direct
    link fails. While the partition has no reachable owner, it pauses and looks again, until the deadline. `scatter` does the same for every
    owner's share. `_serve` is the receiving side.

    `service` is None on a client, and `network` without a cluster.
    """

    def __init__(self, service: DocumentService | None, network: Network | None, stats: DocumentStats, log: Logger) -> None:
        self._service = service
        self._network = network
        self._stats = stats
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._handlers: dict[str, tuple[Operation[Any, Any], Callable[[Any, str], Awaitable[Any]]]] = {}
        self._listeners: dict[str, Callable[[Any], None]] = {}
        self.is_starting = True
        """Until the agent has started, features are still adding handlers."""
        self._rpc = Rpc(network, self._serve, log) if network is not None else None
        self._relay = relay.Relay(network, self._rpc) if network is not None and self._rpc is not None else None
        self._directory = Directory(service, network, self._rpc)
        if service is not None:
            self.handle(_OWNERS, self._directory.report)

    @property
    def owners(self) -> Owners:
        return self._directory.owners

    def handle[Q, R](self, operation: Operation[Q, R], handler: Callable[[Q, str], Awaitable[R]]) -> None:
        """The handler also receives the calling peer's name, which is empty for this agent."""
        self._handlers[operation.name] = operation, handler

    def handler_of(self, name: str) -> tuple[Operation[Any, Any], Callable[[Any, str], Awaitable[Any]]]:
        """Raises ApiError for an operation of a later release."""
        if name not in self._handlers:
            raise ApiError(501, "not_implemented", f"the partition's owner does not support {name}; upgrade it", NO)
        return self._handlers[name]

    def listen[Q](self, notification: Notification[Q], listener: Callable[[Q], None]) -> None:
        self._listeners[notification.name] = listener
        if self._rpc is not None:
            self._rpc.listeners[notification.name] = lambda payload: listener(notification.decode(payload))

    def notify[Q](self, peer: str, notification: Notification[Q], message: Q) -> None:
        """An empty `peer` is this agent."""
        if not peer:
            self._listeners[notification.name](message)
        elif self._relay is not None:
            self._relay.notify(peer, notification.name, encode(message))

    def is_congested(self, peer: str) -> bool:
        if not peer or self._network is None:
            return False
        return self._network.transport.waiting_bytes(relay.first_hop(peer)) > CONGESTED_BYTES

    @property
    def may_forward(self) -> bool:
        return self._network is not None and (self._service is None or self._service.database.shared)

    def serves(self, partition: int) -> bool:
        return self._service is not None and self._service.serves(partition)

    def home(self) -> int:
        """A partition at which this agent starts the operations that concern all of them."""
        service = self._service
        if service is not None and not service.is_replaced and service.state.owned:
            return min(service.state.owned)
        name = self._network.name if self._network else ""
        return rank(name, "home")[0] % PARTITIONS

    def _reachable_owner(self, partition: int) -> str | None:
        """The partition's owner, if it can be called now. Empty for this agent. None if a call would have to wait for an owner."""
        if self.serves(partition):
            return ""
        owner = self._remote_owner(partition)
        return owner if owner and self._relay is not None and self._relay.can_reach(owner) else None

    async def call[Q, R](self, partition: int, operation: Operation[Q, R], query: Q, deadline: float) -> R:
        return await self.call_anew(partition, operation, lambda: query, deadline)

    def call_anew[Q, R](self, partition: int, operation: Operation[Q, R], query: Callable[[], Q], deadline: float) -> Awaitable[R]:
        """Like `call`, with a new query for each attempt."""

        def local() -> Awaitable[R]:
            _, handler = self._handlers[operation.name]
            return handler(query(), "")

        return self.run(partition, local, operation, query, deadline)

    async def run[R, Q](
        self,
        target: int | Callable[[], int],
        local: Callable[[], Awaitable[R]],
        operation: Operation[Q, R],
        query: Callable[[], Q],
        deadline: float,
    ) -> R:
        """Run `local` here, or the operation at the agent that owns the partition.

        `target` is a partition, or chooses one for each attempt. Raises ApiError, also if no owner is found by `deadline`.
        """
        backoff = Backoff(*RETRY_S)
        applied = NO
        while True:
            partition = target() if callable(target) else target
            try:
                owner = self._reachable_owner(partition)
                if owner:
                    return await self._call(owner, operation, query())
                if owner is not None:
                    return await self._run_here(local, deadline)
            except NotOwnerError, PeerLostError:
                applied = UNKNOWN
            except ApiError as error:
                if applied == UNKNOWN and error.applied == NO and error.status >= 500:
                    error.applied = UNKNOWN  # by an earlier attempt
                raise
            await self._pause(partition, backoff.next_s(), deadline, applied)

    async def _run_here[R](self, local: Callable[[], Awaitable[R]], deadline: float = math.inf) -> R:
        """Repeat the operation once if storage fails and recovers. Raises NotOwnerError if another owner will serve it instead."""
        service = self._service
        try:
            return await local()
        except ApiError as error:
            if service is None or error.code != "storage_unavailable" or not self.may_forward:
                raise
            if not await self._wait_for_storage(service, deadline):
                raise
            applied = error.applied
        if service.is_replaced:
            raise NotOwnerError
        try:
            return await local()
        except ApiError as error:
            if applied == UNKNOWN and error.status >= 500:
                error.applied = UNKNOWN
            raise

    async def _wait_for_storage(self, service: DocumentService, deadline: float) -> bool:
        """After a failure, whether this agent has reconnected or found an owner whose database works."""
        self._directory.refresh_soon()
        backoff = Backoff(*RETRY_S)
        while not (service.health.runs_batches or service.is_replaced):
            if service.health.failing_s > RECONNECT_S or self._loop.time() + backoff.delay_s > deadline:
                return False
            await asyncio.sleep(backoff.next_s())
        return self._loop.time() + backoff.delay_s < deadline

    async def scatter[Q, R](
        self, partitions: Iterable[int], operation: Operation[Q, R], query: Callable[[list[int]], Q], deadline: float
    ) -> list[R]:
        """Run the operation once at each owner, for its share of the partitions."""
        results: list[R] = []

        async def run(owner: str | None, share: list[int]) -> list[int]:
            """Returns the partitions that need another attempt."""
            with suppress(NotOwnerError, PeerLostError):
                if owner is None:
                    _, handler = self._handlers[operation.name]
                    results.append(await self._run_here(partial(handler, query(share), ""), deadline))
                else:
                    results.append(await self._call(owner, operation, query(share)))
                return []
            return share

        remaining = list(partitions)
        backoff = Backoff(*RETRY_S)
        while True:
            tasks = [self._loop.create_task(run(owner, share)) for owner, share in self.shares(remaining).items()]
            try:
                failed_shares = await asyncio.gather(*tasks)
                remaining = [partition for failed in failed_shares for partition in failed]
            finally:
                for task in tasks:
                    task.cancel()
            if not remaining:
                return results
            await self._pause(remaining[0], backoff.next_s(), deadline, UNKNOWN)

    def shares(self, partitions: Iterable[int]) -> dict[str | None, list[int]]:
        """The partitions by owner. None stands for this agent."""
        shares: dict[str | None, list[int]] = defaultdict(list)
        for partition in partitions:
            owner = None if self.serves(partition) else self._remote_owner(partition)
            shares[owner].append(partition)
        return shares

    def _remote_owner(self, partition: int) -> str:
        """The partition's owner, or an empty string unless that is another agent."""
        owner = self.owners.names[partition]
        return "" if self._network is None or owner == self._network.name else owner

    async def _pause(self, partition: int, delay_s: float, deadline: float, applied: str) -> None:
        """Wait before another attempt, and look for a new owner. Raises ApiError if no attempt is left."""
        service = self._service
        if service is not None and service.is_leaving:
            raise ApiError(503, "stopped", "the agent is stopping", applied)
        if self._loop.time() + delay_s > deadline:
            detail = f"document storage cannot serve partition {partition}: {self._why_unserved(partition)}"
            raise ApiError(503, "storage_unavailable", detail, applied)
        self._directory.refresh_soon()
        await asyncio.sleep(delay_s)
        if service is not None and not service.is_replaced and not service.health.is_blocked:
            try:
                await self._run_here(service.refresh, deadline)
            except NotOwnerError:
                pass
            except ApiError as error:
                error.applied = applied
                raise

    def _why_unserved(self, partition: int) -> str:
        service = self._service
        network = self._network
        if network is None:
            return "another agent owns it; agents that share a partitioned database need `cluster`"
        if service is None and not network.connected & self.owners.addresses.keys():
            return "this client can reach none of the region's owners"
        if owner := self._remote_owner(partition):
            return f"its owner, {owner}, cannot be reached, or has lost its database"
        if service is not None and service.is_cut_off and service.storage_error:
            return service.storage_error
        return "it has no owner"

    async def _call[Q, R](self, owner: str, operation: Operation[Q, R], query: Q) -> R:
        if self._rpc is None or self._relay is None:
            raise NotOwnerError
        if operation is not _OWNERS:
            self._stats.forwarded += 1
        if operation.needs_connection:
            response = await self._rpc.call(owner, operation.name, encode(query))
        else:
            response = await self._relay.call(owner, operation.name, encode(query), subscribes=operation.subscribes)
        outcome = _decode_outcome(response)
        if outcome.redirect is not None:
            self._directory.on_redirect(owner, outcome.redirect)
            raise NotOwnerError
        if outcome.error is not None:
            status, code, detail, applied, more = outcome.error
            raise ApiError(status, code, detail, applied, **more)
        return operation.decode_result(outcome.result)

    def _authorize(self, peer: str, operation: str, query: object) -> OnResponse | None:
        """Raises ApiError if `access.members` does not let the peer run the operation."""
        if self._network is not None and (guard := self._network.guard_for(peer)):
            return guard.check(peer, operation, query)
        return None

    async def _serve(self, peer: str, name: str, payload: bytes) -> bytes:
        if name == relay.OPERATION and self._relay is not None:
            return await self._relay.serve(peer, payload)
        service = self._service
        try:
            if name == relay.RELAYED:
                self._authorize(peer, name, None)
                peer, name, payload = relay.unwrap(peer, payload)
            if service is None or service.is_leaving:
                raise NotOwnerError
            if self.is_starting and name not in self._handlers:
                raise NotOwnerError  # the caller retries
            operation, handler = self.handler_of(name)
            query = operation.decode_query(payload)
            on_response = self._authorize(peer, name, query)
            run = partial(handler, query, peer)
            result = None
            try:
                result = await self._run_here(run)
            except NotOwnerError:
                if service.is_cut_off:
                    raise
                await self._run_here(service.refresh)  # the partition may just have been handed to this agent
                result = await self._run_here(run)
            finally:
                if on_response is not None:
                    on_response(getattr(result, "body", b""))
            return encode(Outcome(Raw(encode(result))))
        except NotOwnerError:
            return encode(Outcome(redirect=self._directory.redirect()))
        except ApiError as error:
            if error.code == "stopped":
                return encode(Outcome(redirect=NO_OWNERS))
            if service is not None:
                service.mark_if_lasting(error)
            return encode(Outcome(error=(error.status, error.code, error.detail, error.applied, error.more)))
        except Exception:
            self._log.error("documents_request_failed", text=traceback.format_exc())
            return encode(Outcome(error=(500, "internal", "the request failed; see the owner's log", UNKNOWN, {})))

    async def finish(self) -> None:
        """Give other agents' requests a moment to complete. They repeat the rest elsewhere."""
        if self._rpc is not None:
            await self._rpc.finish(FINISH_S)

    async def follow_owners(self) -> None:
        """The task of every agent that may forward requests. It runs until cancelled."""
        await self._directory.run(lambda source, query: self._call(source, _OWNERS, query))
