"""Finds what was said later about the people and things that a quoted statement names.

People state a fact in the words of the question, and its change in others: "I have a rabbit called Pim", and then "Pim died". Quoted
alone, the first would make the model confidently wrong.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from itertools import compress, islice
from operator import neg
from typing import Final, NamedTuple

from agent.documents.search import relevance
from agent.documents.search.relevance import Occurrences, numpy
from agent.documents.search.words import Word, asks, names_in, plain_words, sentences_of
from agent.documents.text_index.postings import Hit
from agent.roleplay.chat.personas.context_model import ContextQuery, Passage
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.search.corpus import Corpus

STATEMENTS_MAX: Final = 4
PASSAGES_MAX: Final = 8
"""Only this many of the best passages are searched for statements."""
MENTIONS_PER_STATEMENT: Final = 2
NAME_WEIGHT: Final = 4.0
RARE_HOLDERS: Final = 4
"""A word without a capital names something if only this many messages have it, or one in a thousand."""
BUDGET_SHARE: Final = 0.15
_SEARCHED_LENGTH_MAX: Final = 4000
_ESTIMATE_MARGIN: Final = 8
"""`Corpus.holders` may count a message this often."""


class Statement(NamedTuple):
    fingerprint: int
    time: float
    weights: dict[int, float]
    """By the terms that may name something."""


def _weights(text: str, asked: set[int]) -> dict[int, float]:
    """Weigh the other words of the sentences that state something with one of the query's roots."""
    weights: dict[int, float] = {}
    for sentence in sentences_of(text[:_SEARCHED_LENGTH_MAX]):
        words = [] if asks(sentence) else plain_words(sentence)
        if not asked.isdisjoint([word.root for word in words]):
            capitalized = " ".join(names_in(sentence))
            names = {word.root for word in plain_words(capitalized)} if capitalized else set()
            others = [word for word in words if word.root not in asked]
            weights |= {word.stems[0]: NAME_WEIGHT if word.root in names else 1.0 for word in others}
    return weights


def statements(best_first: list[Passage], query: list[Word]) -> list[Statement]:
    asked = {word.root for word in query}
    found = (
        Statement(fingerprint(passage.content), passage.time, weights)
        for passage in best_first[:PASSAGES_MAX]
        if (weights := _weights(passage.content, asked))
    )
    return list(islice(found, STATEMENTS_MAX))


def _rare_holders(corpus: Corpus) -> int:
    return max(RARE_HOLDERS, len(corpus.messages) // 1000)


def _with_likely_names(corpus: Corpus, found: list[Statement]) -> list[Statement]:
    """Drops the common words, whose occurrences would be many."""
    terms = [term for statement in found for term in statement.weights]
    is_rare = corpus.holders(terms) <= _ESTIMATE_MARGIN * _rare_holders(corpus)
    rare = set(compress(terms, is_rare.tolist()))
    narrowed = []
    for statement in found:
        weights = {term: weight for term, weight in statement.weights.items() if weight == NAME_WEIGHT or term in rare}
        narrowed.append(Statement(statement.fingerprint, statement.time, weights))
    return narrowed


class _Mentions:
    """The occurrences of all statements' terms, the latest first. A *place* is an index into that order.

    The index rounds times to minutes, so the order of the messages decides between equal ones.
    """

    def __init__(self, corpus: Corpus, found: Occurrences, in_prompt: set[int]) -> None:
        self._corpus = corpus
        self._in_prompt = in_prompt
        times = corpus.messages["time"][found.texts]
        order = numpy.lexsort((found.texts, times))[::-1]
        numbers = found.texts[order]
        self._numbers: list[int] = numbers.tolist()
        self._times: list[float] = times[order].tolist()
        self._fingerprints: list[int] = corpus.fingerprints[numbers].tolist()
        self._places: dict[int, list[int]] = defaultdict(list)
        for place, term in enumerate(found.terms[order].tolist()):
            self._places[term].append(place)

    def _place_of(self, statement: Statement) -> int:
        """Return the first place that is not later than the statement."""
        time = float(numpy.float32(statement.time))
        start = bisect_left(self._times, -time, key=neg)
        end = bisect_right(self._times, -time, key=neg)
        try:
            return self._fingerprints.index(statement.fingerprint, start, end)
        except ValueError:
            return end

    def after(self, statement: Statement) -> list[int]:
        """Return the best later messages. A rare name counts most, and of its mentions the latest."""
        rare_holders = _rare_holders(self._corpus)
        end = self._place_of(statement)
        scores: dict[int, float] = defaultdict(float)
        for term, weight in statement.weights.items():
            places = self._places[term]
            is_naming = len(places) > 1 and (weight == NAME_WEIGHT or len(places) <= rare_holders)
            if not is_naming or places[0] >= end:
                continue
            worth = weight * float(relevance.rarity(len(places), len(self._corpus.messages)))
            later = [one for one in places if one < end and self._fingerprints[one] not in self._in_prompt]
            for rank, place in enumerate(later[:MENTIONS_PER_STATEMENT], 1):
                scores[self._numbers[place]] += worth / rank
        return sorted(scores, key=scores.__getitem__, reverse=True)[:MENTIONS_PER_STATEMENT]


def find(corpus: Corpus, query: ContextQuery, stated: list[Statement]) -> list[Hit]:
    """Those of the best statement first. One lookup in the corpus serves all statements."""
    stated = _with_likely_names(corpus, stated)
    found = corpus.occurrences([term for statement in stated for term in statement.weights])
    mentions = _Mentions(corpus, found, set(query.fingerprints))
    numbers = [number for statement in stated for number in mentions.after(statement)]
    return [corpus.hit(number, 0.0) for number in dict.fromkeys(numbers)]


def merged(best_first: list[Passage], mentions: list[Passage], budget_bytes: int) -> list[Passage]:
    """The mentions follow the first passages, so that they stay when the prompt has room for fewer. The first always counts."""
    room = BUDGET_SHARE * budget_bytes
    kept = []
    for mention in mentions:
        if room > 0:
            kept.append(mention)
            room -= len(mention.content.encode())
    by_text: dict[str, Passage] = {}
    for passage in [*best_first[:STATEMENTS_MAX], *kept, *best_first[STATEMENTS_MAX:]]:
        by_text.setdefault(passage.content, passage)
    return list(by_text.values())
