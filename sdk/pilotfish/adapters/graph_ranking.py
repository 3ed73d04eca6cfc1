"""Orders LangGraph's items by how well their words match a query, with BM25."""

import math
import re
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

BEST_MATCHES: Final = 7
NEWEST: Final = 3
"""These follow the best matches, so LangGraph's default page of ten always has what was just stored."""
_STEM_LENGTH: Final = 5
_K1: Final = 1.2
_B: Final = 0.75
_UNSPACED: Final = "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3040-\u30ff\u3400-\u9fff\uac00-\ud7af"
"""Scripts that put no spaces around words, or attach particles to them."""
_MARKS: Final = "\u0300-\u036f\u0900-\u0963\u0966-\u0dff"
"""With the Indic scripts, whose vowel signs do not count as letters."""
_RUNS: Final = re.compile(rf"([{_UNSPACED}]+)|((?:[^\W_{_UNSPACED}]|[{_MARKS}])+)")


def terms_of(value: object) -> Counter[str]:
    """The terms of the strings and numbers in a JSON value."""
    return Counter(_terms(value))


def _terms(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for member in value:
            yield from _terms(member)
    elif value is not None:
        for unspaced, word in _RUNS.findall(unicodedata.normalize("NFKC", str(value)).casefold()):
            if word:
                yield word
                yield word.removesuffix("s")[:_STEM_LENGTH] + "*"  # a stem that needs no knowledge of the language
            for start in range(len(unspaced)):
                yield from {unspaced[start], unspaced[start : start + 2]}


def rank(query: str, items: Sequence[Counter[str]]) -> list[tuple[int, float]]:
    """The index and score of each item, best first. `items` are their terms, newest first."""
    scores = _scores(terms_of(query), items)
    by_score = sorted(range(len(items)), key=lambda index: -scores[index])
    best = by_score[:BEST_MATCHES]
    newest = [index for index in range(min(NEWEST, len(items))) if index not in best]
    return [(index, scores[index]) for index in dict.fromkeys([*best, *newest, *by_score])]


def _scores(query: Counter[str], items: Sequence[Counter[str]]) -> list[float]:
    matches = [query.keys() & terms.keys() for terms in items]
    item_counts = Counter(term for matched in matches for term in matched)
    rarity = {term: math.log(1 + (len(items) - count + 0.5) / (count + 0.5)) for term, count in item_counts.items()}
    lengths = [terms.total() for terms in items]
    total_length = sum(lengths) or 1
    scores = []
    for terms, matched, length in zip(items, matches, lengths, strict=True):
        damping = _K1 * (1 - _B + _B * length * len(items) / total_length)
        scores.append(math.fsum(rarity[term] * terms[term] * (_K1 + 1) / (terms[term] + damping) for term in matched))
    return scores
