"""The vectorized scores for a prompt equal the benchmarked model, written out plainly."""

import math
from random import Random
from unittest.mock import Mock

import pytest

from agent.documents.search import relevance, words
from agent.documents.search.relevance import Occurrences, Texts, numpy
from agent.documents.search.words import Word
from agent.roleplay.chat.scoring.prompt_scores import PromptScorer, closeness_of

NEIGHBOURS = {-2: 0.2, -1: 0.4, 0: 1.0, 1: 0.4, 2: 0.2}
TOPIC = dict.fromkeys(range(-8, 9), 1.0)
NEARBY = {distance: 0.07 + NEIGHBOURS.get(distance, 0) for distance in TOPIC}
TRAIT_WEIGHTS = [-0.5, 0.4, -0.55, 0.6, 0.65]
GROUPS = [0] * 34 + [1] * 6
DEPTHS = [*range(34), *range(6)]
PLACES = range(40)


def spread(values, shares):
    return numpy.array([sum(shares.get(far - near, 0) * values[far] for far in PLACES if GROUPS[far] == GROUPS[near]) for near in PLACES])


def scaled(scores):
    return scores / max(scores)


def bm25(texts, terms, shares):
    mean_length = sum(map(len, texts)) / len(texts)
    scores = 0
    for term in terms:
        holders = sum(term in text for text in texts)
        frequencies = spread([text.count(term) / (0.7 + 0.3 * len(text) / mean_length) for text in texts], shares)
        scores += math.log(1 + (len(texts) - holders + 0.5) / (holders + 0.5)) * frequencies / (frequencies + 1.2)
    return scaled(scores)


def plain_worths(texts, traits, closeness):
    own = bm25(texts, [0, 1], {0: 1})
    by_words = 2.5 * bm25(texts, [0, 1], NEARBY) + 3.8 * bm25(texts, [2, 3], NEARBY) + 1.6 * bm25(texts, [0, 1], TOPIC) + 2.1 * (own > 0)
    by_meaning = 2 * scaled(spread(closeness, NEIGHBOURS)) if any(closeness) else closeness
    for place in PLACES:
        answers = DEPTHS[place] > 0 and traits[place - 1] & 1
        worth = (by_words[place] + 1.1 * answers * own[place - 1]) * (0.35 if any(closeness) else 1)
        worth += 0.3 * answers + sum(weight for bit, weight in enumerate(TRAIT_WEIGHTS) if traits[place] >> bit & 1)
        worth -= 0.85 * math.log1p(len(texts[place])) + 0.15 * math.log1p(min(DEPTHS[place], 30))
        if closeness[place]:
            worth += math.log(128 / sum(other >= closeness[place] for other in closeness))
        yield worth + by_meaning[place]


@pytest.mark.parametrize("close_share", [0, 0.5])
def test_a_quotes_score_follows_the_linear_model(close_share):
    random = Random(2)
    texts = [random.choices(range(8), k=random.randrange(5)) for _ in PLACES]
    traits = [random.randrange(32) for _ in PLACES]
    traits[-1] = traits[33] = 1  # a question that ends a chat has no answer
    closeness = [random.random() * (random.random() < close_share) for _ in PLACES]
    found = [(term, place, text.count(term)) for place, text in enumerate(texts) for term in set(text)]
    scorer = PromptScorer(Texts(*map(numpy.array, (list(map(len, texts)), GROUPS, traits, DEPTHS))), Occurrences(*numpy.array(found).T))
    scores = scorer.for_prompt([Word((0,), 2, ()), Word((1,), 3, ())], numpy.array(closeness))
    assert scores == pytest.approx(scaled(numpy.exp(list(plain_worths(texts, traits, closeness)))))


def scorer_with(holders, count):
    """The first texts have the term 1."""
    zeros, ones = numpy.zeros(count, int), numpy.ones(holders, int)
    return PromptScorer(Texts(zeros, zeros, zeros, zeros), Occurrences(ones, numpy.arange(holders), ones))


@pytest.mark.parametrize(("holders", "reach"), [(200, 8), (201, 2)])
def test_in_a_long_history_a_word_is_common_above_one_percent(holders, reach):
    assert numpy.count_nonzero(scorer_with(holders, 20_000).for_prompt([Word((1,), 1, ())])) == holders + reach


@pytest.mark.parametrize("word", [Word((1,), 2, ()), Word((2,), 1, ())])
def test_a_stem_or_a_root_alone_relates_the_texts_near_it(word):
    assert numpy.flatnonzero(scorer_with(1, 20).for_prompt([word])).tolist() == list(range(9))


def test_a_low_rank_by_meaning_never_counts_against_a_text():
    scores = scorer_with(0, 200).for_prompt([], 1 - 1e-12 * numpy.arange(200))
    assert scores[[63, 127, 190]] / scores[150] == pytest.approx([2, 1, 1])


@pytest.mark.parametrize("group", [0, 1])
def test_the_first_text_never_answers_the_last(group):
    ones = numpy.ones(2, int)
    scorer = PromptScorer(Texts(ones, ones * group, ones, ones), Occurrences(ones, numpy.arange(2), ones))
    assert scorer.features([])["answers"].tolist() == [False, True]


def scorer_of(texts, groups=None, traits=None):
    """Each text is a list of terms."""
    found = [(term, place, 1) for place, text in enumerate(texts) for term in text]
    zeros = [0] * len(texts)
    columns = map(numpy.array, ([5] * len(texts), groups or zeros, traits or zeros, zeros))
    return PromptScorer(Texts(*columns), Occurrences(*numpy.array(found).T))


def query_of(*terms):
    return [Mock(stems=(term,), root=term) for term in terms]


def test_a_topic_reaches_eight_messages_and_never_another_chat():
    texts = [[1] if place in (10, 39) else [] for place in range(50)]
    scores = scorer_of(texts, [0] * 40 + [1] * 10).for_prompt(query_of(1))
    assert numpy.flatnonzero(scores).tolist() == [*range(2, 19), *range(31, 40)]
    assert scores[10] == pytest.approx(1)
    assert scores[10] > scores[11] > scores[12] > scores[13]
    assert scores[2:10].tolist() == pytest.approx(scores[18:10:-1].tolist())


@pytest.mark.parametrize(("holders", "reach"), [(128, 8), (129, 2)])
def test_a_common_word_counts_only_for_its_neighbours(holders, reach):
    scores = scorer_of([[1]] * holders + [[]] * 20).for_prompt(query_of(1))
    assert numpy.count_nonzero(scores) == holders + reach


@pytest.mark.parametrize(("rare_words", "common_counts"), [(23, True), (24, False)])
def test_only_the_rarest_words_of_a_long_message_count(rare_words, common_counts):
    scorer = scorer_of([[0], [0], range(1, rare_words + 1)], groups=[0, 1, 2])
    assert (scorer.for_prompt(query_of(*range(50))) > 0).tolist() == [common_counts, common_counts, True]


def test_an_answer_counts_the_words_of_the_question_before_it_in_its_chat():
    asks = relevance.trait_bit(words.ASKS)
    features = scorer_of([[], [1], [], [1], [], [1]], [0, 0, 0, 0, 1, 1], [0, asks] * 3).features(query_of(1))
    assert features["answers_match"].tolist() == [0, 0, 1, 0, 0, 0]


@pytest.mark.parametrize(
    ("trait", "is_better"),
    [(words.ABOUT_SPEAKER, True), (words.HAS_DETAIL, True), (words.HAS_TIME, True), (words.ASKS, False), (words.ABOUT_LISTENER, False)],
)
def test_detailed_statements_about_the_speaker_rank_highest(trait, is_better):
    plain, marked = scorer_of([[1], [1]], [0, 1], [0, relevance.trait_bit(trait)]).for_prompt(query_of(1))
    assert marked > plain if is_better else marked < plain


def test_meaning_ranks_texts_without_a_matching_word():
    closeness = closeness_of(numpy.array([0.05, 0.3, 0.8, 0.5]))
    scores = scorer_of([[1]] * 4, groups=[0, 1, 2, 3]).for_prompt(query_of(2), closeness)
    assert relevance.best_first(scores) == [2, 3, 1]


@pytest.mark.parametrize("count", [127, 128, 500])
def test_only_the_nearest_texts_are_close(count):
    assert numpy.count_nonzero(closeness_of(numpy.linspace(0.5, 0.9, count))) == 127
