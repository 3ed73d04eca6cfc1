"""Recall by text and by metadata: a scan of one index row for each of the user's memories, which holds its terms.

A write therefore adds one row instead of one for each word. `memory_cache` keeps the rows as `PackedRows`, so a query sorts nothing but
its own matches.
"""

from collections.abc import Iterable, Mapping
from itertools import compress, repeat, zip_longest
from typing import Final

from agent.documents.interface.scans import Row
from agent.documents.search import relevance, words
from agent.documents.search.relevance import Array, Occurrences, Texts, numpy
from agent.documents.search.words import Word
from agent.roleplay.chat.indexes.memory_model import score
from agent.roleplay.chat.indexes.ranking import Ranking
from agent.roleplay.chat.personas.model import PINNED
from agent.roleplay.chat.scoring.prompt_scores import PromptScorer, closeness_of
from agent.roleplay.chat.scoring.topics import Topic

_KEY: Final = numpy.dtype([("user", ">u8"), ("time", ">f8"), ("importance", ">f8")])
UNMATCHED_MAX: Final = 5
"""A prompt also gets this many of the highest-ranked memories, whatever their words."""
TOPIC_ROWS_MAX: Final = 1000
"""Each topic of a long message proposes up to this many memories."""
_UNMATCHED_SCORE: Final = 1e-9
_BYTES_PER_ROW: Final = 250


def _inverse(permutation: Array) -> Array:
    inverse = numpy.empty_like(permutation)
    inverse[permutation] = numpy.arange(len(permutation))
    return inverse


class PackedRows:
    """Index rows, inverted so that a query finds its terms without a scan."""

    def __init__(self, pages: Iterable[list[Row]]) -> None:
        self.names: list[str] = []
        keys: list[bytes] = []
        data: list[bytes] = []
        for page in pages:
            for key, name, terms in page:
                keys.append(key)
                self.names.append(name)
                data.append(terms)
        self.rows = {name: row for row, name in enumerate(self.names)}
        self.keys = numpy.frombuffer(b"".join(keys), _KEY)
        self.lengths = numpy.fromiter(map(len, data), int) // 4
        self._postings = numpy.frombuffer(b"".join(data), "<u4").astype(numpy.uint64) << numpy.uint64(32)
        self._postings |= numpy.arange(len(data), dtype=numpy.uint64).repeat(self.lengths)
        self._postings.sort()
        self.traits = numpy.zeros(len(data), numpy.uint8)
        for trait in words.TRAITS:
            self.traits[self.rows_with(trait)] |= relevance.trait_bit(trait)
        self.size: int = self._postings.nbytes + _BYTES_PER_ROW * len(self.names)

    def rows_with(self, term: int) -> Array:
        """A row repeats if it has the term several times."""
        bounds = numpy.array([term << 32, term << 32 | 0xFFFFFFFF], numpy.uint64)
        start, end = self._postings.searchsorted(bounds)
        return self._postings[start:end].astype(numpy.uint32).astype(int)


class MemoryScan:
    """Collects the wanted terms of index rows. Its arrays follow the order of `names`."""

    def __init__(self, query: list[Word], filters: list[int], excluded: Iterable[int] = ()) -> None:
        self.names: list[str] = []
        self.query = query
        self._filters = filters
        self._excluded = list(excluded)
        self._wanted = [*words.terms_of(query), *filters, *self._excluded]
        self._keys: list[bytes] = []
        self._lengths: list[Array] = []
        self._traits: list[Array] = []
        self._found: list[Array] = []
        """Each number holds a row and one of its terms."""

    def add(self, pages: Iterable[list[Row]]) -> MemoryScan:
        """Each row has a key, a name and the terms."""
        for page in filter(None, pages):
            keys, names, data = zip(*page, strict=True)
            lengths = numpy.fromiter(map(len, data), int) // 4
            terms = numpy.frombuffer(b"".join(data), "<u4")
            found = relevance.find(terms, [*self._wanted, *words.TRAITS])
            rows: Array = lengths.cumsum().searchsorted(found, "right")
            found_terms = terms[found]
            traits = numpy.zeros(len(names), numpy.uint8)
            is_wanted = numpy.ones(len(found), bool)
            for trait in words.TRAITS:
                is_trait = found_terms == trait
                traits[rows[is_trait]] |= relevance.trait_bit(trait)
                is_wanted &= ~is_trait
            self._found.append((len(self.names) + rows[is_wanted]) << 32 | found_terms[is_wanted])
            self._traits.append(traits)
            self._lengths.append(lengths)
            self._keys += keys
            self.names += names
        return self

    def add_packed(self, packed: PackedRows, changes: Mapping[str, Row | None]) -> MemoryScan:
        """`changes` replace or remove rows, by name."""
        is_kept = numpy.ones(len(packed.names), bool)
        is_kept[[packed.rows[name] for name in changes if name in packed.rows]] = False
        numbers = len(self.names) + is_kept.cumsum() - 1
        for term in set(self._wanted):
            rows = packed.rows_with(term)
            self._found.append(numbers[rows[is_kept[rows]]] << 32 | term)
        self._lengths.append(packed.lengths[is_kept])
        self._traits.append(packed.traits[is_kept])
        is_whole = is_kept.all()  # new memories replace no row
        self._keys.append((packed.keys if is_whole else packed.keys[is_kept]).tobytes())
        self.names += packed.names if is_whole else compress(packed.names, is_kept.tolist())
        return self.add([[row for row in changes.values() if row is not None]])

    def passing(self) -> Array:
        """Whether each row has all terms of the filter, and no excluded one."""
        passes = numpy.ones(len(self.names), bool)
        for term in self._filters:
            passes &= self._have(term)
        for term in self._excluded:
            passes &= ~self._have(term)
        return passes

    def _all_found(self) -> Array:
        return numpy.concatenate([numpy.zeros(0, int), *self._found])

    def _have(self, term: int) -> Array:
        found = self._all_found()
        return numpy.bincount(found[found & 0xFFFFFFFF == term] >> 32, minlength=len(self.names)) > 0

    def _decoded_keys(self) -> Array:
        return numpy.frombuffer(b"".join(self._keys), _KEY)

    def ranks(self, ranking: Ranking) -> Array:
        """By importance and recency. All are above 0."""
        keys = self._decoded_keys()
        ages = (ranking.now - keys["time"]).clip(min=0.0)
        return score(keys["importance"], ages, ranking.half_life) + _UNMATCHED_SCORE

    def pinned(self, scores: Array) -> list[int]:
        """The passing rows of pinned memories, by these scores and then the latest first."""
        keys = self._decoded_keys()
        rows = numpy.flatnonzero(keys["importance"] >= PINNED)
        if not len(rows):
            return []
        rows = rows[self.passing()[rows]]
        ordered: list[int] = rows[numpy.lexsort((keys["time"][rows], scores[rows]))][::-1].tolist()
        return ordered

    def _scorer(self) -> tuple[PromptScorer, Array]:
        """Also returns each row's place in it, since it needs them by user and time."""
        keys = self._decoded_keys()
        order = numpy.lexsort((keys["time"], keys["user"]))
        places = _inverse(order)
        users = keys["user"][order]
        groups = (users != relevance.previous(users, users[0])).cumsum()
        traits = numpy.concatenate(self._traits)
        lengths = numpy.concatenate(self._lengths) / 2  # most words have two terms
        pairs, counts = numpy.unique(self._all_found(), return_counts=True)
        occurrences = Occurrences(pairs & 0xFFFFFFFF, places[pairs >> 32], counts)
        depths = numpy.arange(len(groups)) - groups.searchsorted(groups)
        return PromptScorer(Texts(lengths[order], groups, traits[order], depths), occurrences), places

    def _by_row(self, similarities: Mapping[str, float]) -> Array:
        return numpy.fromiter(map(similarities.get, self.names, repeat(0.0)), float, len(self.names))

    def search_scores(self, similarities: list[dict[str, float]]) -> Array:
        """`similarities` are by name, for each topic. Without embeddings there are none."""
        scorer, places = self._scorer()
        scores = scorer.for_search([word.stems for word in self.query])[places]
        return relevance.with_meaning(scores, self._by_row(similarities[0])) if similarities else scores

    def prompt_scores(self, ranking: Ranking, topics: list[Topic], similarities: list[dict[str, float]]) -> Array:
        scorer, places = self._scorer()
        passes = self.passing()
        ranks = self.ranks(ranking) * passes
        closenesses = [closeness_of(self._by_row(one) * passes)[_inverse(places)] for one in similarities[: len(topics)]]
        rankings = [scorer.for_prompt(topic.words, closeness)[places] * passes for topic, closeness in zip_longest(topics, closenesses)]
        scores = rankings[0]
        if len(topics) > 1:
            proposed = [relevance.best_first(one, TOPIC_ROWS_MAX) for one in rankings]
            merged = relevance.interleave(proposed, [topic.weight for topic in topics])
            scores = numpy.zeros(len(self.names))
            scores[list(merged)] = list(merged.values())
        scores[relevance.best_first(ranks, UNMATCHED_MAX)] += _UNMATCHED_SCORE
        return scores * ranks
