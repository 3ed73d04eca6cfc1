"""Finds what was said later about the people and things that a quoted statement names.

People state a fact in the words of the question, and its change in others: "I have a rabbit called Pim", and then "Pim died". Quoted
alone, the first would make the model confidently wrong.
"""

from collections import Counter, defaultdict
from itertools import compress, islice
from typing import Final, NamedTuple

from agent.chat.personas.context_model import ContextQuery, Passage
from agent.chat.scoring import relevance
from agent.chat.scoring.fingerprints import fingerprint
from agent.chat.scoring.relevance import Array, Occurrences, numpy
from agent.chat.search.corpus import Corpus
from agent.chat.search.postings import Hit
from agent.core.words import Word, asks, names_in, plain_words, sentences_of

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


def _weights(text: str, query: list[Word]) -> dict[int, float]:
    """Of the sentences that state something in the query's words."""
    asked = {word.root for word in query}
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
    found = (Statement(fingerprint(one.content), one.time, _weights(one.content, query)) for one in best_first[:PASSAGES_MAX])
    return list(islice((one for one in found if one.weights), STATEMENTS_MAX))


def _are_later(corpus: Corpus, numbers: Array, statement: Statement) -> Array:
    """The index rounds times to minutes, so the order of the messages decides between equal ones."""
    times = corpus.messages["time"][numbers]
    time = numpy.float32(statement.time)
    own = numbers[(corpus.messages["fingerprint"][numbers] == statement.fingerprint) & (times == time)]
    return (times > time) | ((times == time) & (numbers > own.max(initial=-1)))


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
        narrowed.append(statement._replace(weights=weights))
    return narrowed


def _mentions(corpus: Corpus, statement: Statement, found: Occurrences, is_quotable: Array) -> list[int]:
    """A rare name counts most, and of its mentions the latest."""
    weights = statement.weights
    rare_holders = _rare_holders(corpus)
    holders = Counter(found.terms.tolist())
    repeated = [term for term in weights if holders[term] > 1]
    naming = [term for term in repeated if weights[term] == NAME_WEIGHT or holders[term] <= rare_holders]
    if not naming:
        return []
    is_wanted = _are_later(corpus, found.texts, statement) & is_quotable
    numbers = found.texts[is_wanted]
    order = numpy.lexsort((numbers, corpus.messages["time"][numbers]))[::-1]
    latest_first: dict[int, list[int]] = defaultdict(list)
    for term, number in zip(found.terms[is_wanted][order].tolist(), numbers[order].tolist(), strict=True):
        latest_first[term].append(number)
    scores: dict[int, float] = {}
    for term in filter(latest_first.__contains__, naming):
        worth = weights[term] * relevance.rarity(holders[term], len(corpus.messages))
        for rank, number in enumerate(latest_first[term][:MENTIONS_PER_STATEMENT], 1):
            scores[number] = scores.get(number, 0.0) + worth / rank
    return sorted(scores, key=scores.__getitem__, reverse=True)[:MENTIONS_PER_STATEMENT]


def find(corpus: Corpus, query: ContextQuery, stated: list[Statement]) -> list[Hit]:
    """Those of the best statement first. One lookup in the corpus serves all statements."""
    stated = _with_likely_names(corpus, stated)
    found = corpus.occurrences([term for statement in stated for term in statement.weights])
    is_quotable = numpy.ones(len(found.texts), bool)
    is_quotable[relevance.find(corpus.fingerprints[found.texts], query.fingerprints)] = False
    numbers = [number for statement in stated for number in _mentions(corpus, statement, found, is_quotable)]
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
