"""Lists the conversations of a persona, of a user, or of both, in the order of their public IDs."""

from functools import partial
from typing import Final

from msgspec import Raw, Struct
from msgspec.json import encode
from msgspec.structs import replace

from agent.core.clocks.hybrid import physical_ms
from agent.core.clocks.vector import merge
from agent.documents.crdt.document import Document
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import Response
from agent.documents.interface.scans import Reader, Scanner, documents_of_subject, first_ids
from agent.documents.interface.service import Versioned
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations import history
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.routing import user_in

PAGE_MAX: Final = 200


class ConversationQuery(Struct, frozen=True, array_like=True):
    prefix: str
    """Of the public ID. Empty: all personas."""
    user: str
    after: str
    limit: int
    partitions: list[int] = []


class ConversationPart(Struct, frozen=True, array_like=True):
    items: list[tuple[str, bytes | None]]
    """Public IDs and JSON, which is None for a deleted conversation. One more than the limit, if there are as many."""
    version: dict[str, int]


class Summary(Struct, frozen=True, array_like=True):
    public_id: str
    time: float
    """That of the last message, or else of the last write."""
    json: bytes


_LIST: Final = Operation("conversations", ConversationQuery, ConversationPart)


def _names_of_user(reader: Reader, query: ConversationQuery) -> list[str]:
    def is_wanted(name: str) -> bool:
        public_id = ids.public(name)
        return public_id.startswith(query.prefix) and public_id > query.after and ids.parse(name).section == ids.CONVERSATIONS

    return list(filter(is_wanted, documents_of_subject(reader, COLLECTION, query.user)))


def _names_in_range(reader: Reader, query: ConversationQuery) -> list[str]:
    """The start of the range in each partition."""
    prefixes = [ids.PREFIXES[partition] for partition in query.partitions]
    ranges = [(prefix + query.prefix, prefix + query.after) for prefix in prefixes]
    return first_ids(reader, COLLECTION, ranges, query.limit + 1)


def summarize(replica: Replica, key: DocumentKey) -> Summary | None:
    """A conversation's entry in a list, with its last message. None for a deleted conversation."""

    def view(document: Document) -> tuple[bool, object, int, int]:
        return document.exists, conversation.metadata(document), conversation.message_count(document), document.stamp

    exists, metadata, count, stamp = replica.inspect(key, view)
    if not exists:
        return None
    persona, _, name = ids.parse(key.id)
    last = next(iter(history.before(replica, key, None, 1)), None)
    last_message = None if last is None else conversation.render(last)
    fields = {"persona": persona, "id": name, "metadata": metadata, "message_count": count, "last_message": last_message}
    time = physical_ms(stamp) / 1000 if last is None else merge_versions(last).time
    return Summary(ids.public(key.id), time, encode(fields))


class ConversationListing:
    def __init__(self, requests: ChatRequests, scanner: Scanner) -> None:
        self._requests = requests
        self._scanner = scanner
        requests.forwarder.handle(_LIST, self._part)

    async def page(self, query: ConversationQuery, deadline: float) -> Versioned[Response]:
        partitions = await self._partitions_of(query.prefix, deadline)
        parts = await self._requests.gather(partitions, _LIST, lambda share: replace(query, partitions=share), deadline)
        summaries: dict[str, bytes | None] = {}
        for part in parts:
            for name, summary in part.items:
                summaries[name] = summary or summaries.get(name)  # a conversation that has moved leaves an empty document behind
        names = sorted(summaries)[: query.limit]
        more = len(summaries) > query.limit
        conversations = [Raw(summary) for name in names if (summary := summaries[name])]
        response: Response = {"conversations": conversations, "cursor": names[-1] if more else "", "more": more}
        return Versioned(response, merge(*(part.version for part in parts)))

    async def _partitions_of(self, prefix: str, deadline: float) -> list[int] | None:
        """None if the conversations may be in any partition of any cell."""
        name_prefix = ids.parse(prefix).name
        user = user_in(name_prefix)
        residency = self._requests.service.residency
        if not user or (residency and await residency.has_chats_elsewhere(user, deadline)):
            return None
        return [ids.home_partition(name_prefix)]

    async def _part(self, query: ConversationQuery, peer: str) -> ConversationPart:
        service = self._requests.service
        await service.refresh()
        scan = partial(_names_of_user if query.user else _names_in_range, query=query)
        by_server = await self._scanner.run(query.partitions, scan)
        names = [name for found in by_server for name in found]
        public_ids = sorted({ids.public(name) for name in names})
        first = set(public_ids[: query.limit + 1])
        keys = [DocumentKey(COLLECTION, name) for name in names if ids.public(name) in first]

        def view(replica: Replica, key: DocumentKey) -> tuple[str, bytes | None]:
            summary = summarize(replica, key)
            return ids.public(key.id), None if summary is None else summary.json

        selection = Selection().add(conversation.MESSAGES, newest=1)
        read = await service.inspect_each(keys, view, selection, if_damaged=lambda key: (ids.public(key.id), None))
        return ConversationPart(read.value, read.version)
