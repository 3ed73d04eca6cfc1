"""Answers a recall. Each owner finds its best candidates in an index and scores them exactly, and the best of all are returned."""

import asyncio
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from importlib import import_module
from itertools import compress
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from msgspec import Struct
from msgspec.structs import replace

from agent.core.clocks.vector import merge
from agent.documents.interface import terms
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation, read_positions
from agent.documents.interface.scans import Reader, Row, Scanner
from agent.documents.interface.service import Changed, DocumentService, State, Versioned
from agent.documents.interface.terms import backfill
from agent.documents.keys import DocumentKey
from agent.documents.search.meaning import Meaning, MeaningOf
from agent.documents.search.words import query_words
from agent.roleplay.chat.indexes import memory_model, vector_rows
from agent.roleplay.chat.indexes.memory_cache import CachedRows, MemoryCache, Packed, Scope
from agent.roleplay.chat.indexes.memory_model import Memory, StoredMemory
from agent.roleplay.chat.indexes.persona_index import persona_index
from agent.roleplay.chat.indexes.ranking import Ranking
from agent.roleplay.chat.memories.lore_copies import LoreCopies, LoreCopy
from agent.roleplay.chat.memories.writes import key_for_user, read_stored
from agent.roleplay.chat.personas import feelings, ids
from agent.roleplay.chat.personas.context_model import ContextQuery
from agent.roleplay.chat.personas.feelings import FeelingsCache
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION, PINNED, Filter, RecallQuery
from agent.roleplay.chat.personas.stories import MEMORY_KEY
from agent.roleplay.chat.scoring.topics import Topic, find_topics
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.user_key import MANAGER_USER

if TYPE_CHECKING:
    from agent.roleplay.chat.indexes.text_search import MemoryScan
    from agent.roleplay.chat.memories.qdrant import QdrantIndex

LORE: Final = ""
"""Stands for the user of the memories that have none."""
SIMILARITY_WEIGHT: Final = 0.25
"""In a recall by both text and embedding. The rest is the text's."""
UNINDEXED_MAX: Final = 20_000
"""While the index is rebuilt, a recall reads up to this many memories instead."""
SIMILAR_MIN: Final = 256
SIMILAR_FILTERED: Final = 10_000
"""How many of the memories that are nearest to a text get a similarity: at least, and before a filter."""
COMBINED_CANDIDATES: Final = 4
"""Such a recall scores this many times its limit from each index."""
PAGE_ROWS: Final = 2000
PINS_MAX: Final = 256
"""Of a user's pinned facts, and of the pinned lore: how many a prompt can have."""
EMPTY_USES_MAX: Final = 50_000
"""`EmptyScopes` starts again after this many look-ups, which bounds its memory."""
INLINE_ROWS_MAX: Final = 500
INLINE_WORDS_MAX: Final = 64


async def _score[**P, T](rows: int, words: int, work: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    """Run work that grows with the memories and the query's words. For few of both, a thread would cost as much again."""
    if rows <= INLINE_ROWS_MAX and words <= INLINE_WORDS_MAX:
        return work(*arguments, **options)
    return await asyncio.to_thread(work, *arguments, **options)


def _pages(reader: Reader, persona: str, user: str) -> Iterator[list[Row]]:
    return terms.pages_with_prefix(reader, memory_model.words_name(persona), memory_model.user_key(user), PAGE_ROWS)


class EmptyScopes:
    """Remembers which users have no memories, and which personas no lore. That is usual for chat clients, whose turns then need no scan."""

    def __init__(self, service: DocumentService) -> None:
        self._service = service
        self._users: dict[tuple[int, str], set[str]] = {}
        """By partition and persona."""
        self._uses = 0
        service.change_listeners.append(self._on_commit)

    def users(self, partition: int, persona: str) -> set[str]:
        """Get the set before a scan, and add to it afterwards. A write in between has discarded it."""
        service = self._service
        if not (service.state.is_open and service.serves(partition) and time.monotonic() < service.state.lease_until):
            return set()
        self._uses += 1
        if self._uses % EMPTY_USES_MAX == 0:
            self._users.clear()
        return self._users.setdefault((partition, persona), set())

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            self._users.clear()
        for key in changed or ():
            if key.collection == COLLECTION and (parts := ids.parse(key.id)).section == ids.MEMORIES:
                self._users.pop((key.partition, parts.persona), None)


class IndexScans:
    """Scans the index rows of memories for a recall by text or metadata: through the `memory_cache`, in the user's own partition."""

    def __init__(self, requests: ChatRequests, scanner: Scanner) -> None:
        self._service = requests.service
        self._scanner = scanner
        self._capacity = requests.config.search_cache * 3 // 8

    @property
    def _cache(self) -> MemoryCache:
        return persona_index(self._service.index_of(COLLECTION)).memory_cache

    async def run(self, scope: Scope, scan: MemoryScan) -> MemoryScan:
        """The index must be complete."""
        from agent.roleplay.chat.indexes.text_search import PackedRows

        packed, changes = await self._cached(scope, lambda reader: PackedRows(_pages(reader, scope.persona, scope.user)))
        rows = len(packed.rows) + len(changes)
        return await _score(rows, len(scan.query), scan.add_packed, packed, changes) if rows else scan

    async def similarities(self, persona: str, user: str, meaning: Meaning, count: int) -> list[dict[str, float]]:
        """For each topic, the similarities of the `count` nearest memories, by document."""
        from agent.roleplay.chat.memories.similarity import PackedVectors

        def read(reader: Reader) -> PackedVectors:
            return PackedVectors(meaning.model, vector_rows.memory_pages(reader, meaning.model, persona, user))

        packed, changes = await self._cached(Scope(persona, user, meaning.model.tag), read)
        return await asyncio.to_thread(packed.by_meaning, changes, meaning, count)

    async def _cached[P: Packed](self, scope: Scope, read: Callable[[Reader], P]) -> tuple[P, dict[str, Row | None]]:
        """The scope's rows, and the changes since they were read."""
        partition = ids.home_partition(scope.user or scope.persona)
        state = self._service.state
        may_be_behind = not state.is_open or self._service.is_cut_off or state.positions[partition].inbox_start > 0

        def look_up(replica: Replica) -> tuple[CachedRows, Packed | None, dict[str, Row | None]]:
            cached = self._cache.track(replica, scope)
            return cached, cached.packed, dict(cached.changes)

        cached, packed, changes = await self._service.on_replica(partition, look_up, fresh=may_be_behind)
        if packed is not None:
            return cast(P, packed), changes
        (fresh,) = await self._scanner.run([partition], read)
        await self._service.on_replica(partition, lambda _: self._cache.fill(scope, cached, fresh, self._capacity))
        return fresh, changes


class PartQuery(Struct, frozen=True, array_like=True):
    persona: str
    users: list[str]
    vector: bytes
    limit: int
    now: float
    text: str | None
    where: Filter
    partitions: list[int] = []
    is_for_prompt: bool = False
    """Scores by `PromptScorer.for_prompt`."""
    meaning: Meaning | None = None
    """Of `text`."""
    other_stories: list[str] = []
    """The memories that are only for one of these are not ranked."""
    memory_id: str | None = None
    """Only this memory is a candidate."""


class RecallPart(Struct, frozen=True, array_like=True):
    memories: list[Memory]
    version: dict[str, int]
    pins: list[Memory] = []
    """This field and the later ones are only for a prompt."""
    more_pins: int = 0
    mood: dict[str, float] = {}
    relationship: dict[str, float] = {}


class Candidates(NamedTuple):
    documents: list[str]
    """The IDs of the documents that may hold the best memories."""
    text_scores: dict[str, float]
    """By document."""
    pins: tuple[str, ...] = ()
    """The documents of the pinned memories, the most relevant first."""


_INDEX_BUILDING: Final = "the index of the memories' words is still being built"
_NO_MEMORIES: Final = Candidates([], {})
_RECALL: Final = Operation("memories.recall", PartQuery, RecallPart)


async def import_scoring() -> None:
    """NumPy must not load on the event loop."""
    if not hasattr(sys.modules.get("agent.documents.search.relevance"), "Scorer"):
        await asyncio.to_thread(import_module, "agent.documents.search.relevance")


def _index_row(persona: str, stored: StoredMemory) -> Row:
    term = memory_model.text_term(persona, stored.memory)
    return term.key, stored.key.id, term.data


def _best(memories: Iterable[Memory], limit: int) -> list[Memory]:
    return sorted(memories, key=lambda memory: (memory.score, memory.time, memory.id), reverse=True)[:limit]


def _latest(memories: Iterable[Memory]) -> list[Memory]:
    """A memory is in two places while it moves between cells, and after two regions have given it to different users."""
    latest: dict[str, Memory] = {}
    for memory in memories:
        if memory.time >= latest.get(memory.id, memory).time:
            latest[memory.id] = memory
    return list(latest.values())


def _merged(parts: list[RecallPart], whole: PartQuery) -> RecallPart:
    memories = _latest(memory for part in parts for memory in part.memories if whole.memory_id in (None, memory.id))
    pins = _latest(pin for part in parts for pin in part.pins)
    return RecallPart(
        memories=_best(memories, whole.limit),
        version=merge(*(part.version for part in parts)),
        pins=sorted(pins, key=lambda pin: pin.user is None),
        more_pins=sum(part.more_pins for part in parts),
        mood=feelings.added(*(part.mood for part in parts)),
        relationship=feelings.added(*(part.relationship for part in parts)),
    )


def _users_of(query: RecallQuery) -> list[str]:
    if query.user is None:
        return [LORE]
    return [query.user, LORE] if query.lore else [query.user]


class Recall:
    def __init__(self, requests: ChatRequests, scanner: Scanner, qdrant: QdrantIndex | None, meaning_of: MeaningOf) -> None:
        self._meaning_of = meaning_of
        self._service = requests.service
        self._config = requests.config
        self._requests = requests
        self._scanner = scanner
        self._index_scans = IndexScans(requests, scanner)
        self._empty = EmptyScopes(requests.service)
        self._feelings = FeelingsCache(requests.service, requests.forwarder)
        self._lore = LoreCopies(requests, scanner, self._read_lore)
        self._qdrant = qdrant
        requests.forwarder.handle(_RECALL, self._part)

    async def recall(self, persona: str, query: RecallQuery, deadline: float) -> Versioned[list[Memory]]:
        """A caller's own embedding takes the place of the text's."""
        if query.id is not None and (query.query is not None or query.where):
            raise bad("id", query.id, "no `query` or `where` beside it")
        users = _users_of(query)
        whole = PartQuery(persona, users, memory_model.pack(query.embedding), query.limit, time.time(), query.query, query.where)
        whole = replace(whole, memory_id=query.id)
        if query.query and not query.embedding:
            whole = replace(whole, meaning=await self._meaning_of([query.query]))
        found = await self._gather(whole, deadline)
        return Versioned(found.memories, found.version)

    async def for_prompt(self, persona: str, query: ContextQuery, meaning: Meaning | None, limit: int, deadline: float) -> RecallPart:
        """Return the feelings, and the user's memories and the lore that deserve a place in a prompt of this story.

        The index finds a story's memories only by its name. So when those of another story take
        places, the ranking is repeated without that story.
        """
        users = [LORE] if query.shared or query.user == MANAGER_USER else [query.user, LORE]
        whole = PartQuery(persona, users, b"", limit, time.time(), query.query, {}, is_for_prompt=True, meaning=meaning)
        while limit:
            found = await self._gather_for_prompt(whole, deadline)
            foreign = [one for one in found.memories + found.pins if not query.includes_memory(one.metadata)]
            others = {str((one.metadata or {})[MEMORY_KEY]) for one in foreign}
            if others.issubset(whole.other_stories):
                memories = [one for one in found.memories if query.includes_memory(one.metadata)]
                return replace(found, memories=memories, pins=[one for one in found.pins if query.includes_memory(one.metadata)])
            whole = replace(whole, other_stories=sorted(others.union(whole.other_stories)))
        return RecallPart([], {})

    async def _gather(self, whole: PartQuery, deadline: float) -> RecallPart:
        partitions = {ids.home_partition(user or whole.persona) for user in whole.users}
        parts = await self._requests.gather(partitions, _RECALL, lambda share: replace(whole, partitions=share), deadline)
        return _merged(parts, whole)

    async def _gather_for_prompt(self, whole: PartQuery, deadline: float) -> RecallPart:
        """Use this owner's copy of the lore, if it has a current one."""
        is_remote = await read_positions(self._service, ids.home_partition(whole.persona))
        lore = self._lore.get(whole.persona, whole.meaning.model if whole.meaning else None) if is_remote else None
        if lore is None:
            return await self._gather(whole, deadline)
        felt = await self._feelings.of_other_owner(whole.persona, deadline)
        own = await self._gather(replace(whole, users=[user for user in whole.users if user != LORE]), deadline)
        shared = RecallPart([], {})
        if lore.memories:
            ranking = Ranking(whole.persona, LORE, whole.now, self._config.half_life)
            topics = await find_topics(whole.text or "")
            words = sum(len(topic.words) for topic in topics)
            shared = await _score(len(lore.memories), words, _recall_from_copy, lore, ranking, whole, topics)
        return _merged([own, replace(shared, mood=felt.mood(whole.now))], whole)

    async def _read_lore(self, persona: str) -> list[StoredMemory] | None:
        partitions = [ids.home_partition(persona)]
        if not await self._is_indexed(partitions):
            raise ApiError(503, "index_building", _INDEX_BUILDING, NO)
        return await self._read_all(Ranking(persona, LORE, time.time(), self._config.half_life), partitions)

    async def _part(self, query: PartQuery, peer: str) -> RecallPart:
        part = await self._memories_here(query)
        if not query.is_for_prompt:
            return part
        users = [user for user in query.users if ids.home_partition(user or query.persona) in query.partitions]
        felt = [await self._feelings.get(query.persona, user) for user in users]
        if not any(map(any, felt)):
            return part
        mood = feelings.added(*(one.mood(query.now) for one in felt))
        return replace(part, mood=mood, relationship=feelings.added(*(one.relationship for one in felt)))

    async def _memories_here(self, query: PartQuery) -> RecallPart:
        service = self._service
        empty_users = [self._empty.users(partition, query.persona) for partition in query.partitions]
        users = [user for user in query.users if not (query.is_for_prompt and all(user in empty for empty in empty_users))]
        if not users:
            return RecallPart([], self._heads(query.partitions))
        rankings = [Ranking(query.persona, user, query.now, self._config.half_life) for user in users]
        names: list[str] = []
        pinned: list[str] = []
        more_pins = 0
        text_scores: dict[str, float] = {}
        must_scan = query.text is not None or bool(query.where)
        is_indexed = must_scan and await self._is_indexed(query.partitions)
        for ranking in rankings:
            if must_scan:
                candidates = await self._scan_candidates(ranking, query, is_indexed=is_indexed)
            else:
                candidates = await self._candidates(ranking, query)
            if candidates is _NO_MEMORIES and is_indexed:
                for empty in empty_users:
                    empty.add(ranking.user)
            names += candidates.documents
            text_scores |= candidates.text_scores
            pinned += candidates.pins[:PINS_MAX]
            more_pins += len(candidates.pins[PINS_MAX:])
        keys = [DocumentKey(COLLECTION, name) for name in dict.fromkeys(names + pinned)]
        own = await service.inspect_each(keys, read_stored, if_damaged=lambda _: [])
        found = [stored for memories in own.value for stored in memories]
        found.sort(key=lambda stored: stored.entry.order())
        latest = {stored.memory.id: stored for stored in found}
        covered = [stored for stored in latest.values() if any(ranking.covers(stored.memory) for ranking in rankings)]
        wanted = [stored for stored in covered if stored.memory.has(query.where)]
        if query.text is not None and not query.vector:
            scored = _by_text(wanted, text_scores, b"")
        elif query.text is not None:
            scored = await asyncio.to_thread(_by_text, wanted, text_scores, query.vector)
        elif query.vector:
            scored = await asyncio.to_thread(_by_similarity, wanted, query.vector)
        else:
            scored = [replace(stored.memory, score=rankings[0].score(stored.memory)) for stored in wanted]
        version = merge(self._heads(query.partitions), own.version)
        by_document = {stored.key.id: stored.memory for stored in wanted if stored.memory.importance >= PINNED}
        return RecallPart(_best(scored, query.limit), version, [by_document[name] for name in pinned if name in by_document], more_pins)

    def _heads(self, partitions: list[int]) -> dict[str, int]:
        """A recall also depends on the memories that it does not return."""
        state = self._service.state
        return merge(*(state.clock(partition, COLLECTION).heads for partition in partitions))

    async def _candidates(self, ranking: Ranking, query: PartQuery) -> Candidates:
        if query.memory_id is not None:
            key = key_for_user(memory_model.own_key(query.persona, query.memory_id), ranking.user)
            return Candidates([key.id] if key.partition in query.partitions else [], {})
        if query.vector:
            return Candidates(await self._nearest(ranking, query, query.limit), {})
        by_server = await self._scanner.run(query.partitions, partial(ranking.select, count=query.limit))
        return Candidates([rank.document for ranks in by_server for rank in ranks], {})

    async def _scan_candidates(self, ranking: Ranking, query: PartQuery, *, is_indexed: bool) -> Candidates:
        if ids.home_partition(ranking.user or ranking.persona) not in query.partitions:
            return _NO_MEMORIES
        await import_scoring()
        topics = await find_topics(query.text or "") if query.is_for_prompt else []
        scan = _new_scan(query, topics)
        if is_indexed:
            await self._index_scans.run(Scope(ranking.persona, ranking.user), scan)
        elif (unindexed := await self._read_all(ranking, query.partitions)) is not None:
            await asyncio.to_thread(lambda: scan.add([[_index_row(ranking.persona, stored) for stored in unindexed]]))
        else:
            raise ApiError(503, "index_building", _INDEX_BUILDING, NO)
        if not scan.names:
            return _NO_MEMORIES
        similarities = []
        if query.meaning is not None:
            similarities = await self._index_scans.similarities(ranking.persona, ranking.user, query.meaning, _similar_count(query))
        count = query.limit * COMBINED_CANDIDATES if query.vector and query_words(query.text or "") else query.limit
        candidates, passing = await _score(len(scan.names), len(scan.query), _choose, scan, ranking, query, topics, similarities, count)
        if query.vector:
            candidates.documents.extend(await self._nearest(ranking, query, count, passing))
        return candidates

    async def _is_indexed(self, partitions: list[int]) -> bool:
        """False while the index is being built."""
        return await self._service.on_replicas(partitions, lambda replicas: not backfill.pending(replicas, COLLECTION))

    async def _read_all(self, ranking: Ranking, partitions: list[int]) -> list[StoredMemory] | None:
        """Finds them by their ranking terms, which a new index leaves as they are. None if there are too many."""
        by_server = await self._scanner.run(partitions, partial(ranking.select, count=UNINDEXED_MAX + 1))
        keys = [DocumentKey(COLLECTION, rank.document) for ranks in by_server for rank in ranks]
        if len(keys) > UNINDEXED_MAX:
            return None
        read = await self._service.inspect_each(keys, read_stored, if_damaged=lambda _: [])
        return [stored for found in read.value for stored in found]

    async def _nearest(self, ranking: Ranking, query: PartQuery, count: int, among: set[str] | None = None) -> list[str]:
        if self._qdrant is not None and among is None:
            found = await self._qdrant.search(ranking.persona, ranking.user, query.vector, count, query.partitions)
            if found is not None:
                return found

        def scan(reader: Reader) -> list[str]:
            from agent.roleplay.chat.memories.similarity import nearest  # NumPy loads only if needed, and not on the event loop

            return nearest(reader, ranking.persona, ranking.user, query.vector, count + max(count // 4, 8), among)

        by_server = await self._scanner.run(query.partitions, scan, slow=True)
        return [name for names in by_server for name in names]


def _new_scan(query: PartQuery, topics: list[Topic]) -> MemoryScan:
    from agent.roleplay.chat.indexes.text_search import MemoryScan

    words = [word for topic in topics for word in topic.words] or query_words(query.text or "")
    excluded = [memory_model.filter_hashes({MEMORY_KEY: story})[0] for story in query.other_stories]
    return MemoryScan(words, memory_model.filter_hashes(query.where), excluded)


def _similar_count(query: PartQuery) -> int:
    return SIMILAR_FILTERED if query.where or query.other_stories else max(query.limit * COMBINED_CANDIDATES, SIMILAR_MIN)


def _choose(
    scan: MemoryScan, ranking: Ranking, query: PartQuery, topics: list[Topic], similarities: list[dict[str, float]], count: int
) -> tuple[Candidates, set[str] | None]:
    """Also returns the documents that pass the filter, if there is one. It blocks."""
    from agent.documents.search.relevance import best_first

    if query.text is None:
        scores = scan.ranks(ranking)
    elif query.is_for_prompt:
        scores = scan.prompt_scores(ranking, topics, similarities)
    else:
        scores = scan.search_scores(similarities)
    passes = scan.passing()
    best = {scan.names[row]: float(scores[row]) for row in best_first(scores * passes, count)}
    passing = set(compress(scan.names, passes)) if query.where else None
    text_scores = dict(zip(scan.names, scores.tolist(), strict=True)) if query.vector else best
    pins = tuple(scan.names[row] for row in scan.pinned(scores)) if query.is_for_prompt else ()
    return Candidates(list(best), text_scores, pins), passing


def _recall_from_copy(lore: LoreCopy, ranking: Ranking, query: PartQuery, topics: list[Topic]) -> RecallPart:
    """Return what the lore's owner would for a prompt. It blocks."""
    scan = _new_scan(query, topics).add_packed(lore.words, {})
    similarities = []
    if query.meaning is not None and lore.vectors is not None:
        similarities = lore.vectors.by_meaning({}, query.meaning, _similar_count(query))
    candidates, _ = _choose(scan, ranking, query, topics, similarities, query.limit)
    scored = {name: replace(lore.memories[name], score=score) for name, score in candidates.text_scores.items() if score}
    pins = [lore.memories[name] for name in candidates.pins]
    return RecallPart(list(scored.values()), {}, pins[:PINS_MAX], len(pins[PINS_MAX:]))


def _by_text(memories: list[StoredMemory], text_scores: dict[str, float], vector: bytes) -> list[Memory]:
    """Leaves out the memories that have neither one of the words nor a comparable embedding."""
    similarities = {}
    weight = 0.0
    if vector:
        similarities = {memory.id: memory.score or 0.0 for memory in _by_similarity(memories, vector)}
        weight = SIMILARITY_WEIGHT
    scored = []
    for stored in memories:
        text_score = text_scores.get(stored.key.id, 0.0)
        if text_score or stored.memory.id in similarities:
            similarity = similarities.get(stored.memory.id, 0.0)
            score = (1 - weight) * text_score + weight * similarity
            scored.append(replace(stored.memory, score=score))
    return scored


def _by_similarity(memories: Iterable[StoredMemory], query: bytes) -> list[Memory]:
    from agent.roleplay.chat.memories.similarity import cosines

    with_vectors = ((stored.memory, stored.vector()) for stored in memories)
    comparable = [(memory, vector) for memory, vector in with_vectors if len(vector) == len(query)]
    scores = cosines([vector for _, vector in comparable], query)
    return [replace(memory, score=score) for (memory, _), score in zip(comparable, scores, strict=True)]
