"""Stored speech changes only on positive evidence."""

import pytest

from agent.roleplay.chat.transcripts import differences as differences_module
from agent.roleplay.chat.transcripts.differences import Differences, Revision
from agent.roleplay.chat.transcripts.messages import SentMessage
from tests.harness.chat_clients.notation import continuation, ids, kept, keys, sent, turns

LONG = "g({g7} {g8} {g9})"
SHORTENED = "a({g7} {g9})"


def differences(transcript, chat, instructions="", **options):
    return Differences(continuation(transcript, chat, **options), instructions, keys("s1"))


def edited(found):
    return ids(switch.kept for switch in found.switches)


def deleted(found):
    return ids(rewrite.kept for rewrite in found.rewrites if rewrite.is_deletion and not rewrite.content)


@pytest.mark.parametrize(
    ("copy", "stored", "recent", "older"),
    [
        ("a(Mira: {g1})", "g1", "NONE", "NONE"),
        ("u({u1}\n\n{u2})", "u1", "ADDITION", "ADDITION"),
        ("u({u1}\n\n{u3}\n\n{u2})", "u({u1} {u2})", "ADDITION", "ADDITION"),
        ("u({u1}\n\n***\n\n{u2})", "u({u1} {u2})", "EDIT", "EDIT"),
        ("u(I weigh 7.5)", "u(I weigh 75)", "EDIT", "EDIT"),
        ("u1", "u({u1} {u2})", "REMOVAL", "REMOVAL"),
        ("u({u1}\n\n{u3})", "u({u1} {u2})", "EDIT", "EDIT"),
        ("u1~", "u1", "EDIT", "EDIT"),
        ("a({g2}\n\n{g3})", "g1", "EDIT", "EDIT"),
        ("a({g7} {g8})", LONG, "CUT", "CUT"),
        ("g8", LONG, "CUT", "CUT"),
        ("g9", LONG, "NONE", "NONE"),
        ("a(Come in. Sit)", "g(Come in. Sit down. Eat.)", "NONE", "NONE"),
        ("g1", "g({g1} And then)", "NONE", "NONE"),
        ("a({g1} And)", "g({g1} And\nthen)", "NONE", "NONE"),
        ("a(Come)", "g(Come\nin)", "NONE", "NONE"),
        ("a()", "g1", "NONE", "NONE"),
        (SHORTENED, LONG, "SHORTENING", "SHORTENING"),
        ("a({g7}\n\n{g1})", LONG, "ADDITION", "ADDITION"),
        ("a({g7}\n\nHm.)", LONG, "ADDITION", "NONE"),
        (f"a({'x' * 17})", "g1", "EDIT", "SHORTENING"),
        (f"a({'x' * 18})", "g1", "EDIT", "EDIT"),
        ("a({g7} {g8}\n\n{g9} {g1})", LONG, "EDIT", "EDIT"),
        ("u(a b c d e f g\n\na b c d e f g x y z)", "u(a b c d e f g)", "EDIT", "EDIT"),
        ("u(a b c d e f g\n\na b c d e f x y z)", "u(a b c d e f g)", "ADDITION", "ADDITION"),
    ],
)
def test_a_revision_is_named_by_what_it_adds_and_removes(copy, stored, recent, older):
    assert [differences_module.classify(*sent(copy), *kept(stored), is_recent=one).name for one in (True, False)] == [recent, older]


def test_another_tool_call_is_an_edit():
    copy = SentMessage("assistant", "Hm.", {"tool_calls": [{"id": "1"}]})
    assert differences_module.classify(copy, *kept("g(Hm.)"), is_recent=True) is Revision.EDIT


@pytest.mark.parametrize(
    ("length", "follows_speech", "earlier", "deletions", "suspicions", "note"),
    [
        (12, True, None, 12, 0, 12),
        (13, True, None, 0, 0, 0),
        (4, False, None, 0, 4, 4),
        (5, False, None, 0, 0, 0),
        (2, False, 2, 2, 0, None),
        (2, False, 3, 0, 2, None),
        (2, True, 1, 0, 0, 0),
    ],
)
def test_a_short_gap_that_does_not_grow_is_a_deletion(length, follows_speech, earlier, deletions, suspicions, note):
    stretch = differences_module.Stretch(kept(turns(7))[:length], follows_speech, has_substitute=False)
    verdict = differences_module.judge([stretch], {"u1": earlier} if earlier else {})
    assert (len(verdict.deleted), len(verdict.suspected), verdict.notes.get("u1")) == (deletions, suspicions, note)


@pytest.mark.parametrize(
    ("transcript", "chat", "options", "deletions", "omitted"),
    [
        ("u1 g1 u3 g3 u5 g5 u7 g7 u9", turns(7), {}, "u2 g2 u4 g4 u6 g6", {"u2": 2, "u4": 2, "u6": 2}),
        ("u1 u2 u3 g3 u9", turns(3), {}, "g1 g2", {"g1": 2}),
        ("u1 g1 a9 u3 g3 u9", turns(3), {}, "", {}),
        ("u1 g1 u3 g3", turns(3), {}, "", {}),
        ("u1 a1 u3 a3 u9", turns(3, reply="a"), {}, "", {}),
        ("a0 u2 g2 u9", f"a0 {turns(2)}", {}, "", {"u1": 2}),
        ("u0 a0 u2 g2 u9", f"u0 a0 {turns(2)}", {}, "", {"u1": 2}),
        ("u0 a0 u2 g2 u9", f"u0 a0 {turns(2)}", {"is_whole": False}, "u1 g1", {"u1": 2}),
        ("a0 u2 g2 u9", f"a0 {turns(2)}", {"omitted": {"u1": 2}}, "u1 g1", {}),
        ("a0 u2 g2 u3", f"a0 {turns(3)}", {"omitted": {"u1": 2, "u0": 0}}, "u1 g1", {"u1": 2, "u0": 0}),
        ("a0 u2 g2 u9", f"a0 {turns(3)}", {"omitted": {"u1": 2, "u0": 0}}, "", {"u1": 2}),
        ("u1 g1 u3 g3 u9", turns(4), {"omitted": {"u2": 0}}, "", {"u2": 0}),
    ],
)
def test_gaps_are_judged_by_what_surrounds_them_and_by_the_previous_request(transcript, chat, options, deletions, omitted):
    found = differences(transcript, chat, **options)
    assert (deleted(found), found.omitted) == (deletions, omitted)


@pytest.mark.parametrize(("length", "quoted", "is_deleted"), [(11, 11, True), (12, 12, False), (300, 200, False), (300, 199, True)])
@pytest.mark.parametrize(("instruction", "message"), [("%s", "Hi"), ("", "A %s"), ("", "z %s")])
def test_a_missing_message_whose_start_is_quoted_elsewhere_stays(length, quoted, is_deleted, instruction, message):
    instruction, message = (text.replace("%s", "m" * quoted) for text in (instruction, message))
    found = differences(f"u1 g1 g2 u({message})", f"u1 g1 u({'m' * length}) g2", instruction)
    assert bool(deleted(found)) is is_deleted


def test_saying_a_deleted_message_again_does_not_keep_the_first():
    assert deleted(differences("u1 g1 g2 u2", turns(2))) == "u2"


@pytest.mark.parametrize(
    ("transcript", "chat", "at_once", "when_repeated"),
    [
        ("u1~ g1 u9", turns(1), "u1", "u1"),
        ("u8 g1 u9", turns(1), "", "u1"),
        ("u1 g1 u8 g2 u9", turns(2), "u2", "u2"),
        ("u1 g1 u({s1}) g2 u9", turns(2), "", ""),
        ("u1 g1 u8 a8 u3 g3 u9", turns(3), "", ""),
        ("u1 g1 u2~ g2~ u3 g3 u9", turns(3), "u2 g2", "u2 g2"),
        ("u1 g1 u2~ u3~ g3 u9", turns(3), "u2 u3", "u2 u3"),
        ("u1 g1 u3~ u3~ u2~ g3 u9", turns(3), "u3", "u3"),
        ("g1 u2~ g3 u9", "g1 u2 u2 g3", "u2", "u2"),
        ("u1 g1 u({g2~}) a({u2~}) g3 u9", turns(3), "", ""),
        ("g1 u2~" + " u8" * 11 + " g2 u9", turns(2), "u2", "u2"),
        ("g1 u2~" + " u8" * 12 + " g2 u9", turns(2), "", ""),
        ("g1 u({u2}\n\n{u8}) g2 u9", turns(2), "", "u2"),
        ("u({u2}\n\n{u8}) g2 u9", turns(2), "", ""),
        (f"g1 {SHORTENED} g2 u9", f"g0 g1 {LONG} g2 g3", LONG, LONG),
        (f"{SHORTENED} g1 g2 u9", f"{LONG} g1 g2", "", LONG),
        (f"{SHORTENED} u9", LONG, "", ""),
        (f"g1 {SHORTENED} g3 g4 u9", f"g1 {LONG} g2 g3 g4", "", ""),
        (f"g1 {SHORTENED} g3 u9", f"g1 {LONG} g({{g2}} {{g3}})", "", ""),
        (f"g1 {SHORTENED} g2 u9", f"g1 {LONG} g({{g3}} {{g2}})", "", ""),
        (f"g1 {SHORTENED} g2 u9", "g1 a({g7} {g8} {g9}) g2", "a({g7} {g8} {g9})", "a({g7} {g8} {g9})"),
        ("u1 u2 u3 a({g7} Hm.) u9", f"u1 u2 u3 {LONG}", LONG, LONG),
        ("u1 u2 u3 a({g7} Hm.) a1 u9", f"u1 u2 u3 {LONG} a1", "", ""),
        ("u1 g1 u2 g7 u9", f"u1 g1 u2 {LONG}", LONG, LONG),
        ("g1 g7 g2 u9", f"g1 {LONG} g2", "", ""),
        ("g1 g7 u9", "g1 a({g7} {g8})", "", ""),
        ("g1 g2 g3 g7 u9", "g1 g({g2} A.) g({g3} B.) " + LONG, LONG, LONG),
        ("g1 g2 g3 g4 g7 u9", "g1 g({g2} A.) g({g3} B.) g({g4} C.) " + LONG, "", ""),
    ],
)
def test_a_doubtful_edit_counts_only_when_the_next_request_repeats_it(transcript, chat, at_once, when_repeated):
    first = differences(transcript, chat)
    second = differences(transcript, chat, unconfirmed=first.unconfirmed)
    assert (edited(first), edited(second)) == (at_once, when_repeated)


@pytest.mark.parametrize("options", [{"is_whole": False}, {"compared": 1}])
def test_messages_before_the_compared_part_are_never_edited(options):
    assert edited(differences("u1~ g1 u9", turns(1), **options)) == ""


@pytest.mark.parametrize(
    ("transcript", "chat", "contents"),
    [
        ("u(Hi.) g1 u9", "u(Hi. Bye.) g1", ["Hi."]),
        ("u(Tired.) a0 u1 g1 u9", "u0 a0 u1 g1", ["Tired."]),
        ("u(Hi.) g1 u9", "!u(Hi.) g1", ["Hi."]),
        ("u(Hi.) g1 u9", "-u(Hi.) g1", []),
    ],
)
def test_a_removal_a_changed_definition_and_a_returned_message_are_rewritten_in_place(transcript, chat, contents):
    found = differences(transcript, chat)
    assert [(one.content, one.is_deletion) for one in found.rewrites] == [(content, False) for content in contents]
    assert not found.switches


@pytest.mark.parametrize(("length", "shown"), [(20, [0, 1]), (16, [0, 1]), (15, [0])])
def test_a_message_counts_as_shown_with_four_fifths_of_its_text(length, shown):
    assert list(differences(f"u1 a({'x' * length}) u2", f"u1 g({'x' * 20})").shown.values()) == shown


def test_a_cut_of_the_first_reply_counts_once_a_whole_reply_follows():
    first = differences("u1 g7 u2", f"u1 {LONG}")
    second = differences("u1 g7 u2 g2 u3", f"u1 {LONG} u2 g2", unconfirmed=first.unconfirmed)
    assert (edited(first), ids(first.withheld), edited(second)) == ("", LONG, LONG)
