"""Gathers what a persona knows that bears on a user's message: lore, memories, and passages of that user's chats with it."""

import asyncio
from collections.abc import Iterator
from functools import cache, partial
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec import Struct
from msgspec.json import Decoder
from msgspec.structs import asdict, replace

from agent.chat.memories.recall import Recall
from agent.chat.personas import ids
from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.model import COLLECTION
from agent.chat.personas.request_names import persona_name
from agent.chat.search.context_model import Context, ContextQuery, Fact, Passage, SimilarChat
from agent.chat.search.excerpts import excerpt
from agent.chat.search.message_search import MessageSearch
from agent.chat.search.speech import passage_of
from agent.core.replication.partitions import partition_of
from agent.core.words import Word, query_words, terms_of
from agent.documents.interface import terms
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import Response
from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import Versioned
from agent.documents.interface.subjects import guard_of
from agent.documents.keys import DocumentKey, check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad

if TYPE_CHECKING:
    from agent.chat.search.postings import Hit

Quoted = TypeVar("Quoted", Fact, Passage)
QUOTE_BYTES_MAX: Final = 1000
MEMORY_BYTES: Final = 80
"""The size of a short memory, which determines how many are recalled."""
BACKGROUND_SHARE: Final = 0.25
"""Of the passages' budget: the most that goes to messages which match no word of the query."""
_QUERY: Final = Decoder(ContextQuery)


class ChatsQuery(Struct, frozen=True, array_like=True):
    persona: str
    query: ContextQuery
    partitions: list[int]


_CHATS: Final = Operation("chats.context", ChatsQuery, Context)


def _take(candidates: "Iterator[tuple[Hit, int]]", room: int) -> "list[Hit]":
    hits = []
    while room > 0 and (candidate := next(candidates, None)):
        hit, size = candidate
        hits.append(hit)
        room -= min(size, QUOTE_BYTES_MAX)
    return hits


async def _shortened(quotes: list[Quoted], words: list[Word], budget_bytes: int) -> list[Quoted]:
    """As many as fill the budget."""
    bytes_max = min(QUOTE_BYTES_MAX, budget_bytes // 2)

    def shorten() -> list[Quoted]:
        kept = []
        room = budget_bytes
        for quote in quotes:
            if room > 0:
                kept.append(replace(quote, content=excerpt(quote.content, words, bytes_max)))
                room -= len(kept[-1].content.encode())
        return kept

    has_long_text = any(len(quote.content) > bytes_max for quote in quotes)
    return await asyncio.to_thread(shorten) if has_long_text else shorten()


class ContextApi:
    def __init__(self, requests: ChatRequests, scanner: Scanner, search: MessageSearch, recall: Recall) -> None:
        self._requests = requests
        self._service = requests.service
        self._scanner = scanner
        self._search = search
        self._recall = recall
        requests.forwarder.handle(_CHATS, self._search_here)

    async def gather(self, call: Call) -> Response:
        query = call.read_body(_QUERY)
        if "/" in check_name("user", query.user):
            raise bad("user", query.user, "a name without a slash")
        persona = persona_name(call)
        key = self._service.key(COLLECTION, ids.conversation_id(persona, query.user))
        if self._requests.layout.is_spread:
            key = ids.spread(key.id, query.user)
        if (guard := guard_of(call.plan)) is not None:
            await self._service.on_replica(partition_of(key.id), guard)
        required = self._requests.requirement(call, key)
        served = await self._requests.consistency.read(key, required, partial(self._read, persona, query, required.deadline))
        return asdict(served.value)

    async def _read(self, persona: str, query: ContextQuery, deadline: float) -> Versioned[Context]:
        parts, memories = await asyncio.gather(
            self._requests.layout.gather(persona, [partition_of(query.user)], _CHATS, partial(ChatsQuery, persona, query), deadline),
            self._recall.for_prompt(persona, query.user, query.query, query.bytes // MEMORY_BYTES, deadline),
        )
        shortened = partial(_shortened, words=query_words(query.query), budget_bytes=query.bytes)
        context = Context(
            lore=await shortened([Fact(one.id, one.content) for one in memories if one.user is None]),
            memories=await shortened([Fact(one.id, one.content) for one in memories if one.user is not None]),
            passages=[passage for part in parts for passage in part.passages],
            chats=[chat for part in parts for chat in part.chats],
        )
        return Versioned(context, {})

    # -- this agent's partitions

    async def _conversations(self, request: ChatsQuery) -> list[DocumentKey]:
        """Those named `USER/…`. A request that asks for nothing only brings the index of its own conversation up to date."""
        query = request.query
        below_user = ids.conversation_id(request.persona, f"{query.user}/")
        if not (query.bytes or query.fingerprints):
            if not query.conversation:
                return []
            below_user += query.conversation.removeprefix(f"{query.user}/")
        prefixes = [below_user, ids.spread(below_user, query.user).id]
        by_server = await self._scanner.run(request.partitions, partial(terms.ids_with_prefixes, collection=COLLECTION, prefixes=prefixes))
        return [DocumentKey(COLLECTION, name) for names in by_server for name in names]

    async def _search_here(self, request: ChatsQuery, peer: str) -> Context:
        query = request.query
        words = query_words(query.query)
        searched = (await self._search.segments(await self._conversations(request), terms_of(words), [])).value
        if not searched:
            return Context()
        from agent.chat.search import passages, postings, similar_chats

        def rank() -> "tuple[postings.Corpus, Iterator[tuple[Hit, int]], list[SimilarChat]]":
            corpus = postings.Corpus(searched)
            return corpus, passages.candidates(corpus, query, words), similar_chats.find(corpus, query)

        corpus, candidates, chats = await asyncio.to_thread(rank)
        found = await self._read_passages(candidates, query.bytes)
        quoted = await _shortened(found, words, query.bytes)
        background_bytes = int(query.bytes * BACKGROUND_SHARE)
        room = query.bytes - sum(len(passage.content.encode()) for passage in quoted)
        if 0 < background_bytes <= room:
            hits = await asyncio.to_thread(passages.background, corpus, query)
            background = await self._read_background(hits, query.user, found)
            quoted += await _shortened(background, words, background_bytes)
        return Context(passages=quoted, chats=chats)

    async def _read_background(self, hits: "list[Hit]", user: str, found: list[Passage]) -> list[Passage]:
        """The user's own messages among the hits. "Who am I?" has no word in common with "I'm Cleo", so no search finds that."""
        texts = {passage.content for passage in found}
        background = []
        for hit, versions in await self._search.read_shown(hits):
            passage = passage_of(ids.conversation_name(hit.key), versions)
            if passage is not None and passage.author == user and passage.content not in texts:
                texts.add(passage.content)
                background.append(passage)
        return background

    async def _read_passages(self, candidates: "Iterator[tuple[Hit, int]]", budget_bytes: int) -> list[Passage]:
        """Reads on while repeated texts and abandoned branches leave much of the budget unused."""
        by_text: dict[str, Passage] = {}
        name_of = cache(ids.conversation_name)
        room = budget_bytes
        while room > budget_bytes // 8 and (hits := _take(candidates, room)):
            for hit, versions in await self._search.read_shown(hits):
                passage = passage_of(name_of(hit.key), versions)
                if passage is not None and passage.content not in by_text:
                    by_text[passage.content] = passage
                    room -= min(len(passage.content.encode()), QUOTE_BYTES_MAX)
        return list(by_text.values())
