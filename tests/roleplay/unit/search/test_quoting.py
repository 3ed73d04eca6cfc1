"""What a query asks for, and how the chosen messages become quotes."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec import ValidationError, convert
from msgspec.json import encode

from agent.documents.search.words import query_words
from agent.documents.text_index.postings import Hit
from agent.roleplay.chat.indexes.speech import passage_of
from agent.roleplay.chat.personas.context_model import ContextQuery, Fact, Passage
from agent.roleplay.chat.scoring.fingerprints import fingerprint, without_reasoning
from agent.roleplay.chat.scoring.topics import topics_of
from agent.roleplay.chat.search.context_api import ChatsQuery, PassageReader, shortened
from agent.roleplay.chat.search.message_search import Match, Shown
from tests.harness.chat_clients.virtual_time import offloads, simulate
from tests.roleplay.unit.search.corpora import entry, key_of

SCENE = "The rain falls. " * 20


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        ("bytes", 0, -1),
        ("bytes", 128_000, 128_001),
        ("fingerprints", [0], [-1]),
        ("fingerprints", [2**32 - 1], [2**32]),
        ("fingerprints", [1] * 20_000, [1] * 20_001),
        ("conversation", "x" * 200, "x" * 201),
    ],
)
def test_a_query_has_limits(field, valid, invalid):
    assert getattr(convert({"user": "ann", field: valid}, ContextQuery), field) == valid
    with pytest.raises(ValidationError):
        convert({"user": "ann", field: invalid}, ContextQuery)


def test_a_query_refuses_unknown_fields_and_so_omits_its_defaults():
    assert encode(ContextQuery("ann", bytes=0)) == b'{"user":"ann"}'
    with pytest.raises(ValidationError):
        convert({"user": "ann", "size": 1}, ContextQuery)


@pytest.mark.parametrize(
    ("remember", "conversation", "chats", "memories"),
    [
        ("story", "m/2", "m/1 m/2 m/3", "m"),
        ("all", "m/2", "a/1 m/1 m/2 m/3 z/1", "amz"),
        ("chat", "m/2", "m/2", "m"),
        ("chat", "", "m/1 m/2 m/3", "m"),
    ],
)
def test_a_query_reaches_only_its_chat_or_story_unless_it_remembers_all(remember, conversation, chats, memories):
    query = ContextQuery("ann", conversation=conversation and f"ann/story:{conversation}", story="m", remember=remember)
    assert [name for name in ("a/1", "m/1", "m/2", "m/3", "z/1") if query.includes(f"ann/story:{name}")] == chats.split()
    assert [story for story in "amz" if query.includes_memory({"only_in_story": story})] == list(memories)
    assert query.includes_memory(None)


@pytest.mark.parametrize("text", ["Who? Me.", "Who? " * 60, "é" * 190, "." * 400], ids=len)
def test_a_short_message_or_a_single_sentence_is_one_topic(text):
    assert topics_of(text) == [(text, query_words(text), 1)]


@pytest.mark.parametrize(
    ("text", "topics"),
    [
        (f"A? B? C? D? E? F? {SCENE}The end.", ["A? D? E? F? ", "The rain falls. " * 7 + "The end."]),
        (f"{'a' * 150}. {'b' * 150}. Go. Now.", ["Go. Now."]),
        (f"Oh. {SCENE}The ends.", ["The rain falls. " * 6 + "The ends."]),
        (f"{'a' * 149}. {'b' * 149}?", ["b" * 149 + "?"]),
    ],
    ids=["questions", "short closing", "closing", "closing question"],
)
def test_a_long_message_is_searched_by_its_questions_its_closing_and_as_a_whole(text, topics):
    assert [(one.text, one.weight) for one in topics_of(text)] == [*zip(topics, [1, 0.5], strict=False), (text, 0.5)]


def test_the_latest_words_of_a_very_long_message_count():
    words = topics_of(" ".join(f"{number}." for number in range(520)))[-1].words
    assert (words[:1], words[-1:]) == (query_words("519"), query_words("8"))


@pytest.mark.parametrize(
    ("reply", "spoken"),
    [
        ("a<think>x</think>b<think>y</think>c", "abc"),
        ("x</think>a</think>b", "ab"),
        ("[think]x[/think][think]y[/think]a", "a"),
        ("◁think▷x◁/think▷a", "a"),
        ("<details reasoning>x</details>a", "a"),
        ("<b>a", "<b>a"),
    ],
)
def test_a_fingerprint_ignores_reasoning_and_spacing(reply, spoken):
    assert without_reasoning(reply) == spoken
    assert fingerprint(reply) == fingerprint(f" {spoken}\n") != fingerprint("x")


def test_only_text_is_quoted():
    assert passage_of("ann/inn", [entry(7, "Hi")]) == Passage("ann/inn", "7", "ann", "Hi", 1000, 1)
    assert passage_of("ann/inn", [entry(7, {"photo": 1})]) is None


@pytest.mark.parametrize(
    ("texts", "budget", "batches", "quotes"),
    [
        (["aaaa", "bbbb", "cccc"], 8, [2], 2),
        (["aaaa", "bbbb", "cccc", "dddd"], 9, [3], 3),
        (["a" * 63, "a" * 63, "b"], 72, [2], 1),
        (["a" * 62, "a" * 62, "b"], 72, [2, 1], 2),
        (["a" * 70, "a" * 70, "b"], 72, [2], 1),
        ([" " * 9, "b"], 8, [1, 1], 1),
        (["a" * 5000, "b"], 1000, [1], 1),
        (["a" * 5000, "b"], 1001, [2], 2),
    ],
)
def test_reading_goes_on_while_over_an_eighth_of_the_budget_is_unused(texts, budget, batches, quotes):
    read = AsyncMock(side_effect=lambda hits, _: [(hit, Shown([entry(1, texts[hit.entry[1]])], on_other_branch=False)) for hit in hits])
    hits = [Hit(key_of("ann/inn"), ("eu", place, 0), 1) for place in range(len(texts))]
    reader = PassageReader(SimpleNamespace(read_shown=read))
    assert len(simulate(reader.fill(zip(hits, map(len, texts), strict=True), budget))) == quotes
    simulate(reader.read(hits[:1]))
    assert [len(call.args[0]) for call in read.call_args_list] == [*batches, 0]


@pytest.mark.parametrize(
    ("texts", "budget", "quotes"),
    [
        (["a ", "b ", "c"], 4, ["a ", "b "]),
        (["a", "b ", "cc", "d"], 4, ["a", "b ", "cc"]),
        ([" a "], 100, [" a "]),
        (["é" * 4], 11, ["éé…"]),
        (["!" * 9], 8, ["!!!!…"]),
        (["a" * 1001], 9000, ["a" * 1000 + "…"]),
        ([f"{SCENE}Hark no. A wolf."], 144, ["…Hark no. A wolf."]),
        ([f"{SCENE}Hark now. A wolf."], 144, ["…A wolf."]),
        ([f"{SCENE}A wolf. {SCENE}"], 24, ["…A wolf. The…"]),
        ([f"Wolf. {SCENE}"], 10, ["Wolf.…"]),
    ],
)
def test_quotes_fill_the_budget_and_a_long_one_is_cut_around_its_best_sentence(texts, budget, quotes):
    facts = [Fact("1", text) for text in texts]
    assert [one.content for one in simulate(shortened(facts, topics_of("wolf"), budget))] == quotes


@pytest.mark.parametrize(("length", "threads"), [(4, 0), (5, 0), (6, 1)])
def test_only_cutting_needs_a_thread(length, threads):
    assert simulate(offloads(shortened([Fact("1", "a" * length)], [], 10))) == threads


@pytest.mark.parametrize(("length", "is_found"), [(65_536, True), (65_537, False)])
def test_only_the_start_of_a_huge_text_is_searched_for_its_best_sentence(length, is_found):
    (quote,) = simulate(shortened([Fact("1", "a" + "7".rjust(length - 1, "."))], topics_of("7"), 100))
    assert (quote.content == "…7") is is_found


def test_a_long_file_before_a_short_question_is_a_document():
    assert passage_of("ann/inn", [entry(7, f"{SCENE}\n\n\nWhy?")]).has_document


def test_a_query_travels_to_other_agents_as_an_array():
    assert encode(ChatsQuery("mira", ContextQuery("ann"), [3])) == b'["mira",{"user":"ann"},[3],null,""]'
    assert encode(Match("mira", 0.5, b"")) == b'["mira",0.5,""]'
