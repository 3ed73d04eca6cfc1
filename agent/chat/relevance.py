"""Scores memories or messages for a query.

Scores are BM25, with statistics from the searched texts alone. An answer often lacks the words of its question, so a text also counts a
share of the words of those just before and after it.
"""

import math
import os
from typing import Any, Final, NamedTuple

from agent.core import words
from agent.core.words import Word

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # NumPy would otherwise start a thread for each core of the node

import numpy as numpy  # the other modules of search take it from here, after that setting

Array = Any
SATURATION: Final = 1.2
LENGTH_WEIGHT: Final = 0.3
"""BM25's k1 and b. The texts are short, and a longer one usually does say more."""
REACH: Final = 8
"""A topic lasts for about this many messages in each direction."""
COMMON_HOLDERS: Final = 128
"""A word in more texts than this, and in over 1% of all, marks no topic. Not spreading it saves most of the work."""
PROMPT_WORDS_MAX: Final = 24
"""Only the rarest words of a long message select the quotes."""
_ALONE: Final = numpy.ones(1)
_NEIGHBOURS: Final = numpy.array([0.2, 0.4, 1.0, 0.4, 0.2])
_TOPIC: Final = numpy.ones(2 * REACH + 1)
_NEARBY: Final = numpy.pad(_NEIGHBOURS, REACH - 2) + 0.07 * _TOPIC
_WEIGHTS: Final = {
    "words": 2.5,
    "roots": 3.8,
    "topic": 1.6,
    "has_word": 2.1,
    "answers_match": 1.1,
    "answers": 0.3,
    "asks": -0.5,
    "about_speaker": 0.4,
    "about_listener": -0.55,
    "has_detail": 0.6,
    "has_time": 0.65,
    "length": -0.85,
    "depth": -0.15,
}
"""A linear model of a quote's worth for its size. See docs/benchmarks/completions.md."""
_DEPTH_MAX: Final = 30


class Texts(NamedTuple):
    """All that is searched. Each array has one item for each text, in the order of their writing."""

    lengths: Array
    groups: Array
    """Ascending numbers. Texts of different groups, such as conversations, are no neighbours."""
    traits: Array
    """A bit for each of `words.TRAITS`."""

    def have(self, trait: int) -> Array:
        return self.traits & trait_bit(trait) != 0


class Occurrences(NamedTuple):
    """Where the query's terms are. Each array has one item for each pair of a term and a text."""

    terms: Array
    texts: Array
    counts: Array


class _Column(NamedTuple):
    """One word of the query."""

    texts: Array
    frequencies: Array


def trait_bit(trait: int) -> int:
    return 1 << words.TRAITS.index(trait)


def find(terms: Array, wanted: list[int]) -> Array:
    """The indexes of the wanted terms. A table of their high bits rules out most others at once."""
    table = numpy.zeros(1 << 16, bool)
    table[[term >> 16 for term in wanted]] = True
    high_bits = terms[:, None].view("<u2")[:, 1]
    likely = numpy.flatnonzero(table[high_bits])
    ordered = numpy.sort(numpy.array(wanted, numpy.uint32))
    return likely[ordered.take(ordered.searchsorted(terms[likely]), mode="clip") == terms[likely]]


def _scaled(scores: Array) -> Array:
    return scores / (scores.max() or 1.0)


class Scorer:
    """There must be at least one text."""

    def __init__(self, texts: Texts, occurrences: Occurrences) -> None:
        self._texts = texts
        self._occurrences = occurrences
        order = occurrences.terms.argsort()
        terms, starts = numpy.unique(occurrences.terms[order], return_index=True)
        self._rows = dict(zip(terms.tolist(), numpy.split(order, starts[1:]), strict=False))
        self._count = len(texts.lengths)
        self._places = numpy.arange(self._count) + REACH * (texts.groups + 1)
        self._norms = 1 - LENGTH_WEIGHT + LENGTH_WEIGHT * texts.lengths / max(texts.lengths.mean(), 1.0)

    def _column(self, spellings: tuple[int, ...]) -> _Column:
        found = self._occurrences
        parts = [self._rows[term] for term in spellings if term in self._rows]
        rows = numpy.concatenate(parts) if parts else numpy.arange(0)
        if len(parts) > 1:  # a text counts once, however many spellings it has
            _, firsts = numpy.unique(found.texts[rows], return_index=True)
            rows = rows[firsts]
        texts = found.texts[rows]
        return _Column(texts, found.counts[rows] / self._norms[texts])

    def _bm25(self, columns: list[_Column], kernel: Array) -> Array:
        """From 0 to 1. `kernel` has the shares that a text gives to those around it."""
        offsets = numpy.arange(len(kernel)) - len(kernel) // 2
        close = abs(offsets) <= len(_NEIGHBOURS) // 2
        scores = numpy.zeros(self._places[-1] + REACH + 1)
        frequencies = numpy.zeros_like(scores)
        total = 0.0
        for column in columns:
            holders = len(column.texts)
            rarity = math.log(1 + (self._count - holders + 0.5) / (holders + 0.5))
            used = close if holders > max(COMMON_HOLDERS, self._count // 100) else slice(None)
            reached = (self._places[column.texts, None] + offsets[used]).ravel()
            numpy.add.at(frequencies, reached, (column.frequencies[:, None] * kernel[used]).ravel())
            summed = frequencies[reached]
            scores[reached] += rarity * summed / (summed + SATURATION)  # a repeated index counts once
            frequencies[reached] = 0.0
            total += rarity
        return scores[self._places] / (total or 1.0)

    def for_search(self, spellings: list[tuple[int, ...]]) -> Array:
        """From 0 to 1, given the terms that stand for each word. 0 for a text that has none itself."""
        columns = list(map(self._column, spellings))
        return self._bm25(columns, _NEIGHBOURS) * (self._bm25(columns, _ALONE) > 0)

    def for_prompt(self, query: list[Word]) -> Array:
        """From 0 to 1: how much each text deserves its room in a prompt. 0 if none near it has one of the words."""
        features = self.features(query)
        worth: Array = sum(weight * features[name] for name, weight in _WEIGHTS.items())
        return numpy.exp(worth - worth.max()) * (features["topic"] + features["roots"] > 0)

    def features(self, query: list[Word]) -> dict[str, Array]:
        texts = self._texts
        stems = self._rarest([word.stems for word in query])
        roots = self._rarest([(root,) for root in {word.root for word in query}])
        own = _scaled(self._bm25(stems, _ALONE))
        sizes = numpy.bincount(texts.groups)
        depths = numpy.arange(self._count) - numpy.repeat(sizes.cumsum() - sizes, sizes)
        answers = numpy.roll(texts.have(words.ASKS), 1) & (depths > 0)
        return {
            "words": _scaled(self._bm25(stems, _NEARBY)),
            "roots": _scaled(self._bm25(roots, _NEARBY)),
            "topic": _scaled(self._bm25(stems, _TOPIC)),
            "has_word": own > 0,
            "answers_match": numpy.roll(own, 1) * answers,
            "answers": answers,
            "about_speaker": texts.have(words.ABOUT_SPEAKER),
            "about_listener": texts.have(words.ABOUT_LISTENER),
            "asks": texts.have(words.ASKS),
            "has_detail": texts.have(words.HAS_DETAIL),
            "has_time": texts.have(words.HAS_TIME),
            "length": numpy.log1p(texts.lengths, dtype=float),
            "depth": numpy.log1p(depths.clip(max=_DEPTH_MAX)),  # people bring their news at the start of a chat
        }

    def _rarest(self, spellings: list[tuple[int, ...]]) -> list[_Column]:
        columns = [column for column in map(self._column, spellings) if len(column.texts)]
        return sorted(columns, key=lambda column: len(column.texts))[:PROMPT_WORDS_MAX]


def best_first(scores: Array, limit: int | None = None) -> list[int]:
    """The indexes of the scores above 0. Of equal ones, the later comes first."""
    found = numpy.flatnonzero(scores)
    if limit is not None and 0 < limit < len(found):
        found = found[scores[found] >= numpy.partition(scores[found], -limit)[-limit]]
    order: list[int] = found[scores[found].argsort(kind="stable")[::-1][:limit]].tolist()
    return order
