"""Scores texts for a query.

Scores are BM25, with statistics from the searched texts alone. An answer often lacks the words of its question, so a text also counts a
share of the words of those just before and after it. With embeddings, its rank by meaning counts too.
"""

import os
from collections.abc import Callable
from operator import itemgetter
from typing import Any, Final, NamedTuple

from agent.documents.search import words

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
SEARCH_SIMILARITY_MIN: Final = 0.2
"""A search returns no less similar text, unless it has one of the words."""
NEIGHBOURS: Final = numpy.array([0.2, 0.4, 1.0, 0.4, 0.2])
_FEW_TERMS: Final = 1024


class Texts(NamedTuple):
    """All that is searched. Each array has one item for each text, in the order of their writing."""

    lengths: Array
    groups: Array
    """Ascending numbers. Texts of different groups, such as conversations, are no neighbours."""
    traits: Array
    """A bit for each of `words.TRAITS`."""
    depths: Array
    """How many texts precede each in its conversation or sitting."""


class Occurrences(NamedTuple):
    """Where the query's terms are. Each array has one item for each pair of a term and a text."""

    terms: Array
    texts: Array
    counts: Array


class Population(NamedTuple):
    """Gives the rarity of words when the scored texts are only a shortlist."""

    size: int
    holders: Callable[[Array], Array]
    """The number of texts that have each of some terms."""


class _Matches(NamedTuple):
    """Each array has one item for each pair of a query's word and a text that has it, sorted by word and then by text."""

    words: Array
    texts: Array
    frequencies: Array
    holders: Array
    """The number of texts that have the word."""
    rarities: Array
    """The word's share of the query's weight."""


def trait_bit(trait: int) -> int:
    return 1 << words.TRAITS.index(trait)


def find(terms: Array, wanted: list[int]) -> Array:
    """The indexes of the wanted terms. Among many, a table of their high bits rules out most others at once."""
    ordered = numpy.array(sorted(wanted), numpy.uint32)
    if wanted and len(terms) <= _FEW_TERMS:
        return (ordered.take(ordered.searchsorted(terms), mode="clip") == terms).nonzero()[0]
    table = numpy.zeros(1 << 16, bool)
    table[[term >> 16 for term in wanted]] = True
    high_bits = terms[:, None].view("<u2")[:, 1]
    likely = numpy.flatnonzero(table.take(high_bits, mode="wrap"))
    return likely[ordered.take(ordered.searchsorted(terms[likely]), mode="clip") == terms[likely]]


def ranges(starts: Array, sizes: Array) -> Array:
    """All indexes of these ranges."""
    shifts = (starts - (sizes.cumsum() - sizes)).repeat(sizes)
    return numpy.arange(len(shifts)) + shifts


def previous(values: Array, first: int) -> Array:
    """Return the item before each, and `first` for the first. NumPy's `roll` and `diff` cost several times as much."""
    shifted = values.copy()
    shifted[1:] = values[:-1]
    shifted[:1] = first
    return shifted


def rarity(holders: Array, count: int) -> Array:
    """BM25's inverse document frequency."""
    return numpy.log1p((count - holders + 0.5) / (holders + 0.5))


def most_holders(spellings: list[tuple[int, ...]], holders: Callable[[Array], Array]) -> Array:
    """For each word, the holders of its commonest term."""
    if not spellings:
        return numpy.zeros(0, int)
    sizes = numpy.array(list(map(len, spellings)))
    return numpy.maximum.reduceat(holders([term for word in spellings for term in word]), sizes.cumsum() - sizes)


def interleave(rankings: list[list[int]], weights: list[float]) -> dict[int, float]:
    """Scores that merge several rankings of the same texts, the best first. Each gets places in proportion to its weight."""
    if len(rankings) == 1:
        return {text: weights[0] / rank for rank, text in enumerate(rankings[0], 1)}
    scored = [(weight / rank, text) for texts, weight in zip(rankings, weights, strict=True) for rank, text in enumerate(texts, 1)]
    merged: dict[int, float] = {}
    for score, text in sorted(scored, key=itemgetter(0), reverse=True):
        merged.setdefault(text, score)
    return merged


def with_meaning(search_scores: Array, similarities: Array) -> Array:
    """A search's scores, of which words and meaning each give half."""
    is_found = (search_scores > 0) | (similarities >= SEARCH_SIMILARITY_MIN)
    return is_found * (search_scores + similarities.clip(0.0, 1.0)) / 2


class Scorer:
    """There must be at least one text."""

    def __init__(self, texts: Texts, occurrences: Occurrences, population: Population | None = None) -> None:
        self._texts = texts
        self._population = population
        self._occurrences = occurrences
        terms = occurrences.terms.astype(int)
        self._by_term = (terms * len(texts.lengths) + occurrences.texts).argsort()
        """Within a term, by text."""
        self._sorted_terms = terms[self._by_term]
        self._count = len(texts.lengths)
        self._places = numpy.arange(self._count) + REACH * (texts.groups + 1)
        self._width = int(self._places[-1]) + REACH + 1
        self._mean_length = max(int(texts.lengths.sum()) / self._count, 1.0)

    def _rows_of(self, spellings: list[tuple[int, ...]]) -> tuple[Array, Array]:
        """The word and the occurrence of each match. A text counts once, however many of a word's spellings it has."""
        terms = numpy.array([term for word in spellings for term in word], int)
        starts = self._sorted_terms.searchsorted(terms)
        sizes = self._sorted_terms.searchsorted(terms, "right") - starts
        rows = self._by_term[ranges(starts, sizes)]
        word_numbers = numpy.arange(len(spellings)).repeat(list(map(len, spellings))).repeat(sizes)
        if all(len(word) == 1 for word in spellings):
            return word_numbers, rows
        _, firsts = numpy.unique(word_numbers * self._count + self._occurrences.texts[rows], return_index=True)
        return word_numbers[firsts], rows[firsts]

    def _matches(self, spellings: list[tuple[int, ...]], words_max: int | None = None) -> _Matches:
        """`spellings` has the terms that stand for each word. With `words_max`, only the rarest words count."""
        found = self._occurrences
        word_numbers, rows = self._rows_of(spellings)
        if self._population is None:
            holders = numpy.bincount(word_numbers, minlength=len(spellings))
            rarities = rarity(holders, self._count)
        else:
            holders = most_holders(spellings, self._population.holders)
            rarities = rarity(holders, self._population.size)
        if words_max is not None:
            rarities[holders == 0] = 0.0
        if words_max is not None and len(spellings) > words_max:
            by_rarity = holders.argsort(kind="stable")
            rarities[by_rarity[holders[by_rarity] > 0][words_max:]] = 0.0
            counts = rarities[word_numbers] > 0
            word_numbers, rows = word_numbers[counts], rows[counts]
        rarities /= rarities.sum() or 1.0
        texts = found.texts[rows]
        norms = 1 - LENGTH_WEIGHT + LENGTH_WEIGHT * self._texts.lengths[texts] / self._mean_length
        return _Matches(word_numbers, texts, found.counts[rows] / norms, holders[word_numbers], rarities[word_numbers])

    def _bm25(self, matches: _Matches, *kernels: Array) -> list[Array]:
        """Score each text from 0 to 1, for each kernel.

        A kernel has the shares that a text gives to those around it. All have the same length.
        """
        far = (len(kernels[0]) - len(NEIGHBOURS)) // 2
        if far <= 0:
            return self._spread(matches, *kernels)
        is_common = matches.holders > max(COMMON_HOLDERS, self._count // 100)
        if not numpy.count_nonzero(is_common):
            return self._spread(matches, *kernels)
        narrow = [kernel[far:-far] for kernel in kernels]
        common = self._spread(_Matches(*(column[is_common] for column in matches)), *narrow)
        rare = self._spread(_Matches(*(column[~is_common] for column in matches)), *kernels)
        return list(map(numpy.add, common, rare, strict=False))

    def _own_bm25(self, matches: _Matches) -> Array:
        """Score each text by its own words alone."""
        scores = matches.rarities * matches.frequencies / (matches.frequencies + SATURATION)
        return numpy.bincount(matches.texts, scores, self._count)

    def _spread(self, matches: _Matches, *kernels: Array) -> list[Array]:
        """Sum all words in one array, in which the gaps between their matches are cut out."""
        if not len(matches.texts):
            return [numpy.zeros(self._count) for _ in kernels]
        span = len(kernels[0])
        places = self._places[matches.texts]
        steps = numpy.arange(span)[:, None]
        positions = matches.words * self._width + places
        gaps = positions - previous(positions, 0)
        slots = steps + numpy.minimum(gaps, span).cumsum()
        receivers = (places + (steps - span // 2)).ravel()
        by_kernel = []
        for kernel in kernels:
            shares = kernel[:, None] * matches.frequencies
            summed = numpy.bincount(slots.ravel(), shares.ravel())[slots]
            scores = matches.rarities * shares / (summed + SATURATION)
            by_kernel.append(numpy.bincount(receivers, scores.ravel(), self._width)[self._places])
        return by_kernel

    def for_search(self, spellings: list[tuple[int, ...]]) -> Array:
        """From 0 to 1, given the terms that stand for each word. 0 for a text that has none itself."""
        matches = self._matches(spellings)
        (nearby,) = self._bm25(matches, NEIGHBOURS)
        return nearby * (self._own_bm25(matches) > 0)


def best_first(scores: Array, limit: int | None = None) -> list[int]:
    """The indexes of the scores above 0. Of equal ones, the later comes first."""
    found = (scores > 0).nonzero()[0]
    if limit is not None and 0 < limit < len(found):
        found = found[scores[found] >= numpy.partition(scores[found], -limit)[-limit]]
    order: list[int] = found[scores[found].argsort(kind="stable")[::-1][:limit]].tolist()
    return order
