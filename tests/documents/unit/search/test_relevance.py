"""The vectorized scores equal BM25 as it is usually written."""

import math
from random import Random

import pytest

from agent.documents.search import relevance
from agent.documents.search.relevance import Occurrences, Scorer, Texts, numpy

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


def test_words_and_meaning_each_give_half_of_a_searchs_score():
    scores = relevance.with_meaning(numpy.array([0, 0, 0.4, 0.4]), numpy.array([0.19, 0.2, -0.5, 0.8]))
    assert scores.tolist() == pytest.approx([0, 0.1, 0.2, 0.6])


def test_rankings_get_places_in_proportion_to_their_weights():
    assert relevance.interleave([[1, 2, 3], [3, 4]], [3.0, 2.5]) == {1: 3.0, 3: 2.5, 2: 1.5, 4: 1.25}
    assert relevance.interleave([[1, 2]], [3.0]) == {1: 3.0, 2: 1.5}


@pytest.mark.parametrize("limit", [None, 0, 1, 2, 3, 4, 9])
def test_the_later_of_equal_scores_comes_first(limit):
    assert relevance.best_first(numpy.array([0.5, 0.0, 0.9, 0.5, 0.1]), limit) == [2, 3, 0, 4][:limit]


def test_meaning_alone_gives_a_search_at_most_half_a_score():
    assert relevance.with_meaning(numpy.zeros(2), numpy.array([0.8, 1.02])).tolist() == [0.4, 0.5]


@pytest.mark.parametrize("limit", [1, 100, 900, 2000])
def test_the_best_of_many_scores_are_found_and_never_a_negative_one(limit):
    scores = Random(1).sample(range(-10, 990), 1000)
    assert [scores[place] for place in relevance.best_first(numpy.array(scores), limit)] == list(range(989, 0, -1))[:limit]
