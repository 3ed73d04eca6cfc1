"""Gathers what a persona knows that bears on a user's message: lore, memories, and passages of that user's chats with it."""

import asyncio
import time
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.json import Decoder
from msgspec.structs import asdict, replace

from agent.chat.indexes.scopes import Scope
from agent.chat.memories.recall import Recall
from agent.chat.personas import ids
from agent.chat.personas.context_model import Context, ContextQuery, Fact, Passage, SimilarChat
from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.model import COLLECTION
from agent.chat.personas.request_names import persona_name
from agent.chat.personas.stories import ReachOf, default_reach
from agent.chat.scoring.meaning import Meaning
from agent.chat.scoring.periods import period_in
from agent.chat.scoring.topics import Topic, topics_of
from agent.chat.search.passage_reader import PassageReader, shortened
from agent.chat.search.searches import Searches
from agent.chat.search.story_names import StoryNames
from agent.chat.search.word_cache import LOADING_WAIT_S
from agent.core.replication.partitions import partition_of
from agent.core.words import terms_of
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import Response
from agent.documents.interface.service import Versioned
from agent.documents.interface.subjects import guard_of
from agent.documents.keys import check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad

if TYPE_CHECKING:
    from agent.chat.scoring.vectors import VectorSet
    from agent.chat.search.corpus import Corpus
    from agent.chat.search.later_mentions import Statement
    from agent.chat.search.postings import Hit

MEMORY_BYTES: Final = 80
"""The size of a short memory, which determines how many are recalled."""
BACKGROUND_SHARE: Final = 0.25
"""Of the passages' budget: the most that goes to messages which match no word of the query."""
INLINE_LENGTH_MAX: Final = 1000
_QUERY: Final = Decoder(ContextQuery)


class ChatsQuery(Struct, frozen=True, array_like=True):
    persona: str
    query: ContextQuery
    partitions: list[int]
    meaning: Meaning | None = None


_CHATS: Final = Operation("chats.context", ChatsQuery, Context)


def _own_statements(passages: list[Passage], user: str, found: list[Passage]) -> list[Passage]:
    """Those of the user that are new. "Who am I?" has no word in common with "I'm Cleo", so no search finds that."""
    texts = {passage.content for passage in found}
    own: dict[str, Passage] = {}
    for passage in passages:
        if passage.author == user and passage.content not in texts:
            own.setdefault(passage.content, passage)
    return list(own.values())


async def _topics(query: ContextQuery) -> list[Topic]:
    is_long = len(query.query) > INLINE_LENGTH_MAX
    return await asyncio.to_thread(topics_of, query.query) if is_long else topics_of(query.query)


class ContextApi:
    def __init__(self, requests: ChatRequests, searches: Searches, recall: Recall, reach_of: ReachOf = default_reach) -> None:
        self._reach_of = reach_of
        self._story_names = StoryNames(requests.service)
        self._requests = requests
        self._service = requests.service
        self._search = searches.messages
        self._chats = searches.chats
        self._words = searches.words
        self._vectors = searches.vectors
        self._meaning_of = searches.meaning_of
        self._recall = recall
        requests.forwarder.handle(_CHATS, self._search_here)

    async def gather(self, call: Call) -> Response:
        query = call.read_body(_QUERY)
        if "/" in check_name("user", query.user):
            raise bad("user", query.user, "a name without a slash")
        if query.remember == "chat" and query.bytes and not query.conversation:
            raise bad("conversation", "", 'a conversation, since `remember` is "chat"')
        persona = persona_name(call)
        if query.bytes:
            reach = query.remember or await self._reach_of(persona, query.user)
            query = replace(query, remember=None if reach == "story" else reach)  # as version 0.5 expects
        key = self._service.key(COLLECTION, ids.conversation_id(persona, query.user))
        if self._requests.layout.is_spread:
            key = ids.spread(key.id, query.user)
        if (guard := guard_of(call.plan)) is not None:
            await self._service.on_replica(key.partition, guard)
        required = self._requests.requirement(call, key)
        served = await self._requests.consistency.read(key, required, partial(self._read, persona, query, required.deadline))
        return asdict(served.value)

    async def _read(self, persona: str, query: ContextQuery, deadline: float) -> Versioned[Context]:
        topics = await _topics(query)
        meaning = await self._meaning_of([topic.text for topic in topics]) if query.bytes else None
        share_of = partial(ChatsQuery, persona, query, meaning=meaning)
        parts, memories = await asyncio.gather(
            self._requests.layout.gather(persona, [partition_of(query.user)], _CHATS, share_of, deadline),
            self._recall.for_prompt(persona, query, meaning, query.bytes // MEMORY_BYTES, deadline),
        )
        fitted = partial(shortened, topics=topics, budget_bytes=query.bytes)
        context = Context(
            lore=await fitted([Fact(one.id, one.content) for one in memories if one.user is None]),
            memories=await fitted([Fact(one.id, one.content) for one in memories if one.user is not None]),
            passages=[passage for part in parts for passage in part.passages],
            chats=[chat for part in parts for chat in part.chats],
        )
        return Versioned(context, {})

    # -- this agent's partitions

    async def _search_here(self, request: ChatsQuery, peer: str) -> Context:
        """Searches the conversations named `USER/…`. A request that asks for nothing only brings its conversation's index up to date."""
        query = request.query
        (partition,) = request.partitions
        scope = Scope.of_user(partition, request.persona, query.user)
        if not (query.bytes or query.fingerprints):
            if query.conversation:
                await self._words.index_changes(scope, query.conversation.removeprefix(f"{query.user}/"))
            return Context()
        topics = await _topics(query)
        whole, vector_sets = await asyncio.gather(
            self._words.corpus(scope, terms_of([word for topic in topics for word in topic.words])),
            self._vector_sets(scope, request.meaning),
        )
        if not whole.keys:
            return Context()
        from agent.chat.search import later_mentions, passages, similar_chats

        if self._words.has_all_terms(scope, whole):
            await self._chats.load(scope, whole.keys, len(whole.messages))
        corpus = await self._quotable(whole, query)
        if not corpus.keys:
            return Context(chats=await whole.compute(similar_chats.in_other_stories, whole, query))
        period = period_in(query.query, time.time())

        def rank() -> "tuple[Iterator[tuple[Hit, int]], list[SimilarChat]]":
            chats = similar_chats.find(corpus, query) + similar_chats.in_other_stories(whole, query)
            return passages.candidates(corpus, query, topics, request.meaning, vector_sets, period), chats

        candidates, chats = await whole.compute(rank)
        reader = PassageReader(self._search)
        found = await reader.fill(candidates, query.bytes)
        if found and period is not None and period.is_subject:
            return Context(passages=await shortened(found, topics, query.bytes), chats=chats)
        if statements := later_mentions.statements(found, topics[0].words):
            mentioning = corpus
            if not self._words.has_all_terms(scope, whole):
                mentioning = await self._corpus_for(statements, scope, query)
            hits = await whole.compute(later_mentions.find, mentioning, query, statements)
            found = later_mentions.merged(found, await reader.read(hits), query.bytes)
        quoted = await shortened(found, topics, query.bytes)
        background_bytes = int(query.bytes * BACKGROUND_SHARE)
        room = query.bytes - sum(len(passage.content.encode()) for passage in quoted)
        if 0 < background_bytes <= room:
            hits = await whole.compute(passages.background, corpus, query)
            background = _own_statements(await reader.read(hits), query.user, found)
            quoted += await shortened(background, topics, background_bytes)
        return Context(passages=quoted, chats=chats)

    async def _quotable(self, corpus: "Corpus", query: ContextQuery) -> "Corpus":
        """Return the chats that the prompt may quote."""
        is_outside_stories = query.bytes and not query.story and query.remember in (None, "story")
        lookalikes = await self._story_names.lookalikes(corpus.keys) if is_outside_stories else set()
        return corpus.only(lambda key: query.includes(ids.conversation_name(key)) or key in lookalikes)

    async def _corpus_for(self, statements: "list[Statement]", scope: Scope, query: ContextQuery) -> "Corpus":
        terms = [term for one in statements for term in one.weights]
        return await self._quotable(await self._words.corpus(scope, terms), query)

    async def _vector_sets(self, scope: Scope, meaning: Meaning | None) -> "list[VectorSet]":
        return [] if meaning is None else await self._vectors.sets([scope], meaning.model, LOADING_WAIT_S)
