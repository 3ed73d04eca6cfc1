"""Decides whether a cluster spreads its personas by user, and gives requests the keys that follow from that.

Spreading begins with a write to the collection `_personas`, and never ends. A partition repeats that write before it stores or gives
away its first spread document. Logs replicate in order, so no replica sees the effects of spreading before it knows the cause.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, Literal, TypeVar

from msgspec import Struct

from agent.chat.config import ChatConfig
from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION
from agent.chat.personas.ownership import indexing_conversation, move_progress
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.owners import Forwarder, Operation
from agent.documents.interface.routes import Consistency, Layout, Requests
from agent.documents.interface.service import DocumentService, NotOwnerError, ReplicaStatus, State, Status
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.stored_names import InternalCollection
from agent.runtime.api.errors import NO, ApiError

Q = TypeVar("Q")
R = TypeVar("R")
ROSTER_WAIT_S: Final = 2.0
_BEGIN: Final = Write(lambda editor: None)
_BEGIN_KEY: Final = DocumentKey(InternalCollection.PERSONA_LAYOUT, "")


class MoveRequest(Struct, frozen=True, array_like=True):
    """Asks the owner of a persona's partition to move some documents now."""

    partition: int
    documents: list[str]
    user: str = ""
    """Of a persona's relationships, only the one with this user."""


MOVE: Final = Operation("personas.move", MoveRequest, bool)
"""Returns whether the whole partition has been moved."""


def has_spread(state: State) -> bool:
    return state.has_received(InternalCollection.PERSONA_LAYOUT)


def is_vacated(state: State, key: DocumentKey) -> bool:
    """Whether the key is a conversation's former place."""
    return bool(ids.conversation_name(key)) and not ids.is_spread(key.id) and has_spread(state)


def describe_layout(service: DocumentService) -> Literal["unused", "by_persona", "moving", "by_user"]:
    """The layout's name in the status. `moving` concerns this agent's partitions."""
    state = service.state
    if not has_spread(state):
        return "by_persona" if state.has_received(COLLECTION) else "unused"
    has_moved = all(move_progress(state.flags, partition).is_complete for partition in state.owned)
    return "by_user" if has_moved or not service.has_joined else "moving"


def record_spreading(replica: Replica) -> None:
    """Record in the partition's log that spreading has begun. Call before a write that depends on the layout."""
    if InternalCollection.PERSONA_LAYOUT not in replica.received:
        replica.write(_BEGIN_KEY, _BEGIN)


class PersonaLayout(Layout):
    """Stores a persona's documents in their users' partitions, once the cluster has begun to spread them."""

    def __init__(self, service: DocumentService, status: Status, forwarder: Forwarder) -> None:
        self._service = service
        self._status = status
        self._forwarder = forwarder
        self._moved: set[int] = set()
        """The partitions that are known to hold nothing that belongs elsewhere."""
        status.contributors.append(self._add_status)

    def _add_status(self, report: ReplicaStatus) -> None:
        report["personas"] = describe_layout(self._service)

    @property
    def is_spread(self) -> bool:
        return has_spread(self._service.state)

    # -- the decision

    async def spread_if_unused(self) -> None:
        """A cluster that has no persona yet starts with the spread layout."""
        service = self._service
        if not service.state.is_open or self.is_spread or service.state.has_received(COLLECTION):
            return
        deadline = asyncio.get_running_loop().time() + ROSTER_WAIT_S
        await service.wait_for(lambda: service.state.replicas is not None, deadline)
        if service.state.replicas is not None:
            with suppress(ApiError):  # a read must not fail because the disk is full
                await self._begin()

    async def spread(self, deadline: float) -> None:
        """Begin at an operator's request. Raises ApiError."""
        if self.is_spread:
            return
        await self._service.wait_for(lambda: not self._missing_replicas(), deadline)  # an agent that has just started is still looking
        if missing := self._missing_replicas():
            raise ApiError(409, "conflict", f"spreading personas needs every replica; waiting for {', '.join(missing[:10])}", NO)
        await self._begin()

    def _missing_replicas(self) -> list[str]:
        unreachable = [known.label() for known in self._service.replicas if not self._status.is_reachable(known)]
        return unreachable + self._status.undiscovered(COLLECTION)

    async def _begin(self) -> None:
        await self._service.write(_BEGIN_KEY, _BEGIN, self._forwarder.home())

    # -- requests

    async def locate(self, key: DocumentKey, deadline: float) -> DocumentKey:
        """Where a document with this public ID is stored. A conversation that has yet to move does so first."""
        conversation = ids.conversation_name(key)
        if not conversation or not self.is_spread:
            return key
        await self.settle(key.id, [key.id], deadline)
        return ids.spread(key.id, conversation)

    def locate_at_once(self, key: DocumentKey) -> DocumentKey | None:
        """Where a conversation is stored. None unless its persona's conversations are known to be in their users' partitions."""
        if key.partition not in self._moved or not self.is_spread:
            return None
        return ids.spread(key.id, ids.conversation_name(key))

    def stored_prefix(self, collection: str, prefix: str) -> str:
        return "" if collection == COLLECTION and self.is_spread else prefix

    def is_listed(self, key: DocumentKey, prefix: str) -> bool:
        return ids.public(key.id).startswith(prefix) and not is_vacated(self._service.state, key)

    def prepare(self, key: DocumentKey, write: Write) -> Write:
        """Add what a write to this key needs in either layout."""
        if ids.is_spread(key.id):
            return write._replace(edit=indexing_conversation(key, write.edit)).guarded_by(record_spreading)
        return self.unless_spread(write) if ids.conversation_name(key) else write

    def unless_spread(self, write: Write) -> Write:
        """Guard a write that was planned in the first layout. If a move can have begun since, the request starts again."""
        return write.guarded_by(self._restart_if_spread)

    def _restart_if_spread(self, replica: Replica) -> None:
        if self.is_spread:
            raise NotOwnerError

    async def settle(self, persona: str, documents: list[str], deadline: float, user: str = "") -> bool:
        """Have these documents of the first layout moved. Returns whether nothing is left to move in the persona's partition."""
        partition = partition_of(persona)
        if partition not in self._moved:
            request = MoveRequest(partition, documents, user)
            if await self._forwarder.call(partition, MOVE, request, deadline):
                self._moved.add(partition)
        return partition in self._moved

    async def gather(
        self, persona: str, partitions: Iterable[int] | None, operation: Operation[Q, R], query: Callable[[list[int]], Q], deadline: float
    ) -> list[R]:
        """Run a read where the persona's documents may be: in these partitions of the spread layout, or with None in all.

        While documents move, the persona's partition is read first. Each is then found in at least one place.
        """
        own = partition_of(persona)
        if not self.is_spread:
            return [await self._forwarder.call(own, operation, query([own]), deadline)]
        residency = self._service.residency
        if partitions is None and residency is not None and residency.spans_cells(operation.name):
            return await residency.gather(operation, query, deadline)
        remaining = set(range(PARTITIONS) if partitions is None else partitions)
        results = []
        if not await self.settle(persona, [], deadline):
            results.append(await self._forwarder.call(own, operation, query([own]), deadline))
            remaining.discard(own)
        return results + await self._forwarder.scatter(sorted(remaining), operation, query, deadline)


class ChatRequests(Requests):
    """The store's request handling, with the layout of personas and the settings of chat."""

    layout: PersonaLayout

    def __init__(
        self, service: DocumentService, status: Status, consistency: Consistency, forwarder: Forwarder, config: ChatConfig | None = None
    ) -> None:
        super().__init__(service, status, consistency, forwarder)
        self.layout = PersonaLayout(service, status, forwarder)
        self.config = config or ChatConfig()
