"""A user's conversations across personas: the most recent ones, and a search of their messages."""

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from agent.core.clocks.vector import merge
from agent.documents.crdt.partial import Selection
from agent.documents.interface import ranked
from agent.documents.interface.jobs import DocumentCache, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.ranked import Ranked
from agent.documents.interface.routes import Response, envelope, path_name
from agent.documents.interface.scans import Reader, Scanner, documents_of_subject
from agent.documents.interface.service import DocumentService, Versioned
from agent.documents.interface.terms import backfill
from agent.documents.keys import DocumentKey, check_name
from agent.documents.search.meaning import Meaning
from agent.roleplay.chat.conversations import recency
from agent.roleplay.chat.conversations.conversation_model import LEASE_FIELD, MESSAGES
from agent.roleplay.chat.conversations.listing import PAGE_MAX, Summary, summarize
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION, CONTENT_LENGTH_MAX, ChatScope
from agent.roleplay.chat.personas.ownership import index_subject
from agent.roleplay.chat.personas.routing import user_in
from agent.roleplay.chat.search.message_search import Match
from agent.roleplay.chat.search.searches import Searches
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad

MATCHES_MAX: Final = 100
SUMMARY_OVERHEAD_BYTES: Final = 800
Place = tuple[float, str]
"""Sorts the most recent conversation first: the negated time of its last message, and its public ID."""


class ChatQuery(Struct, frozen=True, array_like=True):
    user: str
    scope: ChatScope | None
    group_chats: list[str]
    """The stored IDs of those in the scope."""
    limit: int
    after: Place | None = None
    text: str = ""
    partitions: list[int] = []
    meaning: Meaning | None = None

    def covers(self, document_id: str) -> bool:
        persona, section, name = ids.parse(document_id)
        if section != ids.CONVERSATIONS:
            return False
        return self.scope is None or (user_in(name) == self.user and self.scope.has_persona(persona))


class RecentPart(Struct, frozen=True, array_like=True):
    summaries: list[Summary]
    """One more than the limit, if there are as many."""
    version: dict[str, int]


class SearchPart(Struct, frozen=True, array_like=True):
    matches: list[Match]
    version: dict[str, int]


_RECENT: Final = Operation("chats.recent", ChatQuery, RecentPart)
_SEARCH: Final = Operation("chats.search", ChatQuery, SearchPart)


def _place_of(summary: Summary) -> Place:
    return -summary.time, summary.public_id


def _parse_cursor(cursor: str) -> Place | None:
    if not cursor:
        return None
    time, _, public_id = cursor.partition("/")
    try:
        return -float(time), public_id.replace("\0", "")
    except ValueError:
        raise bad("after", cursor, "the cursor of an earlier response") from None


def _parse_scope(text: str) -> ChatScope | None:
    try:
        return msgspec.json.decode(text, type=ChatScope) if text else None
    except msgspec.MsgspecError as error:
        raise bad("within", text, f"a JSON object: {error}") from None


def _documents_of_user(reader: Reader, user: str) -> set[str]:
    named_for_user = set() if "/" in user else documents_of_subject(reader, COLLECTION, index_subject(user))
    return documents_of_subject(reader, COLLECTION, user) | named_for_user


def _wanted_rows(reader: Reader, user: str, after: Place | None, count: int, is_wanted: Callable[[str], bool]) -> list[Ranked]:
    start = b"", ""
    if after is not None:
        negated_time, public_id = after
        start = recency.rank_of(-negated_time), ids.spread(public_id, user).id
    found: list[Ranked] = []
    while len(found) < count and (rows := ranked.page(reader, COLLECTION, user, start, count)):
        found += [row for row in rows if is_wanted(row.id)]
        start = rows[-1].rank, rows[-1].id
    return found[:count]


def _summarize(replica: Replica, key: DocumentKey) -> Versioned[Summary | None]:
    return Versioned(summarize(replica, key), replica.version(key))


class RecentChats:
    """Reads a page of a user's most recent conversations from the list that `recency.py` maintains.

    A page is requested again after each turn, when only one of its conversations has changed. So the summaries are cached.
    """

    def __init__(self, service: DocumentService, scanner: Scanner) -> None:
        self._service = service
        self._scanner = scanner
        self._cache: DocumentCache[Versioned[Summary | None]] = DocumentCache(service.config.cache // 8)

    async def is_indexed(self, share: list[int]) -> bool:
        """Whether the list is complete, which it is not while the index is being built."""
        return await self._service.on_replicas(share, lambda replicas: not backfill.pending(replicas, COLLECTION), fresh=True)

    async def joined(self, share: list[int], user: str) -> set[str]:
        """The stored IDs of the documents that hold the user's entries, except the user's own."""
        found = await self._scanner.run(share, partial(ranked.visited_by, collection=COLLECTION, subject=user))
        return {name for names in found for name in names}

    async def owned(
        self, share: list[int], user: str, after: Place | None, count: int, is_wanted: Callable[[str], bool]
    ) -> Versioned[list[Summary]]:
        found = await self._scanner.run(share, partial(_wanted_rows, user=user, after=after, count=count, is_wanted=is_wanted))
        rows = {DocumentKey(COLLECTION, row.id): row for some in found for row in some}
        known = {}
        for key, row in rows.items():
            cached = self._cache.get(key)
            if cached and cached.version == row.version:
                known[key] = cached
        missing = [key for key in rows if key not in known]
        unlisted: Versioned[Summary | None] = Versioned(None, {})
        newest_message = Selection().add(MESSAGES, newest=1)
        read = await self._service.inspect_each(missing, _summarize, newest_message, if_damaged=lambda _: unlisted)
        deleted = {key.id for key, result in zip(missing, read.value, strict=True) if result.value is None}
        if deleted:  # since the scan; a short page would look like the last
            return await self.owned(share, user, after, count, lambda name: name not in deleted and is_wanted(name))
        for key, result in zip(missing, read.value, strict=True):
            assert result.value is not None
            summary = replace(result.value, time=recency.time_of(rows[key].rank))
            known[key] = Versioned(summary, result.version)
            if result.version == rows[key].version and LEASE_FIELD not in summary.json:  # a lease runs out without a write
                self._cache.put(key, known[key], len(summary.json) + SUMMARY_OVERHEAD_BYTES)
        return Versioned([one.value for one in known.values() if one.value], merge(*(one.version for one in known.values())))


class UserChatApi:
    """Handles the routes that list and search a user's conversations."""

    def __init__(self, requests: ChatRequests, scanner: Scanner, searches: Searches) -> None:
        self._requests = requests
        self._service = requests.service
        self._scanner = scanner
        self._recent = RecentChats(requests.service, scanner)
        self._search = searches.messages
        self._meaning_of = searches.meaning_of_unscreened
        requests.forwarder.handle(_RECENT, self._recent_here)
        requests.forwarder.handle(_SEARCH, self._search_here)

    def _query(self, call: Call, limit: int) -> ChatQuery:
        scope = _parse_scope(call.plan.text("within"))
        group_chats = []
        for name in scope.group_chats if scope is not None else ():
            persona, _, conversation = name.partition("/")
            public_key = self._service.key(COLLECTION, ids.conversation_id(persona, conversation))
            group_chats.append(self._requests.locate(public_key).id)
        return ChatQuery(check_name("user", path_name(call)), scope, group_chats, max(limit, 1))

    async def recent(self, call: Call) -> Response:
        required = self._requests.listing_requirement(call, self._service.check_collection(COLLECTION))
        query = self._query(call, call.plan.number("limit", 100, PAGE_MAX))
        query = replace(query, after=_parse_cursor(call.plan.text("after")))

        async def read() -> Versioned[list[Summary]]:
            parts = await self._requests.scatter(_RECENT, lambda share: replace(query, partitions=share), required.deadline)
            # A conversation that is moving between cells is in two places.
            by_id = {summary.public_id: summary for part in parts for summary in part.summaries}
            version = merge(*(part.version for part in parts))
            return Versioned(sorted(by_id.values(), key=_place_of), version)

        served = await self._requests.consistency.read(DocumentKey(COLLECTION, ""), required, read)
        page = served.value[: query.limit]
        more = len(served.value) > query.limit
        cursor = f"{page[-1].time!r}/{page[-1].public_id}" if more else ""
        conversations = [Raw(summary.json) for summary in page]
        return {"conversations": conversations, "cursor": cursor, "more": more, **envelope(served, required)}

    async def search(self, call: Call) -> Response:
        required = self._requests.listing_requirement(call, self._service.check_collection(COLLECTION))
        text = call.plan.text("query")
        if not 0 < len(text) <= CONTENT_LENGTH_MAX:
            raise bad("query", text, "the words to search for")
        query = self._query(call, call.plan.number("limit", 20, MATCHES_MAX))
        query = replace(query, text=text, meaning=await self._meaning_of([text]))

        async def read() -> Versioned[list[Match]]:
            parts = await self._requests.scatter(_SEARCH, lambda share: replace(query, partitions=share), required.deadline)
            matches = [match for part in parts for match in part.matches]
            matches.sort(key=lambda match: match.score, reverse=True)
            return Versioned(matches[: query.limit], merge(*(part.version for part in parts)))

        served = await self._requests.consistency.read(DocumentKey(COLLECTION, ""), required, read)
        return {"matches": [match.response() for match in served.value], **envelope(served, required)}

    # -- this agent's partitions

    async def _keys(self, query: ChatQuery) -> list[DocumentKey]:
        await self._service.refresh()
        by_server = await self._scanner.run(query.partitions, partial(_documents_of_user, user=query.user))
        return self._in_scope(query, {name for found in by_server for name in found})

    def _in_scope(self, query: ChatQuery, found: set[str]) -> list[DocumentKey]:
        names = set(filter(query.covers, found))
        names.update(name for name in query.group_chats if DocumentKey(COLLECTION, name).partition in query.partitions)
        return [DocumentKey(COLLECTION, name) for name in sorted(names)]

    async def _recent_here(self, query: ChatQuery, peer: str) -> RecentPart:
        owned: Versioned[list[Summary]] = Versioned([], {})
        if await self._recent.is_indexed(query.partitions):
            owned = await self._recent.owned(query.partitions, query.user, query.after, query.limit + 1, query.covers)
            joined = await self._recent.joined(query.partitions, query.user) if query.scope is None else set()
            keys = self._in_scope(query, joined)
        else:
            keys = await self._keys(query)
        newest_message = Selection().add(MESSAGES, newest=1)
        read = await self._service.inspect_each(keys, summarize, newest_message, if_damaged=lambda _: None)
        wanted = [summary for summary in read.value if summary is not None]
        if query.after is not None:
            wanted = [summary for summary in wanted if _place_of(summary) > query.after]
        by_id = {summary.public_id: summary for summary in wanted + owned.value}  # a token may name an own chat as a group chat
        return RecentPart(sorted(by_id.values(), key=_place_of)[: query.limit + 1], merge(read.version, owned.version))

    async def _search_here(self, query: ChatQuery, peer: str) -> SearchPart:
        found = await self._search.run(await self._keys(query), query.user, query.text, query.meaning, query.limit)
        return SearchPart(found.value, found.version)
