"""Reads a persona's relationships. Each is a map of bounded counters at `relationships.USER`, in a document of its own."""

from functools import partial
from typing import Final

from msgspec import Raw, Struct
from msgspec.json import encode

from agent.core.clocks.vector import merge
from agent.documents.crdt.render import Renderer
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, Scanner, id_scans
from agent.documents.interface.service import Versioned
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION


class RelationshipQuery(Struct, frozen=True, array_like=True):
    persona: str
    partitions: list[int]


class RelationshipPart(Struct, frozen=True, array_like=True):
    by_user: dict[str, bytes]
    version: dict[str, int]


_LIST: Final = Operation("personas.relationships", RelationshipQuery, RelationshipPart)


def _stored_keys(reader: Reader, persona: str, partition: int) -> list[DocumentKey]:
    bounds = ids.range_below(f"{ids.PREFIXES[partition]}{persona}/{ids.RELATIONSHIPS}")
    return [DocumentKey(COLLECTION, name) for name in id_scans.between(reader, COLLECTION, *bounds)]


def _read(replica: Replica, key: DocumentKey) -> dict[str, bytes]:
    users = replica.document(key).field((ids.RELATIONSHIPS,)).children
    return {user: encode(Renderer({}).value(field, (ids.RELATIONSHIPS, user))) for user, field in users.items()}


class Relationships:
    def __init__(self, requests: ChatRequests, scanner: Scanner) -> None:
        self._service = requests.service
        self._requests = requests
        self._scanner = scanner
        requests.forwarder.handle(_LIST, self._part)

    async def of_all_users(self, persona: str, deadline: float) -> Versioned[dict[str, Raw]]:
        """The aspects of all the persona's relationships."""
        parts = await self._requests.scatter(_LIST, partial(RelationshipQuery, persona), deadline)
        by_user = sorted(item for part in parts for item in part.by_user.items())
        version = merge(*(part.version for part in parts))
        return Versioned({user: Raw(aspects) for user, aspects in by_user}, version)

    async def _part(self, query: RelationshipQuery, peer: str) -> RelationshipPart:
        await self._service.refresh()
        keys = []
        for partition in query.partitions:
            (stored,) = await self._scanner.run([partition], partial(_stored_keys, persona=query.persona, partition=partition))
            keys += stored
        found = await self._service.inspect_each(keys, _read, if_damaged=lambda _: {})
        by_user = {user: aspects for document in found.value for user, aspects in document.items()}
        return RelationshipPart(by_user, found.version)
