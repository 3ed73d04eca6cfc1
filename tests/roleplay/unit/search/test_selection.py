"""Which messages and chats are chosen from a user's index."""

import pytest

from agent.documents.search.words import plain_words
from agent.roleplay.chat.personas.context_model import ContextQuery, Passage
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.scoring.topics import Topic, topics_of
from agent.roleplay.chat.search import later_mentions, passages, similar_chats
from agent.roleplay.chat.search.corpus import Corpus
from tests.roleplay.unit.search.corpora import MEANING, corpus_of, numbers, segment, term, vector_sets

FACT = "My rabbit Pim likes clover."


def query(shown=(), size=1000, **fields):
    return ContextQuery("ann", bytes=size, fingerprints=list(map(fingerprint, shown)), **fields)


def candidates(corpus, text, shown=(), **similarities):
    topics = [Topic(text, plain_words(text), 1.0)]
    found = passages.candidates(corpus, query(shown), topics, MEANING if similarities else None, vector_sets(**similarities))
    return numbers(hit for hit, _ in found)


def apart(*texts):
    return corpus_of(*([text] for text in texts))


def padded(corpus, text, count):
    """With a further chat that repeats one text."""
    hundreds, rest = divmod(count, 100)
    return corpus.updated([], [segment("z", [text] * 100)] * hundreds + [segment("z", [text])] * rest)


@pytest.fixture(params=["whole", "shortlist"])
def scoring(request, monkeypatch):
    if request.param == "shortlist":
        monkeypatch.setattr(passages, "SHORTLIST_FROM", 0)


@pytest.mark.usefixtures("scoring")
def test_candidates_match_a_word_a_root_or_the_meaning_and_are_not_in_the_prompt():
    corpus = corpus_of(["photo", "", "x"], ["photography"], ["photo!"], ["ale"] * 9, ["camera"], ["lens"])
    assert sorted(candidates(corpus, "photo", ["photo!"])) == [0, 2, 3]
    assert candidates(corpus, "photon") == [4, 3, 0, 2]
    assert candidates(corpus, "wolf") == candidates(corpus, "") == []
    assert candidates(corpus, "wolf", camera=0.9, lens=0.5, ale=0.05) == [14, 15]
    assert candidates(corpus, "wolf", ["camera"], camera=0.9, lens=0.5) == [15]


@pytest.mark.parametrize(("budget", "sizes"), [(0, []), (1, [7])])
def test_candidates_need_a_budget_and_have_their_size_in_bytes(budget, sizes):
    assert [size for _, size in passages.candidates(apart("wolf é"), query(size=budget), topics_of("wolf"), None, [])] == sizes


@pytest.mark.parametrize(("size", "found"), [(20, 9), (4096, 9), (4097, 4)])
def test_in_a_large_corpus_only_the_messages_around_a_match_are_scored(size, found):
    assert candidates(padded(corpus_of(["wolf"] + ["ale"] * 19), "ale", size - 20), "wolf") == list(range(found))


@pytest.mark.parametrize(("size", "found"), [(2000, 1024), (5000, 128 + 3)])
def test_a_word_in_every_message_gives_a_bounded_number_of_candidates(size, found):
    """The word's two earliest statements are always among them."""
    chosen = candidates(padded(Corpus(), "ale", size), "ale")
    assert {0, 1} <= set(chosen) and found <= len(chosen) <= found + 2


@pytest.mark.parametrize(("relative", "is_read"), [("", True), ("wolfram", False)])
def test_a_large_corpus_reads_up_to_twenty_thousand_postings(relative, is_read):
    corpus = padded(apart("wolf", relative), "ale", 9999)  # a word has one for its stem, and one for its root
    assert (len(candidates(corpus, "wolf ale")) > 2) is is_read


def test_words_that_no_message_has_crowd_out_no_other():
    assert candidates(apart("photography"), " ".join(map(str, range(50))) + " photon") == [0]


def test_the_rarest_match_outside_the_prompt_seeds_the_shortlist(monkeypatch):
    monkeypatch.setattr(passages, "SHORTLIST_FROM", 0)
    monkeypatch.setattr(passages, "SEEDS_MAX", 1)
    corpus = corpus_of(*([text, "", "", "", ""] for text in ("wolf", "wolf ale", "ale", "ale")), ["oak", "x"])
    assert candidates(corpus, "ale wolf", ["wolf ale"]) == [0]
    assert candidates(corpus, "oak", ["oak"]) == []


@pytest.mark.parametrize(("limit", "postings", "found"), [(7, 1, 1), (7, 7, 1), (7, 8, 4), (7, 15, 4), (7, 16, 8), (8, 1, 8), (9, 1, 8)])
def test_a_large_corpus_reads_a_bounded_number_of_postings_but_always_the_rarest_word(monkeypatch, limit, postings, found):
    monkeypatch.setattr(passages, "SHORTLIST_FROM", limit)
    monkeypatch.setattr(passages, "SEED_POSTINGS_MAX", postings)
    assert sorted(candidates(apart("wolf", *["oak"] * 3, *["ale"] * 4), "moon ale oak wolf")) == list(range(found))


@pytest.mark.parametrize(("others", "is_found"), [(47, True), (48, False)])
def test_a_word_with_only_a_relative_is_the_first_to_be_left_out_of_a_long_query(others, is_found):
    text = " ".join(map(str, range(others)))
    assert (0 in candidates(apart("photography", text, text), f"photon {text}")) is is_found


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        (["I sing.", "It rains.", "Do I?", "Why?", "", "I was shown.", "I swim.", "x"], [0, 6, 7, 1, 3, 2]),
        (["I sing."] * 30, [0, 1, 2, 3, *range(29, 17, -1)]),
        (["Why?", "Who?"], [0, 1]),
        (["", "I was shown."], []),
    ],
)
def test_the_background_has_introductions_and_then_the_latest_statements(texts, expected):
    assert numbers(passages.background(corpus_of(texts), query(["I was shown."]))) == expected


def statements(text):
    return later_mentions.statements([Passage("ann/0", "1", "ann", text, 1000, 1)], plain_words("rabbit"))


def test_a_statement_names_the_other_words_of_its_matching_sentence():
    (statement,) = statements(f"Is the rabbit Tom? {FACT} It rains.")
    assert statement.weights == {term("Pim"): 4, term("likes"): 1, term("clover"): 1}
    assert [len(statements("rabbit 7".rjust(length, "."))) for length in (4000, 4001)] == [1, 0]


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ([FACT, "It rains."], []),
        (["Pim a", "Pim b", "Pim c", FACT, "Pim d", "Pim e"], [5, 4]),
        ([FACT, "Pim", "Pim was shown"], [1]),
        ([FACT, *["Pim"] * 40], [40, 39]),
        ([FACT, "clover"], [1]),
        ([FACT, *["clover"] * 3], [3, 2]),
        ([FACT, *["clover"] * 4], []),
        ([FACT, "Pim", "clover"], [1, 2]),
        ([FACT, "likes", "likes", "clover"], [3, 2]),
        ([FACT, "Pim likes clover", "Pim"], [1, 2]),
        ([FACT, "Pim clover", "Pim", *["x"] * 20], [2, 1]),
        ([FACT, *["Pim"] * 20, "clover"], [21, 20]),
        (["Pim", "Pim"], [1, 0]),
        (["Pim"], []),
        (["Pim", FACT], []),
        ([FACT, "likes clover", "Pim"], [2, 1]),
        ([FACT, "likes clover", "Pim", "Pim"], [3, 1]),
        ([FACT, "likes clover", *["Pim"] * 6], [1, 7]),
        ([FACT, "likes clover", "Pim", "Pim", *["x"] * 20], [3, 1]),
    ],
)
def test_the_latest_two_mentions_of_a_name_or_a_rare_word_follow_a_statement(texts, expected):
    assert numbers(later_mentions.find(corpus_of(texts), query(["Pim was shown"]), statements(FACT) * 2)) == expected


@pytest.mark.parametrize(
    ("texts", "times", "expected"),
    [(["Pim", FACT, "Pim"], [2000, 1000, 500], [0]), ([FACT, "Pim", FACT, FACT], [1000, 1000, 500, 2000], [3, 1])],
)
def test_the_time_decides_which_mentions_are_later(texts, times, expected):
    corpus = Corpus().updated([], [segment("a", texts, times=times)])
    assert numbers(later_mentions.find(corpus, query(), statements(FACT))) == expected


@pytest.mark.parametrize(("size", "expected"), [(4999, []), (5000, [4, 3])])
def test_a_word_in_a_thousandth_of_a_long_history_is_rare(size, expected):
    corpus = padded(corpus_of([FACT, *["clover"] * 4]), "", size - 5)
    assert numbers(later_mentions.find(corpus, query(), statements(FACT))) == expected


@pytest.mark.parametrize(("elsewhere", "expected"), [(30, [1]), (31, [])])
def test_a_rare_word_stays_rare_beside_some_replaced_messages(elsewhere, expected):
    corpus = corpus_of([FACT, "clover", *["x"] * 40], ["clover"] * elsewhere)
    assert numbers(later_mentions.find(corpus.updated(corpus.keys[1:], []), query(), statements(FACT))) == expected


@pytest.mark.parametrize(
    ("chats", "shown", "named", "expected"),
    [
        ("ab", "", "", []),
        ("xx x x xx", "a", "", [(3, 0), (2, 0), (1, 0)]),
        ("xabcdx xabx xa", "abcd", "", [(0, 5), (1, 3), (2, 0)]),
        ("abcde ab", "abcde", "", [(0, 5), (1, 0)]),
        ("abcdef abc", "abcdef", "", [(0, 6), (1, 3)]),
        ("xa ax axx", "a", "", [(0, 1), (1, 2), (2, 3)]),
        ("a a a a a", "a", "", [(4, 1), (3, 1), (2, 1)]),
        ("abc a abc", "abc", "ann/1", [(1, 1), (2, 0), (0, 0)]),
        ("a b", "ba" + "z" * 99, "", [(0, 1), (1, 0)]),
    ],
)
def test_chats_with_most_of_the_latest_texts_precede_the_recent_ones(chats, shown, named, expected):
    """Each letter is a message."""
    found = similar_chats.find(corpus_of(*chats.split()), query(shown, conversation=named))
    assert [(chat.conversation, chat.depth) for chat in found] == [(f"ann/{name}", depth) for name, depth in expected]


def test_a_hit_that_no_word_of_the_query_has_found_has_no_score():
    corpus = corpus_of([FACT, "Pim"])
    hits = passages.background(corpus, query()) + later_mentions.find(corpus, query(), statements(FACT))
    assert [hit.score for hit in hits] == [0, 0, 0]


def test_a_first_chat_is_recent_by_its_time_and_not_by_its_place():
    corpus = Corpus().updated([], [segment("a", ["x"], times=[9000]), segment("b", ["x"], first=1)])
    assert [chat.conversation for chat in similar_chats.find(corpus, query("a"))] == ["ann/a", "ann/b"]
