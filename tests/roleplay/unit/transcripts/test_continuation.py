"""Where a transcript continues a stored chat, and whether it is that chat."""

import pytest

from agent.roleplay.chat.transcripts import older_part
from agent.roleplay.chat.transcripts.same_chat import is_same_chat
from tests.harness.chat_clients.notation import continuation, ids, sent, turns

CUT = {"is_whole": False}
RESENDS = {"resends": True}
NINE_TENTHS = "a" * 27 + ". "
"""Of a text that has three more letters."""


@pytest.mark.parametrize(
    ("transcript", "chat", "options", "last", "added", "abandoned"),
    [
        ("u1", "", {}, None, "u1", ""),
        ("u1", "u1 g1", {}, "u1", "", "g1"),
        ("u1", "u1 g1", CUT, None, "u1", "u1 g1"),
        ("u1 g1 u2", "u1 g1", {}, "g1", "u2", ""),
        ("u1 g1 u1", "u1 g1", {}, "g1", "u1", ""),
        ("u1 g1 u2 u3 u4", "u1 g1 -u9 u2 u3 g2 -g3", CUT, "u3", "u4", "g2"),
        ("u1 g1 u3", turns(3), {}, "g1", "u3", "u2 g2 u3 g3"),
        ("u1 g1 u2 a2 u3", "u1 g1", {"compared": 3}, "g1", "u2 a2 u3", ""),
        ("u1 g1 u2 a2 u3", "u1 g1", {"compared": 2, **CUT}, None, "u1 g1 u2 a2 u3", "u1 g1"),
        ("u1 u7 u8 u2", turns(2), {"is_named": True}, "g2", "u1 u7 u8 u2", ""),
    ],
)
def test_the_newest_messages_are_compared_only_with_those_that_were_stored_next(transcript, chat, options, last, added, abandoned):
    place = continuation(transcript, chat, **options)
    assert (place.last and place.last.message.id, place.added, ids(place.abandoned)) == (last, sent(added), abandoned)


@pytest.mark.parametrize(("message", "repaired"), [("u({u1}\n\n{u2})", "u1 u2"), ("u(<b>{g1}</b>)", "a(<b>{g1}</b>)")])
@pytest.mark.parametrize("before", ["", "u7 " * 8])
@pytest.mark.parametrize("compared", [2, 3])
def test_only_the_compared_messages_are_repaired(message, repaired, before, compared):
    place = continuation(f"{before}{message} a9 u3", turns(2), compared=compared)
    assert place.messages == sent(f"{before}{repaired if compared == 3 else message} a9 u3")


@pytest.mark.parametrize(
    ("transcript", "chat", "options", "abandoned"),
    [
        ("u1", "u1 g1", {}, "g1"),
        ("u1", "-u1 g1", {}, "g1"),
        ("u1", "-u9 u1 g1", {}, "g1"),
        ("u1 u9", "u1 g1", {}, ""),
        ("u1", "u1 a1", {}, "a1"),
        ("u1", "u1 g1", CUT, ""),
        ("u1", turns(2), {}, ""),
        ("u1", turns(2), RESENDS, "g1 u2 g2"),
        ("a1 a2 a3 u1", "a1 a2 a3 u1 g1", CUT, "g1"),
        ("a1", "a1 u1 g1", {}, "u1 g1"),
        ("a1 u2", "a1 u1", {}, "u1"),
        ("a(Hi) u2", "a(Hi) u1", {}, ""),
        ("a1 u2", "a1 u1 g1", {}, ""),
        ("a1 u2", "a1 u1 g1", RESENDS, "u1 g1"),
        ("a1 a2 u2 u3 u4", "a1 a2 u1 g1", RESENDS, "u1 g1"),
        ("a1 a2 u2 u3 u4 u5", "a1 a2 u1 g1", RESENDS, ""),
        (f"a({NINE_TENTHS}bbb) u2", f"a({NINE_TENTHS}ccc) u1 g1", RESENDS, "u1 g1"),
        ("a1 a4 a({a2} {a8}) u2", "a1 a4 a({a2} {a9}) u1 g1", RESENDS, ""),
        ("u1", "u(Query. {u1}) g1", {"keeps_history": True}, "u(Query. {u1}) g1"),
        ("u1", "u(Query. {u1}) g1", {}, ""),
        ("u1 a9 u2", "u1 g1", {}, "g1"),
        ("u1 a9 u3", turns(2), {}, ""),
        ("a1 a9 u2", "a1 u1 g1", {}, ""),
        ("u1 a1 u3", "u1 a1 u2 g2", {}, ""),
        ("u1~", "u1 g1", RESENDS, ""),
        ("u1~", "u1 g1", {}, ""),
        ("u2", "u1 g1", RESENDS, ""),
        ("u2", "u1 g1", {"keeps_history": True}, ""),
        ("u2", "u1 g1", {"keeps_history": True, **RESENDS}, "u1 g1"),
    ],
)
def test_a_named_chat_goes_back_without_a_generated_reply_only_on_evidence(transcript, chat, options, abandoned):
    assert ids(continuation(transcript, chat, is_named=True, **options).abandoned) == abandoned


@pytest.mark.parametrize(
    ("transcript", "chat", "options", "is_same"),
    [
        ("u9", "u1 g1", {}, False),
        ("u8 g1 u9", turns(2), {}, False),
        ("u7 u8 g1 u9", turns(2), {}, False),
        ("u7 " * 6 + "g1 u9", turns(2), {"compared": 2}, False),
        ("u7 " * 6 + "g1 u9", turns(2), {"compared": 3}, False),
        ("u7 u7 u1 g1 u9", turns(2), {}, True),
        ("u7 u7 u7 u1 g1 u9", turns(2), {}, False),
        ("u7 " * 6 + "g1 u2 g2 u9", turns(3), {}, True),
        ("u7 u8 g1 u9", "u1 g1 g2", {}, True),
        ("u7 u8 a(Yes) u9", "u1 g(Yes)", {}, False),
        (f"a({NINE_TENTHS}bbb) u9", f"g({NINE_TENTHS}ccc) u2", {}, True),
        (f"a({NINE_TENTHS}bbbb) u9", f"g({NINE_TENTHS}cccc) u2", {}, False),
        (f"a({NINE_TENTHS}bbbb) u9", f"g({NINE_TENTHS}cccc)", {}, True),
        (f"a({NINE_TENTHS}bbb) u9", f"a({NINE_TENTHS}ccc)", {}, True),
        (f"a({NINE_TENTHS}bbbb) u9", f"a({NINE_TENTHS}cccc)", {}, False),
        ("a1 u9", "a1 u1 g1", {}, False),
        ("u(Hi)", "u(Hi)", {}, True),
        ("u(Hi)", "u(Hi) g1", {}, True),
        ("u(Hi)", "u(Hi) g1 g2", {}, False),
        ("u(Hi)", "-u1 " * 6 + "u(Hi) a1 g1", {}, True),
        ("u(Hi)", "-u1 " * 6 + "u(Hi) a1 a2 g1", {}, False),
        ("a(Hi) u9", "a(Hi) g1", {}, False),
        ("a1 u(Hi)", "a1 u(Hi) g1", CUT, True),
        ("a(Hi) u1", "a(Hi) u1 g1", CUT, False),
        ("a1 u1", "a1 u1 g1", CUT, True),
        ("u(A) a(B) u(C)", "u(A) a(B) u(C) g1", CUT, True),
        ("a(Z) u(A) a(B) u(C)", "a(Z) u(A) a(B) u(C) g1", CUT, True),
        ("a1 u9", "u1 " * 6 + "a1 g1", CUT, True),
        ("a1 u9", "u1 " * 6 + "a1 g1 g2", {"length": 7, **CUT}, False),
    ],
)
def test_a_chat_is_the_same_only_with_more_in_common_than_chance_gives(transcript, chat, options, is_same):
    assert is_same_chat(continuation(transcript, chat, **options)) is is_same


@pytest.mark.parametrize(
    ("common", "rest", "is_same"),
    [
        (25, "u1 a99 u2 g1", True),
        (24, "u1 a99 u2 g1", False),
        (9, "u1 a99 u2 g1", False),
        (25, "a99 u1 g1", False),
        (25, "g1 u1 a99", False),
    ],
)
def test_a_long_adopted_chat_can_be_edited_before_its_first_generated_reply(common, rest, is_same):
    start = " ".join(f"a{number}" for number in range(common))
    assert is_same_chat(continuation(f"{start} u9", f"{start} {rest}")) is is_same


@pytest.mark.parametrize(
    ("transcript", "chat", "is_certain"),
    [
        ("u1 g1 u2", "u1 g1", True),
        ("u1 g1 u2", "u1 g1 g2", False),
        ("u1 g1 a2 u2", "u1 g1", False),
        ("u1 a1 u2", "u1 a1", False),
        ("u1 a(Yes) u2", "u1 g(Yes)", False),
        ("a(No) u1 a(Yes) u2", "g(No) u1 g(Yes)", True),
        (f"g1 a({NINE_TENTHS}bbb) u2", f"g1 g({NINE_TENTHS}ccc)", True),
        (f"g1 a({NINE_TENTHS}bbbb) u2", f"g1 g({NINE_TENTHS}cccc) u2", False),
    ],
)
def test_a_chat_is_certain_if_it_ends_with_the_transcripts_last_reply(transcript, chat, is_certain):
    assert continuation(transcript, chat).is_certain() is is_certain


def test_a_chat_fits_better_with_more_matches_and_then_with_less_abandoned():
    fits = [continuation("u1 g1 u2", chat).fit() for chat in ("u1 g1 u2 g2", "u1 g1", "u1 g1 u3", "g1")]
    assert fits == [(5, -1), (4, 0), (4, -1), (3, 0)]


@pytest.mark.parametrize(("options", "has_change"), [({}, False), (CUT, True), ({"compared": 1}, True)])
def test_only_a_chat_that_was_not_compared_whole_has_an_older_part(options, has_change):
    assert continuation("u1 g1 u2", "u1 g1", older=[0], **options).has_older_change() is has_change
    assert not continuation("u1 g1 u2", "u1 g1", **options).has_older_change()


@pytest.mark.parametrize(
    ("transcript", "chat", "may_keep"),
    [
        ("u1 g1 u9", turns(3), False),
        ("u1 g1 u9", f"{turns(3)} u4", True),
        ("u1 g1 u2~", turns(4), False),
        ("u1 g1 u9 u2~", turns(4), True),
        ("u9", turns(4), False),
    ],
)
def test_going_back_by_over_four_messages_may_be_a_branch_but_never_in_a_named_chat(transcript, chat, may_keep):
    assert continuation(transcript, chat).may_keep_original() is may_keep
    assert not continuation(transcript, chat, is_named=True).may_keep_original()


def test_the_older_part_is_found_by_its_distance_from_the_last_reply():
    earlier = f"{turns(50)} u51"
    place = continuation(f"{earlier} g51 u52", "g50 u51 g51", older=older_part.summarize(sent(earlier)))
    assert place.anchors and not place.has_older_change()


def test_a_named_chats_first_request_is_repeated_despite_a_note_before_it():
    assert not continuation("u1", "-a0 u1 g1", is_named=True).is_appended
