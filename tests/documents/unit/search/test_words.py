"""Which spellings a search treats as the same word."""

import pytest

from agent.documents.search.words import analyze, plain_words, query_words


def words_of(text):
    return [word.stems[0] for word in analyze(text).words]


def finds(query, text):
    stored = {stem for word in analyze(text).words for stem in word.stems}
    return any(stored.intersection(word.stems) for word in query_words(query))


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("замок кошками", "У нас живёт кошка"),
        ("вулкан", "Мы были у вулкана"),
        ("Häuser", "Das Haus ist alt"),
        ("Katzen", "Meine Katze schläft"),
        ("Bruder", "Zwei Brüdern"),
        ("cheval", "Les chevaux sont partis"),
        ("cantar", "Mis hermanas cantaban"),
        ("gatto", "Ho due gatti"),
        ("kitap", "Bu kitaplar benim"),
        ("كتاب", "قرأتُ الكِتاب"),
        ("سكين", "أخذ السكين"),
        ("δράκος", "Είδα δύο δράκους"),
        ("Who is Will?", "Will is my brother"),
        ("Can", "I met Can today"),
    ],
)
def test_a_query_finds_other_forms_and_names(query, text):
    assert finds(query, text)


@pytest.mark.parametrize(("query", "text"), [("car", "I do not care"), ("Can", "Can you swim? I can"), ("the", "The end of the road")])
def test_english_text_keeps_english_rules(query, text):
    assert not finds(query, text)


@pytest.mark.parametrize(
    "forms",
    ["hike hikes hiked Hiking", "story stories", "run running ran", "adopt adopted adoption", "Zoë ZOE zoe's", "Straße STRASSE", "Мир мир"],
)
def test_forms_of_a_word_are_equal(forms):
    assert len(set(words_of(forms))) == 1


@pytest.mark.parametrize(
    ("text", "query"), [("我喜欢黑猫。", "黑猫"), ("고양이를 키워요", "고양이"), ("ฉันชอบแมว", "แมว"), ("मुझे बिल्ली पसंद है", "बिल्ली")]
)
def test_other_scripts_need_no_dictionary(text, query):
    assert set() < set(words_of(query)) < set(words_of(text))


def test_different_words_stay_apart():
    assert len(set(words_of("sing sin red re ring 100 1000 bus"))) == 7  # "re" is a stop word


def test_a_query_that_is_clearly_english_looks_up_only_english_stems():
    (english,) = query_words("Where are my sisters?")
    (undecided,) = query_words("sisters")
    assert english.stems == undecided.stems[:1] and len(undecided.stems) > 1
    (stored,) = analyze("Schwestern").words
    assert any(set(word.stems) & set(stored.stems) for word in query_words("Was ist an der Schwester so anders, und wo ist sie?"))


@pytest.mark.parametrize("text", ["Pim died", "I have two rabbits", "Meine Häuser sind alt", "Кошки спят", "猫が好き", "x" * 50])
def test_plain_words_have_the_first_stems_and_roots_of_stored_ones(text):
    stored = analyze(text).words
    assert [(word.stems[0], word.root) for word in plain_words(text)] == [(word.stems[0], word.root) for word in stored]
