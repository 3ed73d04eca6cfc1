"""How texts are compared, and which messages of a transcript are paired with stored ones."""

from itertools import combinations, pairwise
from random import Random

import pytest
from msgspec.structs import replace

from agent.roleplay.chat.conversations.stored_message import Alternative, StoredMessage
from agent.roleplay.chat.transcripts import joined_messages, matching, older_part
from agent.roleplay.chat.transcripts.matching import Match
from agent.roleplay.chat.transcripts.messages import ClientNotes, KeptMessage, SentMessage, newest_start
from agent.roleplay.chat.transcripts.wording import Wording
from tests.harness.chat_clients.notation import kept, sent, turns, with_versions


def pairs(transcript, history):
    messages = sent(transcript)
    return [(one.sent, one.kept) for one in matching.match(messages, 0, len(messages), history)]


def test_wording_ignores_labels_markup_punctuation_and_case():
    assert Wording("Mira: <b>Come in!</b> *It's late*").sentences == ["comein", "itslate"]
    assert Wording("🙂 🙂").letters == "🙂🙂"


@pytest.mark.parametrize(
    ("text", "letters"),
    [
        ("No.", 0),
        ("Yes.", 3),
        ("Nobody c", 0),
        ("Nobody ca", 8),
        ("Nobody came. Yes.", 13),
        ("Somebody came.", 0),
        ("Nobody ca. " * 33, 256),
    ],
)
def test_only_the_first_long_sentences_are_sought_inside_others(text, letters):
    assert Wording(text).letters_in(Wording("Nobody came here. Yes.")) == letters


@pytest.mark.parametrize(
    ("one", "other", "resembles"),
    [("a", "a b", True), ("a", "a", True), ("a b", "a b c d e", False), ("a b c", "a", False), ("", "a", False)],
)
def test_texts_resemble_each_other_with_half_of_their_words(one, other, resembles):
    assert Wording(one).resembles(Wording(other)) is resembles


@pytest.mark.parametrize(("one", "other", "overlap"), [("A", "A. B", (1, 1)), ("", "A", (0, 0)), ("Abc. Efgh", "Abc. D", (0.75, 3))])
def test_overlap_is_a_share_of_the_shorter_text(one, other, overlap):
    assert matching.overlap(Wording(one), Wording(other)) == overlap


@pytest.mark.parametrize(
    ("copy", "version"),
    [
        ("a({g1} {g2})", None),
        ("a({g1} {g3} {g4})", "a"),
        ("g1", None),
        ("g3", "a"),
        ("g5", "z"),
        ("a({g1} {g3})", "a"),
        ("a({g3} {g9})", "a"),
        ("a({g3} {g9} A)", None),
        ("a({g1} {g2} {g3} {g4} {g5})", "a"),
        ("a({g1} Hm. {g9})", None),
        ("a({g1} {g9} {g7})", None),
    ],
)
def test_another_version_is_chosen_only_if_it_shares_more_text_and_at_least_half(copy, version):
    message = with_versions(*kept("g({g1} {g2})"), a="{g1} {g3} {g4}", z="{g5} {g6}", short="Hm.", whole="{g7}")
    assert matching.closest_version(*sent(copy), message) == version
    assert list(message.versions.values()) == ["a", "z", "short", "whole"]


@pytest.mark.parametrize(("copy", "shows"), [("a(The do)", True), ("u(The do)", False), ("a(The dog)", False), ("a(The)", False)])
def test_only_a_stopped_reply_may_come_back_without_its_last_tokens(copy, shows):
    whole = with_versions(*kept("g(The door)"), other="The")
    stopped = KeptMessage(replace(whole.message, status="stopped"), "ann")
    assert (stopped.shows(*sent(copy)), whole.shows(*sent(copy))) == (shows, False)
    assert matching.match(sent("a(The do)"), 0, 1, [stopped]) == [Match(0, 0, 1.0, 5)]


def test_a_tool_call_is_recognized_by_its_id():
    payload = {"role": "assistant", "tool_calls": [{"id": "call"}, "junk"]}
    history = [KeptMessage(StoredMessage("1", "mira", "Hm.", payload=payload), "ann")]
    assert matching.match([SentMessage("assistant", "Hm.", payload)], 0, 1, history) == [Match(0, 0, 1.0, 7)]
    regenerated = StoredMessage("2", "mira", "No.", alternatives=[Alternative("1", "Hm.", payload=payload)])
    assert KeptMessage(regenerated, "ann").has(SentMessage("assistant", "Hm.", payload))


def test_only_a_replys_reasoning_is_ignored():
    assert [one.identity.text for one in sent("a(<think>a</think>b) u(<think>a</think>b)")] == ["b", "<think>a</think>b"]


def test_every_other_author_is_the_assistant():
    assert [KeptMessage(StoredMessage("1", author), "bo").role for author in ("al", "bo", "cy")] == ["assistant", "user", "assistant"]


def test_unreadable_notes_count_as_none():
    assert kept("g1", scaffolding="junk")[0].notes == ClientNotes()


@pytest.mark.parametrize(("script", "start"), [("", 0), ("u1 u2", 0), ("u1 a1", 2), ("a1 u1 a2 t1 u2", 3)])
def test_the_newest_messages_follow_the_last_reply(script, start):
    assert newest_start(sent(script)) == start


@pytest.mark.parametrize(
    ("transcript", "chat", "expected"),
    [
        ("u({u1} {u2})", "u({u1} {u3})", [(0, 0)]),
        ("u({u1} {u2} A)", "u({u1} {u3} B)", []),
        ("u1", "a({u1})", []),
        ("a1", "u({a1})", []),
        ("u1", "u1 " * 120, [(0, 119)]),
        ("u1 u1", "u1", [(0, 0)]),
        ("u1 u1", "u1 u2", [(1, 0)]),
        ("g1 u1", "u1 g1", [(0, 1)]),
        ("u1 g1", "u1 g1 u1 u2 g1", [(0, 0), (1, 1)]),
        ("u({u1} {u2}) u3", "u({u1} {u4}) u3", [(0, 0), (1, 1)]),
        ("u({u1} {u2}) u3", "u({u1} {u4}) u5 u3", [(1, 2)]),
        ("u3 u({u1} {u2})", "u3 u({u1} {u4}) u({u1} {u5})", [(0, 0), (1, 1)]),
        ("g1 u2 u3", "u2 g1 u2 u5 u3", [(0, 1), (1, 2), (2, 4)]),
        ("g1 u8 u2 u3", "u2 g1 u3", [(0, 1), (3, 2)]),
        ("u3 u({u1} {u2})", "u3 u5 u({u1} {u4})", [(0, 0), (1, 2)]),
    ],
)
def test_the_heaviest_and_latest_chain_of_similar_messages_counts(transcript, chat, expected):
    assert pairs(transcript, kept(chat)) == expected


@pytest.mark.parametrize(("later_sent", "later_kept", "is_found"), [(0, 0, True), (3, 7, True), (4, 7, False), (3, 8, False)])
def test_part_of_a_sentence_is_recognized_only_near_the_end(later_sent, later_kept, is_found):
    history = kept("u1 " * 20 + "g(The door opens slowly)" + "u1 " * later_kept)
    assert bool(pairs("u2 " * 9 + "a(The door opens)" + "u2 " * later_sent, history)) is is_found


@pytest.mark.parametrize(("copies", "expected"), [(1, [(0, 0)]), (8, [(0, 7)]), (9, [])])
def test_a_sentence_that_many_messages_have_identifies_none(copies, expected):
    assert pairs("g1 u2 u2 u2 u2", kept("g({g1} {g2})" * copies)) == expected


@pytest.mark.parametrize(
    ("message", "share", "letters", "weight"), [("u1", 1, 24, 1), ("u1", 1, 23, 0.75), ("g1", 1, 25, 3), ("g1", 0.5, 24, 3 / 16)]
)
def test_a_long_exact_generated_reply_is_the_best_evidence(message, share, letters, weight):
    assert matching.weight(Match(0, 0, share, letters), kept(message)) == weight


@pytest.mark.parametrize("seed", range(3))
def test_no_other_chain_is_heavier(seed):
    def weight_of(chain):
        gaps = sum(later != (index + 1, place + 1) for (index, place), later in pairwise(chain))
        return sum(3 if chat[place][0] == "g" else 1 for _, place in chain) - 0.6 * gaps

    random = Random(seed)
    for _ in range(25):
        transcript, chat = (random.choices(turns(3).split(), k=length) for length in (5, 9))
        equal = [(index, place) for index in range(5) for place in range(9) if transcript[index] == chat[place]]
        subsets = (subset for size in range(6) for subset in combinations(equal, size))
        chains = [one for one in subsets if all(a[0] < b[0] and a[1] < b[1] for a, b in pairwise(one))]
        history = kept(" ".join(chat))
        candidates = matching.candidates(sent(" ".join(transcript)), 0, 5, history)
        found = tuple((one.sent, one.kept) for one in matching.heaviest_chain(candidates, history))
        assert found in chains and weight_of(found) == pytest.approx(max(map(weight_of, chains)))


@pytest.mark.parametrize(
    ("transcript", "chat", "separated"),
    [
        ("u({u1}\n\n{u2}\n\n{u9}\n\n{u3})", turns(3), "u1 u({u2}\n\n{u9}) u3"),
        ("u({u9}\n\n{u1})", turns(2), None),
        ("u({u1}\n\n{u1})", turns(2), None),
        ("u({u1}\n\n{g1})", turns(2), None),
        ("u({u1}\n\n{u2})", "u({u1}\n\n{u2}) u1 u2", None),
        ("u({u1}\n\n{u2})", "u({u1} Ten letters) u2", "u1 u2"),
        ("u({u1}\n\n{u2})", "u({u1} Nine letters) u2", None),
        ("a({a1}\n\n{g1~})", "a1 !u1 g({g1}\n\n{g2} {g3})", "a1 g1~"),
        ("a({a1}\n\n{g2})", "a1 g1", None),
        ("a({a1}\n\n{a2~})", "a1 a2", None),
        ("u({u1}\n\n{g1~})", "u1 g1", None),
    ],
)
def test_joined_messages_are_separated_after_a_nearly_whole_one(transcript, chat, separated):
    assert joined_messages.separate(sent(f"{transcript} a99"), 0, kept(chat))[:-1] == sent(separated or transcript)
    assert joined_messages.separate(sent(transcript), 1, kept(chat)) == sent(transcript)


def test_a_joined_message_is_sought_by_both_sides_of_its_first_breaks():
    assert joined_messages.possible_parts("a\n\nMira: b\n\nc") == ["a", "b\n\nc", "a\n\nMira: b", "c"]
    assert len(joined_messages.possible_parts("a\n\n" * 20)) == 16


@pytest.mark.parametrize(
    ("length", "dropped", "edited", "has_changed"),
    [
        (90, 0, 0, False),
        (91, 0, 0, True),
        (100, 5, None, False),
        (140, 0, None, False),
        *((140, 0, edited, True) for edited in (0, 1, 2, 3, 4, 5, 19, 49)),
        (140, 0, 50, False),
        *((140, dropped, None, False) for dropped in (1, 2, 3, 4, 20)),
        (140, 21, None, True),
        *((140, dropped, 22, True) for dropped in (1, 20)),
        (140, 2, 19, False),
        *((140, 2, edited, True) for edited in (20, 21, 22, 23, 49)),
    ],
)
def test_a_change_before_the_last_ninety_messages_is_noticed_but_a_moving_window_is_not(length, dropped, edited, has_changed):
    messages = [SentMessage("user", str(number)) for number in range(length)]
    summary = older_part.summarize(messages)
    if edited is not None:
        messages[edited] = SentMessage("user", "edited")
    assert older_part.has_changed(messages[dropped:], summary) is has_changed


@pytest.mark.parametrize(("summary", "has_changed"), [([0], True), ([1], False), ([1] * 5, False)])
def test_an_unsettled_part_is_compared_again_and_an_unknown_summary_is_ignored(summary, has_changed):
    assert older_part.has_changed([], summary) is has_changed


def test_the_work_for_one_message_is_bounded():
    assert len(pairs("u1 " * 101, kept("u1 " * 101 + "g1"))) == 100
    joined = "\n\n".join(f"{{u{number}}}" for number in range(1, 71))
    assert len(joined_messages.separate(sent(f"u({joined}) a99"), 0, kept(turns(70)))) == 66


@pytest.mark.parametrize(("later", "place"), [(2, 1), (3, 4)])
def test_only_the_latest_three_similar_messages_are_compared(later, place):
    assert pairs("u1 g1" + " u2" * 4, kept("u1" + " g({g1} {g2})" * (1 + later))) == [(0, 0), (1, place)]
