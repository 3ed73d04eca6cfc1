"""Chooses the messages to quote in a prompt from a user's index."""

from collections.abc import Iterator
from itertools import zip_longest
from typing import Final

from agent.documents.search import relevance, vectors
from agent.documents.search.meaning import Meaning
from agent.documents.search.relevance import Array, Occurrences, numpy
from agent.documents.search.vectors import VectorSet
from agent.documents.search.words import ABOUT_SPEAKER, ASKS, Word, terms_of
from agent.documents.text_index.postings import Hit
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.context_model import ContextQuery
from agent.roleplay.chat.scoring import early_statements
from agent.roleplay.chat.scoring.periods import Period
from agent.roleplay.chat.scoring.prompt_scores import CLOSE_TEXTS_MAX, PROMPT_WORDS_MAX, closeness_of
from agent.roleplay.chat.scoring.topics import Topic
from agent.roleplay.chat.search.corpus import Corpus

CANDIDATES_MAX: Final = 1024
SHORTLIST_FROM: Final = 4096
"""In a corpus with more messages, only those around the best matches of words and of meaning are scored."""
SEEDS_MAX: Final = 128
SEED_POSTINGS_MAX: Final = 20_000
BACKGROUND_CANDIDATES_MAX: Final = 16
"""The index does not know authors, so about half of these are the persona's."""
PERIOD_WEIGHT: Final = 5
"""For a question about a time's talk, this many quotes are from that time for each other one."""
ONGOING_S: Final = 1800
ZONE_S: Final = 12 * 3600
"""Days are in UTC. If one is empty, the user's own may be meant, which begins within this time."""
INTRODUCTIONS_MAX: Final = 4


def _rarest(corpus: Corpus, words: list[Word]) -> list[Word]:
    """Those that the corpus has. In a large one, very common words are left out, which bounds the postings to read."""
    spellings = [word.stems for word in words] + [(word.root,) for word in words]
    holders, relatives = relevance.most_holders(spellings, corpus.holders).reshape(2, -1)
    order = numpy.lexsort((holders, holders == 0))
    order = order[(holders + relatives)[order] > 0][: 2 * PROMPT_WORDS_MAX]
    if len(corpus.messages) > SHORTLIST_FROM:
        is_affordable = (holders + relatives)[order].cumsum() <= SEED_POSTINGS_MAX
        order = order[: max(is_affordable.sum(), 1)]
    return [words[index] for index in order.tolist()]


def _shortlist(corpus: Corpus, found: Occurrences, closeness: Array | None, in_prompt: Array) -> Array:
    starts = numpy.flatnonzero(numpy.diff(found.terms, prepend=-1))  # a term's occurrences come in a few stretches
    rarities = relevance.rarity(corpus.holders(found.terms[starts]), len(corpus.messages))
    by_words = numpy.bincount(found.texts, rarities.repeat(numpy.diff(starts, append=len(found.terms))), len(corpus.messages))
    by_words[in_prompt] = 0
    seeds = relevance.best_first(by_words, SEEDS_MAX)
    if closeness is not None:
        seeds += relevance.best_first(closeness, SEEDS_MAX)
    return corpus.around(numpy.array(seeds, int))


def _ranking(corpus: Corpus, topic: Topic, closeness: Array | None, in_prompt: Array) -> list[int]:
    """The numbers of the best messages for one topic."""
    words = _rarest(corpus, topic.words)
    found = corpus.occurrences(terms_of(words))
    if len(corpus.messages) <= SHORTLIST_FROM:
        numbers = numpy.arange(len(corpus.messages))
        scorer = corpus.scorer(found)
    elif len(numbers := _shortlist(corpus, found, closeness, in_prompt)):
        scorer = corpus.scorer(found, numbers)
    else:
        return []
    scores = scorer.for_prompt(words, None if closeness is None else closeness[numbers])
    is_in_prompt = numpy.zeros(len(corpus.messages), bool)
    is_in_prompt[in_prompt] = True
    scores[is_in_prompt[numbers] | (corpus.messages["bytes"][numbers] == 0)] = 0.0
    best: list[int] = numbers[relevance.best_first(scores, CANDIDATES_MAX)].tolist()
    is_counted = numpy.isin(found.terms, [word.stems[0] for word in words]) & ~is_in_prompt[found.texts]
    messages = corpus.messages
    return early_statements.promoted(best, found.terms[is_counted], found.texts[is_counted], messages["time"], messages["traits"])


def _closeness(corpus: Corpus, query: ContextQuery, vector_sets: list[VectorSet], vector: Array) -> Array:
    nearest = vectors.nearest(vector_sets, vector, CLOSE_TEXTS_MAX, query.fingerprints)
    return corpus.similarities(nearest._replace(similarities=closeness_of(nearest.similarities)))


def _within(corpus: Corpus, query: ContextQuery, period: Period, in_prompt: Array) -> Array:
    """Return the numbers of the period's messages that the prompt lacks."""
    times = corpus.messages["time"]
    is_quotable = corpus.messages["bytes"] > 0
    is_quotable[in_prompt] = False
    if not period.is_last_sitting:
        distances = numpy.maximum(period.start - times, times - period.end)
        found = numpy.flatnonzero(is_quotable & (distances <= 0))
        return found if len(found) else numpy.flatnonzero(is_quotable & (distances <= ZONE_S))
    sittings = corpus.sittings()
    oldest_first = numpy.lexsort((corpus.messages["sequence"], times))
    latest = oldest_first[-1]
    name = ids.conversation_name(corpus.keys[corpus.conversations[latest]])
    is_this_chat = name == query.conversation or numpy.isin(oldest_first[-2:], in_prompt).any()
    if is_this_chat and times[latest] > period.end - ONGOING_S:
        oldest_first = oldest_first[sittings[oldest_first] != sittings[latest]]
    return numpy.flatnonzero(is_quotable & numpy.isin(sittings, sittings[oldest_first[-1:]]))


def _favouring(corpus: Corpus, scores: dict[int, float], numbers: Array, period: Period) -> dict[int, float]:
    """Merge a ranking with the period's messages: those that match, and then those that say most."""
    inside = set(numbers.tolist())
    matching = [number for number in scores if number in inside]
    if not (inside and period.is_subject):
        return relevance.interleave([list(scores), matching], [1.0, 1.0])
    by_length = numbers[relevance.best_first(corpus.messages["words"][numbers] + 1, CANDIDATES_MAX)]
    others = [number for number in scores if number not in inside][: 1 + len(inside) // PERIOD_WEIGHT]
    own = list(dict.fromkeys(matching + by_length.tolist()))
    return relevance.interleave([own, others], [PERIOD_WEIGHT, 1.0])


def candidates(
    corpus: Corpus,
    query: ContextQuery,
    topics: list[Topic],
    meaning: Meaning | None,
    vector_sets: list[VectorSet],
    period: Period | None = None,
) -> Iterator[tuple[Hit, int]]:
    """With their sizes in bytes, the best first. Leaves out the texts that the prompt already has."""
    if not query.bytes:
        return iter(())
    in_prompt = relevance.find(corpus.fingerprints, query.fingerprints)
    query_vectors = vectors.queries_of(meaning) if meaning else []
    closenesses = [_closeness(corpus, query, vector_sets, vector) for vector in query_vectors]
    rankings = [_ranking(corpus, topic, closeness, in_prompt) for topic, closeness in zip_longest(topics, closenesses[: len(topics)])]
    scores = relevance.interleave(rankings, [topic.weight for topic in topics])
    if period is not None:
        scores = _favouring(corpus, scores, _within(corpus, query, period, in_prompt), period)
    sizes = corpus.messages["bytes"]
    return ((corpus.hit(number, score), sizes.item(number)) for number, score in scores.items())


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
    ranks[relevance.find(corpus.fingerprints, query.fingerprints)] = 0
    oldest_first = numpy.lexsort((messages["sequence"], messages["time"]))
    ranks = ranks[oldest_first]
    introductions = numpy.flatnonzero(ranks >= max(ranks.max(), 1))[:INTRODUCTIONS_MAX].tolist()
    latest = relevance.best_first(ranks, BACKGROUND_CANDIDATES_MAX)
    places = list(dict.fromkeys(introductions + latest))[:BACKGROUND_CANDIDATES_MAX]
    return [corpus.hit(int(oldest_first[place]), 0.0) for place in places]
