"""Chooses the messages to quote in a prompt from a user's index."""

from collections.abc import Iterator
from typing import Final

from agent.chat.search import relevance
from agent.chat.search.context_model import ContextQuery
from agent.chat.search.postings import Corpus, Hit, Wanted
from agent.chat.search.relevance import numpy
from agent.core.words import ABOUT_SPEAKER, ASKS, Word, terms_of

CANDIDATES_MAX: Final = 1024
BACKGROUND_CANDIDATES_MAX: Final = 16
"""The index does not know authors, so about half of these are the persona's."""
INTRODUCTIONS_MAX: Final = 4


def candidates(corpus: Corpus, query: ContextQuery, words: list[Word]) -> Iterator[tuple[Hit, int]]:
    """With their sizes in bytes, the best first. Leaves out the texts that the prompt already has."""
    if not words:
        return iter(())
    scores = corpus.scorer(Wanted(terms_of(words), [])).for_prompt(words)
    scores[relevance.find(corpus.messages["fingerprint"], query.fingerprints)] = 0.0
    sizes = corpus.messages["bytes"]
    scores[sizes == 0] = 0.0
    return ((corpus.hit(number, scores[number]), int(sizes[number])) for number in relevance.best_first(scores, CANDIDATES_MAX))


def background(corpus: Corpus, query: ContextQuery) -> list[Hit]:
    """Messages that are worth quoting whatever the question, the best first.

    Statements in the first person precede other statements, and those precede questions. Of equal ones the latest come first, except
    that the earliest few lead, because people introduce themselves once.
    """
    messages = corpus.messages
    is_statement = messages["traits"] & relevance.trait_bit(ASKS) == 0
    is_personal = messages["traits"] & relevance.trait_bit(ABOUT_SPEAKER) != 0
    ranks = 1 + is_statement.astype(int) + (is_statement & is_personal)
    ranks[messages["bytes"] == 0] = 0
    ranks[relevance.find(messages["fingerprint"], query.fingerprints)] = 0
    oldest_first = numpy.lexsort((messages["sequence"], messages["time"]))
    ranks = ranks[oldest_first]
    introductions = numpy.flatnonzero(ranks >= max(ranks.max(), 1))[:INTRODUCTIONS_MAX].tolist()
    latest = relevance.best_first(ranks, BACKGROUND_CANDIDATES_MAX)
    places = list(dict.fromkeys(introductions + latest))[:BACKGROUND_CANDIDATES_MAX]
    return [corpus.hit(int(oldest_first[place]), 0.0) for place in places]
