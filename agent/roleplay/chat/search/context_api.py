"""Gathers what a persona knows that bears on a user's message: lore, memories, and passages of that user's chats with it."""

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import Struct
from msgspec.json import Decoder
from msgspec.structs import asdict, replace

from agent.documents.crdt.entries import EntryId
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import Response
from agent.documents.interface.service import Versioned
from agent.documents.interface.subjects import guard_of
from agent.documents.keys import DocumentKey, check_name
from agent.documents.search.meaning import Meaning
from agent.documents.search.words import plain_words, terms_of
from agent.roleplay.chat import time_zones
from agent.roleplay.chat.indexes.memory_model import Memory
from agent.roleplay.chat.indexes.packed_chat import UnpackedBlocks
from agent.roleplay.chat.indexes.scopes import Scope
from agent.roleplay.chat.indexes.speech import passage_of
from agent.roleplay.chat.memories.recall import Recall
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.context_model import MEMORY_BYTES, Context, ContextQuery, Fact, Passage, Pin, Search, SimilarChat
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.personas.stories import ReachOf, default_reach
from agent.roleplay.chat.scoring.periods import period_in
from agent.roleplay.chat.scoring.topics import Topic, find_topics
from agent.roleplay.chat.search.message_search import MessageSearch
from agent.roleplay.chat.search.searches import Searches
from agent.roleplay.chat.search.word_cache import LOADING_WAIT_S
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad

if TYPE_CHECKING:
    from agent.documents.search.vectors import VectorSet
    from agent.documents.text_index.postings import Hit
    from agent.roleplay.chat.search.corpus import Corpus
    from agent.roleplay.chat.search.later_mentions import Statement

PINS_BYTES_MAX: Final = 128_000
BACKGROUND_SHARE: Final = 0.25
"""Of the passages' budget: the most that goes to messages which match no word of the query."""
_QUERY: Final = Decoder(ContextQuery)
QUOTE_BYTES_MAX: Final = 1000
SEARCHED_LENGTH_MAX: Final = 65_536
_SENTENCE: Final = re.compile(r"[^.!?\n。]{1,200}\w{0,20}[.!?\n。]*")


def _take(candidates: Iterator[tuple[Hit, int]], room: int) -> list[Hit]:
    hits = []
    while room > 0 and (candidate := next(candidates, None)):
        hit, size = candidate
        hits.append(hit)
        room -= min(size, QUOTE_BYTES_MAX)
    return hits


class PassageReader:
    """Reads the messages that a search has chosen for a prompt, and shortens long ones to the part that the query is about.

    Serves one request, and reads each message once.
    """

    def __init__(self, search: MessageSearch) -> None:
        self._search = search
        self._unpacked: UnpackedBlocks = {}
        self._passages: dict[tuple[DocumentKey, EntryId], Passage | None] = {}

    async def read(self, hits: list[Hit]) -> list[Passage]:
        """Those that a prompt may quote, in the same order."""
        unread = [hit for hit in hits if (hit.key, hit.entry) not in self._passages]
        self._passages |= {(hit.key, hit.entry): None for hit in unread}
        for hit, shown in await self._search.read_shown(unread, self._unpacked):
            conversation = ids.conversation_name(hit.key)
            self._passages[hit.key, hit.entry] = passage_of(conversation, shown.versions, on_other_branch=shown.on_other_branch)
        return [passage for hit in hits if (passage := self._passages[hit.key, hit.entry]) is not None]

    async def fill(self, candidates: Iterator[tuple[Hit, int]], budget_bytes: int) -> list[Passage]:
        """Reads on while repeated texts and abandoned branches leave much of the budget unused."""
        by_text: dict[str, Passage] = {}
        room = budget_bytes
        while room > budget_bytes // 8 and (hits := _take(candidates, room)):
            for passage in await self.read(hits):
                if passage.content not in by_text:
                    by_text[passage.content] = passage
                    room -= min(len(passage.content.encode()), QUOTE_BYTES_MAX)
        return list(by_text.values())


async def shortened[Quoted: (Fact, Passage)](quotes: list[Quoted], topics: list[Topic], budget_bytes: int) -> list[Quoted]:
    """As many as fill the budget."""
    bytes_max = min(QUOTE_BYTES_MAX, budget_bytes // 2)
    if any(len(quote.content) > bytes_max for quote in quotes):
        return await asyncio.to_thread(_excerpts, quotes, topics, bytes_max, budget_bytes)
    return _excerpts(quotes, topics, bytes_max, budget_bytes)


def _excerpts[Quoted: (Fact, Passage)](quotes: list[Quoted], topics: list[Topic], bytes_max: int, room: int) -> list[Quoted]:
    kept = []
    for quote in quotes:
        if room > 0:
            is_short = len(quote.content.encode()) <= bytes_max
            kept.append(quote if is_short else replace(quote, content=_excerpt(quote.content, topics, bytes_max)))
            room -= len(kept[-1].content.encode())
    return kept


def _excerpt(text: str, topics: list[Topic], bytes_max: int) -> str:
    """It starts at the sentence with most words of the first topic, then of the next, or a little earlier."""
    wanted = [{word.root for word in topic.words} for topic in topics]

    def matches(sentence: re.Match[str]) -> list[int]:
        roots = {word.root for word in plain_words(sentence[0])}
        return [len(roots & one) for one in wanted]

    sentences = list(_SENTENCE.finditer(text, 0, SEARCHED_LENGTH_MAX))
    best = max(sentences, key=matches).start() if sentences else 0
    start = next((one.start() for one in sentences if one.start() >= best - bytes_max // 8), 0)
    kept = text[start : start + bytes_max].encode()[:bytes_max].decode(errors="ignore")
    return ("…" if start else "") + kept.strip() + ("…" if start + len(kept) < len(text) else "")


class ChatsQuery(Struct, frozen=True, array_like=True):
    persona: str
    query: ContextQuery
    partitions: list[int]
    meaning: Meaning | None = None
    time_zone: str = ""


_CHATS: Final = Operation("chats.context", ChatsQuery, Context)


class _Snapshot(NamedTuple):
    """A user's index at one moment, and the topics of the query that it was read for."""

    scope: Scope
    topics: list[Topic]
    corpus: Corpus
    has_all_terms: bool


def _own_statements(passages: list[Passage], user: str, found: list[Passage]) -> list[Passage]:
    """Those of the user that are new. "Who am I?" has no word in common with "I'm Cleo", so no search finds that."""
    texts = {passage.content for passage in found}
    own: dict[str, Passage] = {}
    for passage in passages:
        if passage.author == user and passage.content not in texts:
            own.setdefault(passage.content, passage)
    return list(own.values())


def _scope_of(persona: str, query: ContextQuery) -> Scope:
    """The conversations whose index a query searches. `ContextQuery.includes` narrows them."""
    if query.shared:
        return Scope.around(ids.conversation_key(persona, query.conversation))[-1]
    return Scope.of_user(ids.home_partition(query.user), persona, query.user)


def _first_pins(memories: list[Memory]) -> list[Pin]:
    pins = []
    room = PINS_BYTES_MAX
    for one in memories:
        if len(one.content) <= room:
            pins.append(Pin(one.id, one.content, one.time, one.user is None))
            room -= len(one.content)
    return pins


type Lookalikes = Callable[[list[DocumentKey]], Awaitable[set[DocumentKey]]]


class ContextApi:
    def __init__(
        self,
        requests: ChatRequests,
        searches: Searches,
        recall: Recall,
        reach_of: ReachOf = default_reach,
        lookalikes: Lookalikes | None = None,
    ) -> None:
        """`lookalikes` finds the chats that have a story's name, but belong to none."""
        self._reach_of = reach_of
        self._lookalikes = lookalikes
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
        query = await self._checked(call, call.read_body(_QUERY))
        read = partial(self._read, persona_name(call), query, self._time_zone(call), self._requests.deadline(call))
        return asdict(await self._at_level(call, query, read))

    async def open(self, call: Call, query: ContextQuery) -> Search:
        """Begin a search at the user's owner, and leave the ranking for later.

        The ranking uses the index as it is now, so a turn can store its messages meanwhile.
        """
        persona = persona_name(call)
        query = await self._checked(call, query)
        snapshot = await self._at_level(call, query, partial(self._snapshot, _scope_of(persona, query), query))
        recall = partial(self._read, persona, time_zone=self._time_zone(call), deadline=self._requests.deadline(call), snapshot=snapshot)
        return Search(await self._similar_chats(snapshot, query), recall)

    def _time_zone(self, call: Call) -> str:
        return time_zones.checked("time_zone", call.plan.text("time_zone")) or self._requests.config.time_zone

    async def _checked(self, call: Call, query: ContextQuery) -> ContextQuery:
        """Check the query, and fill in the character's reach."""
        if "/" in check_name("user", query.user):
            raise bad("user", query.user, "a name without a slash")
        if query.remember == "chat" and query.bytes and not query.conversation:
            raise bad("conversation", "", 'a conversation, since `remember` is "chat"')
        persona = persona_name(call)
        if query.bytes:
            reach = query.remember or await self._reach_of(query.speaker or persona, query.user)
            query = replace(query, remember=reach)
        return query

    async def _at_level[T](self, call: Call, query: ContextQuery, read: Callable[[], Awaitable[T]]) -> T:
        """Run a read once the user's token has been checked, and the consistency level is met."""

        async def versioned() -> Versioned[T]:
            return Versioned(await read(), {})

        home = check_name("conversation", query.conversation) if query.shared else query.user
        key = self._requests.locate(self._service.key(COLLECTION, ids.conversation_id(persona_name(call), home)))
        if (guard := guard_of(call.plan)) is not None:
            await self._service.on_replica(key.partition, guard)
        required = self._requests.requirement(call, key)
        return (await self._requests.consistency.read(key, required, versioned)).value

    async def _read(self, persona: str, query: ContextQuery, time_zone: str, deadline: float, snapshot: _Snapshot | None = None) -> Context:
        topics = await find_topics(query.query) if snapshot is None else snapshot.topics
        meaning = await self._meaning_of([topic.text for topic in topics]) if query.bytes else None

        async def search_chats() -> list[Context]:
            if snapshot is not None:
                vector_sets = await self._vector_sets(snapshot.scope, meaning)
                return [Context(passages=await self._passages(snapshot, query, meaning, vector_sets, time_zone))]
            share_of = partial(ChatsQuery, persona, query, meaning=meaning, time_zone=time_zone)
            return await self._requests.gather([_scope_of(persona, query).partition], _CHATS, share_of, deadline)

        recalling = self._recall.for_prompt(query.speaker or persona, query, meaning, query.bytes // MEMORY_BYTES, deadline)
        recalled, parts = await asyncio.gather(recalling, search_chats())
        fitted = partial(shortened, topics=topics, budget_bytes=query.bytes)
        pins = _first_pins(recalled.pins)
        return Context(
            lore=await fitted([Fact(one.id, one.content) for one in recalled.memories if one.user is None]),
            memories=await fitted([Fact(one.id, one.content, one.time) for one in recalled.memories if one.user is not None]),
            passages=[passage for part in parts for passage in part.passages],
            chats=[chat for part in parts for chat in part.chats],
            pins=pins,
            more_pins=recalled.more_pins + len(recalled.pins) - len(pins),
            mood=recalled.mood,
            relationship=recalled.relationship,
        )

    # -- this agent's partitions

    async def _search_here(self, request: ChatsQuery, peer: str) -> Context:
        """Searches the conversations named `USER/…`. A request that asks for nothing only brings its conversation's index up to date."""
        query = request.query
        scope = _scope_of(request.persona, query)
        if not (query.bytes or query.fingerprints):
            if query.conversation and not query.shared:
                await self._words.index_changes(scope, query.conversation.removeprefix(f"{query.user}/"))
            return Context()
        snapshot, vector_sets = await asyncio.gather(self._snapshot(scope, query), self._vector_sets(scope, request.meaning))
        passages = await self._passages(snapshot, query, request.meaning, vector_sets, request.time_zone)
        return Context(passages=passages, chats=await self._similar_chats(snapshot, query))

    async def _snapshot(self, scope: Scope, query: ContextQuery) -> _Snapshot:
        topics = await find_topics(query.query)
        corpus = await self._words.corpus(scope, terms_of([word for topic in topics for word in topic.words]))
        has_all_terms = self._words.has_all_terms(scope, corpus)
        if has_all_terms:
            await self._chats.load(scope, corpus.keys, len(corpus.messages))
        return _Snapshot(scope, topics, corpus, has_all_terms)

    async def _similar_chats(self, snapshot: _Snapshot, query: ContextQuery) -> list[SimilarChat]:
        from agent.roleplay.chat.search import similar_chats

        whole = snapshot.corpus
        if not (whole.keys and query.fingerprints):
            return []
        corpus = await self._quotable(whole, query)
        own = await whole.compute(similar_chats.find, corpus, query) if corpus.keys else []
        return own + await whole.compute(similar_chats.in_other_stories, whole, query)

    async def _passages(
        self, snapshot: _Snapshot, query: ContextQuery, meaning: Meaning | None, vector_sets: list[VectorSet], time_zone: str
    ) -> list[Passage]:
        from agent.roleplay.chat.search import later_mentions, passages

        scope, topics, whole, has_all_terms = snapshot
        corpus = await self._quotable(whole, query)
        if not (corpus.keys and query.bytes):
            return []
        period = period_in(query.query, time.time(), time_zones.zone_of(time_zone))
        candidates = await whole.compute(passages.candidates, corpus, query, topics, meaning, vector_sets, period)
        reader = PassageReader(self._search)
        found = await reader.fill(candidates, query.bytes)
        if found and period is not None and period.is_subject:
            return await shortened(found, topics, query.bytes)
        if statements := later_mentions.statements(found, topics[0].words):
            mentioning = corpus
            if not has_all_terms:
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
        return quoted

    async def _quotable(self, corpus: Corpus, query: ContextQuery) -> Corpus:
        """Return the chats that the prompt may quote."""
        is_outside_stories = query.bytes and not (query.story or query.shared or query.speaker) and query.remember in (None, "story")
        lookalikes = await self._lookalikes(corpus.keys) if self._lookalikes and is_outside_stories else set()
        return corpus.only(lambda key: query.includes(ids.conversation_name(key)) or key in lookalikes)

    async def _corpus_for(self, statements: list[Statement], scope: Scope, query: ContextQuery) -> Corpus:
        terms = [term for one in statements for term in one.weights]
        return await self._quotable(await self._words.corpus(scope, terms), query)

    async def _vector_sets(self, scope: Scope, meaning: Meaning | None) -> list[VectorSet]:
        return [] if meaning is None else await self._vectors.sets([scope], meaning.model, LOADING_WAIT_S)
