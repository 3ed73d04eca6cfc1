"""An index in memory agrees with the texts that it was built from."""

from random import Random
from unittest.mock import Mock

import pytest

from agent.documents.search import posting_runs, relevance
from agent.documents.search.posting_runs import Run
from agent.documents.search.relevance import numpy
from agent.documents.search.words import plain_words, terms_of
from agent.documents.text_index.merged import estimated_size
from agent.roleplay.chat.search.corpus import Corpus
from tests.roleplay.unit.search.corpora import corpus_of, key_of, segment, term

NOUNS = ["wolf", "ale", "sword", "moon", "oak"]


def assert_agrees(corpus, chats):
    messages = [(key, sequence, text) for key in corpus.keys for _, texts in chats[key] for sequence, text in texts]
    expected = [(term(noun), place, text.count(noun)) for place, (_, _, text) in enumerate(messages) for noun in set(text.split())]
    assert sorted(zip(*corpus.occurrences(list(map(term, NOUNS))), strict=True)) == sorted(expected)
    assert [corpus.hit(place, 1) for place in range(len(messages))] == [(key, ("eu", sequence, 0), 1) for key, sequence, _ in messages]
    assert [corpus.keys[place] for place in corpus.conversations] == [key for key, _, _ in messages]


def test_updates_and_views_find_exactly_the_current_messages_and_never_change_their_source():
    random = Random(1)
    corpus, chats, added = Corpus(), {}, 0
    for _ in range(25):
        texts = [" ".join(random.choices(NOUNS, k=random.randrange(4))) for _ in range(random.randint(1, 4))]
        new = segment(random.choice("abc"), texts, added)
        kept = [(one._replace(pages={}), texts) for one, texts in chats.get(new.key, []) if random.random() < 0.6]
        updated = corpus.updated([new.key], [*(one for one, _ in kept), new])
        assert_agrees(corpus, chats)
        chats[new.key] = [*kept, (new, list(enumerate(texts, added)))]
        corpus = updated
        added += len(texts)
        view = corpus.only(lambda key: key != key_of("ann/b"))
        assert set(view.keys) == set(chats) - {key_of("ann/b")}
        assert_agrees(view, chats)
        assert corpus.replaced_rows == added - len(corpus.messages)
        assert corpus.segments_of([new.key]) == {one.segment.name for one, _ in chats[new.key]}
    assert corpus.only(bool) is corpus


def test_a_word_that_is_repeated_endlessly_stays_in_its_message():
    found = corpus_of(["wolf " * 200, "ale"]).occurrences([term("wolf")])
    assert (found.texts.tolist(), found.counts.tolist()) == ([0], [63])


@pytest.mark.parametrize(
    ("sizes", "sorted_messages"),
    [([5, 3], 8), ([6, 3], 3), ([7, 3], 3), ([9, 3, 2], 14), ([20, 9, 3, 2], 14), ([3, 1, 1], 5), ([19, 30], 49), ([20, 30], 30)],
)
def test_an_update_sorts_again_only_what_is_less_than_twice_its_size(monkeypatch, sizes, sorted_messages):
    per_message = len(set(terms_of(plain_words("1"))))
    monkeypatch.setattr(posting_runs, "RUN_POSTINGS_MAX", 20 * per_message)
    monkeypatch.setattr(posting_runs, "RUN_POSTINGS_MIN", 0)
    monkeypatch.setattr(Run, "of", Mock(wraps=Run.of))
    corpus = Corpus()
    for name, size in enumerate(sizes):
        corpus = corpus.updated([], [segment(name, ["1"] * size)])
    assert len(Run.of.call_args.args[0]) == sorted_messages * per_message
    assert corpus.holders([term("1"), term("2")]).tolist() == [sum(sizes), 0]


def test_the_size_counts_postings_messages_and_segments():
    segments = [segment(name, ["1 2 3"] * 4) for name in "ab"]
    overhead = 8 * 31 + 2 * 500
    postings, bits, terms = 48, 3, 6
    assert Corpus().updated([], segments).size == postings * bits // 8 + 8 + 5 * terms + 500 + overhead
    assert estimated_size(segments) == 24 * 10 + overhead


def test_terms_that_share_their_high_bits_are_told_apart():
    terms = numpy.array([0xFFFF0001, 0xFFFF0002, 0xFFFF0003, 7, 0xFFFF0002], numpy.uint32)
    assert relevance.find(terms, [0xFFFF0002, 7]).tolist() == [1, 3, 4]
    assert relevance.find(terms, []).tolist() == []
