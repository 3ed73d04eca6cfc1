"""A user's index in memory scores each message with those around it in its sitting."""

import pytest

from agent.documents.search.relevance import numpy
from agent.documents.search.words import plain_words
from agent.roleplay.chat.search.corpus import Corpus
from tests.roleplay.unit.search.corpora import corpus_of, segment, term


@pytest.mark.parametrize(("seeds", "near"), [([1, 19], [0, 1, 2, 3, 4, 16, 17, 18, 19]), ([0], [0, 1, 2, 3])])
def test_a_shortlist_has_three_neighbours_on_each_side(seeds, near):
    assert corpus_of(["ale"] * 20).around(numpy.array(seeds)).tolist() == near


@pytest.mark.parametrize(
    ("word", "listed", "related"),
    [("ale", None, [0, 1, 2]), ("oak", None, [3, 4]), ("wolf", None, [5, 6, 7, 8]), ("wolf", [5, 6, 8], [5, 6]), ("wolf", [0, 1], [])],
)
def test_a_topic_ends_with_its_chat_after_six_hours_and_at_a_gap_in_the_shortlist(word, listed, related):
    first = segment("a", ["ale", "x", "x", "oak", "x"], times=[1000, 1000, 22_600, 44_201, 44_201])
    corpus = Corpus().updated([], [first, segment("b", ["wolf", "x"]), segment("b", ["x", "x"], 2)])
    scored = numpy.array(listed or range(9))
    features = corpus.scorer(corpus.occurrences([term(word)]), listed and scored).features(plain_words(word))
    assert scored[features["topic"] > 0].tolist() == related
    assert numpy.expm1(features["depth"]) == pytest.approx(numpy.array([0, 1, 2, 0, 1, 0, 1, 2, 3])[scored])


def test_a_shortlist_is_scored_with_the_rarities_of_the_whole():
    corpus = corpus_of(["ale", "wolf"], ["ale"] * 9)
    found = corpus.occurrences([term("ale"), term("wolf")])
    query = [(term("oak"), term("ale")), (term("wolf"),)]
    assert corpus.scorer(found, numpy.arange(2)).for_search(query) == pytest.approx(corpus.scorer(found).for_search(query)[:2])
