"""Recall by text and by metadata: a scan of one index row for each of the user's memories, which holds its terms.

Retention bounds a user's memories, so the scan is short, and a write adds one row instead of one for each word.
"""

from collections.abc import Iterable
from typing import Final

from agent.chat import relevance
from agent.chat.memory_model import score
from agent.chat.ranking import Ranking
from agent.chat.relevance import Array, Occurrences, Scorer, Texts, numpy
from agent.core import words
from agent.core.words import Word
from agent.documents.storage.database import Row

_KEY: Final = numpy.dtype([("user", ">u8"), ("time", ">f8"), ("importance", ">f8")])
UNMATCHED_MAX: Final = 5
"""A prompt also gets this many of the highest-ranked memories, whatever their words."""
_UNMATCHED_SCORE: Final = 1e-9


class MemoryScan:
    """Collects the wanted terms of index rows. Its arrays follow the order of `names`."""

    def __init__(self, query: list[Word], filters: list[int]) -> None:
        self.names: list[str] = []
        self._query = query
        self._filters = filters
        self._wanted = [*words.terms_of(query), *filters, *words.TRAITS]
        self._keys: list[bytes] = []
        self._lengths: list[Array] = []
        self._found: list[Array] = []
        """Each number holds a row and one of its terms."""

    def add(self, pages: Iterable[list[Row]]) -> "MemoryScan":
        """Each row has a key, a name and the terms."""
        for page in filter(None, pages):
            keys, names, data = zip(*page, strict=True)
            lengths = numpy.fromiter(map(len, data), int) // 4
            terms = numpy.frombuffer(b"".join(data), "<u4")
            found = relevance.find(terms, self._wanted)
            rows = len(self.names) + lengths.cumsum().searchsorted(found, "right")
            self._found.append(rows << 32 | terms[found])
            self._lengths.append(lengths)
            self._keys += keys
            self.names += names
        return self

    def include(self, other: "MemoryScan") -> None:
        self._found += [found + (len(self.names) << 32) for found in other._found]
        self._lengths += other._lengths
        self._keys += other._keys
        self.names += other.names

    def passing(self) -> Array:
        """Whether each row has all terms of the filter."""
        passes = numpy.ones(len(self.names), bool)
        for term in self._filters:
            passes &= self._have(term)
        return passes

    def _have(self, term: int) -> Array:
        found = numpy.concatenate(self._found)
        return numpy.bincount(found[found & 0xFFFFFFFF == term] >> 32, minlength=len(self.names)) > 0

    def _decoded_keys(self) -> Array:
        return numpy.frombuffer(b"".join(self._keys), _KEY)

    def ranks(self, ranking: Ranking) -> Array:
        """By importance and recency. All are above 0."""
        keys = self._decoded_keys()
        ages = (ranking.now - keys["time"]).clip(min=0.0)
        return score(keys["importance"], ages, ranking.half_life) + _UNMATCHED_SCORE

    def _scorer(self) -> tuple[Scorer, Array]:
        """Also returns each row's place in it, since it needs them by user and time."""
        keys = self._decoded_keys()
        order = numpy.lexsort((keys["time"], keys["user"]))
        places = order.argsort(kind="stable")
        _, groups = numpy.unique(keys["user"][order], return_inverse=True)
        traits: Array = sum(self._have(trait) * relevance.trait_bit(trait) for trait in words.TRAITS)
        lengths = numpy.concatenate(self._lengths) / 2  # most words have two terms
        pairs, counts = numpy.unique(numpy.concatenate(self._found), return_counts=True)
        occurrences = Occurrences(pairs & 0xFFFFFFFF, places[pairs >> 32], counts)
        return Scorer(Texts(lengths[order], groups, traits[order]), occurrences), places

    def search_scores(self) -> Array:
        scorer, places = self._scorer()
        return scorer.for_search([word.stems for word in self._query])[places]

    def prompt_scores(self, ranking: Ranking) -> Array:
        scorer, places = self._scorer()
        ranks = self.ranks(ranking)
        scores = scorer.for_prompt(self._query)[places]
        scores[relevance.best_first(ranks, UNMATCHED_MAX)] += _UNMATCHED_SCORE
        return scores * ranks
