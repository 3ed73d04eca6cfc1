"""The vectorized scores equal BM25 as it is usually written."""

import math
from random import Random
from unittest.mock import Mock

import pytest

from agent.roleplay.chat import words
from agent.roleplay.chat.scoring import relevance
from agent.roleplay.chat.scoring.relevance import Occurrences, Scorer, Texts, numpy

SHARES = {-2: 0.2, -1: 0.4, 0: 1.0, 1: 0.4, 2: 0.2}


def plain_scores(texts, groups, spellings):
    mean_length = max(sum(map(len, texts)) / len(texts), 1)
    scores = [0.0] * len(texts)
    total = 0.0
    for word in spellings:
        counts = [next((text.count(term) for term in word if term in text), 0) for text in texts]
        norms = [1 - relevance.LENGTH_WEIGHT + relevance.LENGTH_WEIGHT * len(text) / mean_length for text in texts]
        holders = sum(map(bool, counts))
        rarity = math.log(1 + (len(texts) - holders + 0.5) / (holders + 0.5))
        total += rarity
        for place in range(len(texts)):
            near = [other for other in range(len(texts)) if other - place in SHARES and groups[other] == groups[place]]
            frequency = sum(SHARES[other - place] * counts[other] / norms[other] for other in near)
            scores[place] += rarity * frequency / (frequency + relevance.SATURATION)
    wanted = {term for word in spellings for term in word}
    return [score / total if wanted.intersection(text) else 0.0 for score, text in zip(scores, texts, strict=True)]


@pytest.mark.parametrize("seed", range(20))
def test_search_scores_are_bm25_over_neighbours(seed):
    random = Random(seed)
    texts = [random.choices(range(30), k=random.randrange(6)) for _ in range(random.choice([1, 4, 60]))]
    groups = [place // 25 for place in range(len(texts))]
    spellings = [tuple(random.sample(range(35), random.randint(1, 2))) for _ in range(random.randint(1, 5))]
    found = [(term, place, text.count(term)) for place, text in enumerate(texts) for term in set(text)]
    occurrences = Occurrences(*numpy.array(found, int).reshape(-1, 3).T)
    zeros = numpy.zeros(len(texts), int)
    scorer = Scorer(Texts(numpy.array(list(map(len, texts))), numpy.array(groups), zeros, zeros), occurrences)
    assert scorer.for_search(spellings).tolist() == pytest.approx(plain_scores(texts, groups, spellings))


def scorer_of(texts, groups=None, traits=None):
    """Each text is a list of terms."""
    found = [(term, place, 1) for place, text in enumerate(texts) for term in text]
    zeros = [0] * len(texts)
    columns = map(numpy.array, ([5] * len(texts), groups or zeros, traits or zeros, zeros))
    return Scorer(Texts(*columns), Occurrences(*numpy.array(found).T))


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
    closeness = relevance.closeness_of(numpy.array([0.05, 0.3, 0.8, 0.5]))
    scores = scorer_of([[1]] * 4, groups=[0, 1, 2, 3]).for_prompt(query_of(2), closeness)
    assert relevance.best_first(scores) == [2, 3, 1]


@pytest.mark.parametrize("count", [127, 128, 500])
def test_only_the_nearest_texts_are_close(count):
    assert numpy.count_nonzero(relevance.closeness_of(numpy.linspace(0.5, 0.9, count))) == 127


def test_words_and_meaning_each_give_half_of_a_searchs_score():
    scores = relevance.with_meaning(numpy.array([0, 0, 0.4, 0.4]), numpy.array([0.19, 0.2, -0.5, 0.8]))
    assert scores.tolist() == pytest.approx([0, 0.1, 0.2, 0.6])


def test_rankings_get_places_in_proportion_to_their_weights():
    assert relevance.interleave([[1, 2, 3], [3, 4]], [3.0, 2.5]) == {1: 3.0, 3: 2.5, 2: 1.5, 4: 1.25}
    assert relevance.interleave([[1, 2]], [3.0]) == {1: 3.0, 2: 1.5}


@pytest.mark.parametrize("limit", [None, 0, 1, 2, 3, 4, 9])
def test_the_later_of_equal_scores_comes_first(limit):
    assert relevance.best_first(numpy.array([0.5, 0.0, 0.9, 0.5, 0.1]), limit) == [2, 3, 0, 4][:limit]
