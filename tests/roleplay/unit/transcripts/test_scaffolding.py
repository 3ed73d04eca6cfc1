"""Which text is the client's own, and what a request teaches about the next."""

import pytest
from msgspec.structs import replace

from agent.roleplay.chat.conversations import quoting
from agent.roleplay.chat.transcripts import older_part, scaffolding
from agent.roleplay.chat.transcripts.alignment import Alignment
from agent.roleplay.chat.transcripts.prompts import read_prompt
from agent.roleplay.chat.transcripts.wording import key_of
from tests.harness.chat_clients.notation import continuation, expand, kept, keys, payloads, sent, sentence, turns

NOTED = "u({u1}\n{s1})"
"""A message with the client's note."""
NOTE = "u({s1})"
CONTINUE = "s([Continue your last message.])"


def aligned(script, chat, compared=100, **notes):
    prompt = read_prompt(payloads(script))
    transcript = prompt._replace(compared=compared, opening=[])
    return Alignment(transcript, kept(chat, **notes), is_whole=True)


@pytest.mark.parametrize(
    ("text", "speech"),
    [
        ("Hi\nAttached file: ``````!", "Hi\n!"),
        ("Attached file: ```x```Hi", "Hi"),
        ("Hi\nAttached file: ``` open", None),
        ("Attached file: ```x```", None),
        ("<file></file>Hi", "Hi"),
        ("Hi\n<file>open", None),
        ("<file>x</file><query>Hi</query>", "Hi"),
        ("<file>x</file><query>Hi</query>Ho", "Ho"),
        ("# Hi\n<file>x</file>", "# Hi"),
    ],
)
def test_only_a_closed_document_beside_speech_is_removed(text, speech):
    assert quoting.without_documents(text) == (speech or text)


@pytest.mark.parametrize(
    ("script", "speech"),
    [
        ("u(.) u([Start]) a1 u1", "a1 u1"),
        ("u([Start) a1 u1", "u([Start) a1 u1"),
        ("a(.) u1", "a(.) u1"),
        ("u(.)", "u(.)"),
        ("s0 s1 u1 s1 u2", "u2"),
        ("s1 u1 a1 s1 u2", "u1 a1 u2"),
        ("s0 s1 u1 a1 s1 u2 a2 s1 u3 a3 u4", "u3 a3 u4"),
        ("s1 u1 a1 s2 u2", "u1 a1 u2"),
        ("s2 u1 a1 s1 u2", "u1 a1 u2"),
        ("u1 a1 s2 a2 u2", "a2 u2"),
        ("a1 u1 s2 a2 u2", "a1 u1 a2 u2"),
        ("u1 a1 s2 a2 u2 a3 u3", "u1 a1 a2 u2 a3 u3"),
        ("u1 u2 s2 u3 a1 u4", "u1 u2 u3 a1 u4"),
        ("s0 s() u1 s() u2", "u2"),
        pytest.param(f"s0 s1 {turns(50)} s1 u0", "u0", id="100 examples"),
        pytest.param(f"s0 s1 a0 {turns(50)} s1 u0", f"a0 {turns(50)} u0", id="101 messages"),
    ],
)
def test_placeholders_and_marked_examples_are_left_out(script, speech):
    assert [one.text for one in read_prompt(payloads(script)).messages] == [one.text for one in sent(speech)]


@pytest.mark.parametrize(
    ("script", "prefill", "length"),
    [
        ("u1 u(Ann: Hi)", "Mira: ", 1),
        ("u1 u(Ann: Hi) u2", "Mira:", 1),
        ("u1 u(Ann: Hi)", "", 0),
        ("u1 a(Mira: Hi) u(Ann: Hi) u2", "", 1),
        ("u1 a(Mira: Hi) u2", "", 0),
        ("u1 a(Mira: Hi)", "", 0),
        ("a1 u(Ann: Hi)", "Mira:", 0),
        ("u(Ann: Ho) u(Ann: Hi)", "Mira:", 0),
        ("", "Mira:", 0),
    ],
)
def test_a_first_turn_is_a_definition_if_only_it_lacks_a_name(script, prefill, length):
    assert scaffolding.unlabelled_opening(sent(script), prefill) == length


@pytest.mark.parametrize(
    ("script", "other", "length", "other_length"),
    [
        ("u(Go) a1 u1", "u(Go) a2 u2 g2", 1, 1),
        ("u0 a1 u1", "u0 a1 u2", 0, 0),
        ("u0 a1 u1", "u0 g1", 0, 0),
        ("u0 u1", "u0 a1 u2 a2", 0, 0),
        ("u0 a1 u1", "u0 u2 g2", 0, 0),
        ("u0 u1", "u0 a1 u2 g2", 0, 0),
        ("a0 a1 u1", "a0 a1 u2 g2", 0, 0),
        ("u0 a0 a1 u1", "u0 a1 u2 g2", 2, 1),
        ("u0 u5 a0 a1 u1", "u0 a0 a1 u2 g2", 3, 2),
        ("u0 a0 u5 a1 u1", "u0 a1 u2 g2", 0, 0),
        ("u8 a1 u1", "u9 a1 u2 g2", 1, 1),
        ("u8 a(Good morning!) u1", "u9 a(Good morning!) u2 g2", 1, 1),
        ("u8 a(Good morning) u9", "u9 a(Good morning) u8 g2", 0, 0),
        pytest.param(f"{turns(50)} a1 u0", "u1 a1 u2 g2", 100, 1, id="100 examples"),
        pytest.param(f"a0 {turns(50)} a1 u0", "u1 a1 u2 g2", 0, 0, id="101 messages"),
    ],
)
def test_only_two_shapes_of_a_shared_start_are_an_opening(script, other, length, other_length):
    assert scaffolding.shared_opening(sent(script), kept(other)) == (length, list(range(other_length)))


@pytest.mark.parametrize(("chat", "count"), [("u1 a1 u2", 1), ("u1 g1", 0), ("u1 u2", 0), ("u1 " * 6 + "a1", 6), ("u1 " * 7 + "a1", 0)])
def test_up_to_six_messages_precede_a_greeting(chat, count):
    history = kept(chat)
    assert [place for place in range(len(history)) if scaffolding.is_before_greeting(history, place)] == list(range(count))


@pytest.mark.parametrize(
    ("script", "stripped"),
    [
        ("u(Hi\n\n {s1}\n\nHo)", "u(Hi\n\nHo)"),
        (f"{NOTED} a1 {NOTE}", None),
        ("t({s1})", None),
        (f"{NOTE} a1 u2", "a1 u2"),
        (f"a1 {NOTE}", None),
        (f"a1 u1 {NOTE} a2 u2", "a1 u1 a2 u2"),
        ("u1 a({s1}) u2", "u1 u2"),
    ],
)
def test_a_known_line_is_not_compared_unless_it_occurs_twice_or_is_a_new_message(script, stripped):
    compared = scaffolding.strip(sent(script), keys("s1"), kept("a1"))
    assert [one.text for one in compared] == [one.text for one in sent(stripped or script)]


def test_a_new_message_is_left_out_only_if_the_client_has_withdrawn_it_before():
    (note,) = sent(NOTE)
    photo = replace(note, payload={"photo": 1})
    assert scaffolding.strip([note], keys("s1"), kept(f"-{NOTE}")) == []
    assert scaffolding.strip([note], keys("s1"), kept("u1")) == [replace(note, is_quoted=False)]
    assert scaffolding.strip([photo], keys("s1"), kept(f"-{NOTE}")) == [replace(photo, is_quoted=False)]


@pytest.mark.parametrize(
    ("script", "chat", "places"),
    [
        (f"u1 g1 u2 {NOTE}", f"{NOTED} g1", [0]),
        ("u1 g1 u2 u(Ann: {s1})", f"{NOTED} g1", [0]),
        ("u1 g1 u2", f"{NOTED} g1", []),
        ("u1 a({s1}) g1 u2", f"{NOTED} g1", [0]),
        (f"u1 g1 u2 {NOTE}", "u({s1}\n{u1}) g1", [0]),
        (f"{NOTE} g0 u1 g1 u2", f"g0 {NOTED} g1", []),
        (f"u({{u1}} {{s1}} Hm) g1 u2 {NOTE}", f"{NOTED} g1", []),
        (f"u1 g1 u2 {NOTE}", f"u1 {NOTE} g1", [1]),
        (f"u1 g1 u2 {NOTE}", f"u1 -{NOTE} g1", []),
        (f"g0 u1 g1 u2 {NOTE}", f"g0 {NOTE} u1 g1", [1]),
        (f"g0 g1 u2 {NOTE}", f"g0 {NOTE} g1", []),
        (f"g0 a1 u1 g1 u2 {NOTE}", f"g0 {NOTE} a1 u1 g1", []),
        (f"u0 u1 g1 u2 {NOTE}", "u0 a({s1}) u1 g1", []),
        (f"g1 u2 {NOTE}", f"{NOTE} g1", []),
        (f"a0 u1 g1 u2 {NOTE}", f"{NOTE} a0 u1 g1", [0]),
        (f"u1 g1 u2 {NOTE}", "u1 g({g1}\n{s1})", []),
        (f"u1 g2 u2 {NOTE}", "u1 g({s1}) g2", []),
        ("a({s1}) u2 g2 u3", f"{NOTED} g1 u2 g2", [0]),
        (f"g2 u3 {NOTE}", f"{NOTED}{' u0' * 4} g1 g2", [0]),
        (f"g2 u3 {NOTE}", f"{NOTED}{' u0' * 5} g1 g2", []),
        (f"g2 u3 {NOTE}", f"g0 {NOTED} g1 g2", []),
        (f"g2 u3 {NOTE}", f"g0 g0 g0 {NOTED}{' u0' * 5} g2", [3]),
        (f"g2 u3 {NOTE}", f"g0 g0 g0 {NOTED}{' u0' * 6} g2", []),
        (f"g0{' u8' * 5} a({{s1}}){' u8' * 5} g1 u2", f"g0 {NOTED} g1", []),
        (f"g0{' u8' * 5} a({{s1}}){' u8' * 6} g1 u2", f"g0 {NOTED} g1", [1]),
        (f"a({{s1}}) g1 u2 {NOTE}", f"{NOTED} g1", []),
        (f"a({{s1}}) g0 g1 u2 {NOTE}", f"g0 {NOTED} g1", [1]),
        (f"g0 g1 {NOTE}", f"g0 {NOTED} g1", [1]),
        (f"g0 a({{g1}}\n{{s1}}) {NOTE}", f"g0 {NOTED} g1", []),
        ("u1 g1 u({u2}\n{s1}) g2 u3", f"{NOTED} g1 u2 g2", [0]),
        ("u1 g1 u({s1}\n{u2}) g2 u3", f"{NOTED} g1 u2 g2", [0]),
        ("u1 g1 u({u2}\n{s1}\nHm) g2 u3", NOTED + " g1 u({u2}\n{s1}) g2", []),
        (f"g0 u1 a9 u2 {NOTE}", f"g0 u1 {NOTE} g1", [2]),
        (f"g0 u1 a9 u2 {NOTE}", f"g0 u1 g1 u3 {NOTE}", [4]),
        (f"u0 g0 u2 {NOTE}", f"u0 g0 {NOTED} g1", []),
        (f"g0 u1 u2 {NOTE}", f"g0 u1 {NOTE} g1", []),
        ("u({u2}\n{s1})", f"u0 g0 {NOTED} g1", [2]),
        ("u({u2}\n{s1})", f"{NOTED} g1", [0]),
        ("u({u2}\n{s1})", f"{NOTED} a1", [0]),
        ("u({u2}\n{s1})", f"{NOTED} g1 u3 g3", [0]),
        ("u2", "", []),
        (f"u1 a9 u2 {NOTE}", f"u1 {NOTE}", [1]),
        (f"g0 a9 u2 {NOTE}", f"g0 {NOTED} g1", [1]),
        ("a({s1}) g0 g1 u2", f"g0 {NOTED} g1", []),
        ("g0 a({s1}) u1 g1 u2", f"g0 {NOTED} g1", []),
    ],
)
def test_a_line_is_scaffolding_if_it_moves_later_but_a_turn_never_loses_all_its_text(script, chat, places):
    place = continuation(script, chat)
    moved = scaffolding.moved_lines(place.messages, place.history, place.matches, ())
    assert moved == {place: set(keys("s1")) for place in places}


@pytest.mark.parametrize(("line", "has_moved"), [("Good night.", False), ("Good night!!", True), ("-" * 12, True)])
def test_a_stock_phrase_is_no_scaffolding(line, has_moved):
    assert bool(aligned(f"u1 g1 u({{u2}}\n{line})", f"u({{u1}}\n{line}) g1").notes().scaffolding) is has_moved


@pytest.mark.parametrize(("copy", "known"), [(NOTED, "s2"), ("u1", "s1 s2")])
def test_a_line_that_stays_with_its_message_in_the_next_request_is_speech(copy, known):
    alignment = aligned(f"g0 {copy} g1 u2", f"g0 {NOTED} g1", scaffolding=keys("s1 s2"))
    assert alignment.notes().scaffolding == keys(known)


def test_the_notes_are_bounded():
    names = [f"s{number}" for number in range(10)]
    known = [*range(200), *keys(" ".join(names))]
    lines = "\n".join(map(sentence, names))
    notes = aligned(f"g1 u(Hi\n{lines})", "g1", scaffolding=known).notes()
    assert (notes.scaffolding, notes.closing) == (known[10:], known[-8:])


@pytest.mark.parametrize(("script", "closing"), [(f"a0 g1 u2 {NOTE} s2", "s1 s2"), (f"g1 {NOTE} u2", ""), ("u0 u1 g1 s2", "s3")])
def test_the_closing_is_what_last_followed_a_message_of_the_user(script, closing):
    notes = aligned(script, "g1", scaffolding=keys("s1"), closing=keys("s3")).notes()
    assert (notes.closing, notes.unconfirmed, notes.resends) == (keys(closing), [], True)


@pytest.mark.parametrize(
    ("start", "length", "compared", "is_unsettled"),
    [("u999 g0", 45, 2000, True), ("u999 g0", 45, 100, False), ("u0 g0", 45, 2000, False), ("u0", 45, 2000, True), ("u0", 2, 2000, False)],
)
def test_an_older_part_with_a_doubtful_change_is_compared_again(start, length, compared, is_unsettled):
    notes = aligned(f"{start} {turns(length)} u99", f"u0 g0 {turns(length)}", compared).notes()
    assert (notes.older == older_part.UNSETTLED) is is_unsettled


@pytest.mark.parametrize(
    ("script", "purpose"),
    [
        ("u0 u1 g1 u2", "REPLY"),
        (f"u0 u1 g1 u2 {NOTE}", "REPLY"),
        (f"u0 u1 g1 {NOTE} u2", "TASK"),
        (f"u0 u1 g1 {NOTE} u2 u3", "REPLY"),
        (f"u0 u1 g1 u5 {NOTE}", "REPLY"),
        (f"{NOTE} u2", "REPLY"),
        ("u0 u1 g1 s2", "REPLY"),
        ("u0 u1 g1 s9", "TASK"),
        ("u0 u1 g1 s9 a(Well)", "TASK"),
        ("a9 a(Well)", "REPLY"),
        ("a9 s2", "TASK"),
        (f"u1 g1 {CONTINUE}", "EXTENSION"),
        (f"u1 g1 a9 {CONTINUE}", "TASK"),
        (f"u1 g1 u5 g5 {CONTINUE}", "TASK"),
    ],
)
def test_a_request_is_a_task_if_something_unusual_closes_it(script, purpose):
    assert aligned(script, "u0 u1 g1 u5 -g5", scaffolding=keys("s1"), closing=keys("s2 s3 s1")).purpose().name == purpose


@pytest.mark.parametrize(
    ("copy", "stored", "text"),
    [
        ("{g1}", "{g1} And", "{g1} "),
        ("Mira: {g1}", "{g1} And", "{g1} "),
        ("*{g1}*", "{g1} And ", "{g1} And "),
        ("{g1}", "Hm</think>{g1}", "{g1} <think>"),
        ("{g1}", "<think>Hm</think>{g1}", "{g1} "),
    ],
)
def test_a_reply_is_continued_from_what_the_client_has_kept(copy, stored, text):
    assert aligned(f"a0 u1 a({copy}) {CONTINUE}", f"a0 u1 g({stored})").extended_text() == expand(text)


@pytest.mark.parametrize(
    ("copy", "stored", "is_scaffolding"),
    [("{g3}", "Sure. {g3}", True), ("Sure. {g3}", "Sure. {g3}", False), ("{g3}", "{g3}", False), ("sure", "Sure.", False)],
)
def test_a_prefill_that_does_not_come_back_is_scaffolding(copy, stored, is_scaffolding):
    alignment = aligned(f"{turns(2)} u3 a({copy}) u4 a(Sure.)", f"{turns(2)} u3 g({stored})")
    expected = ("", [sentence("g3")], [key_of("Sure.")]) if is_scaffolding else ("Sure.", [], [])
    assert (alignment.prefill, [one.content for one in alignment.rewrites], alignment.notes().scaffolding) == expected


@pytest.mark.parametrize(("last", "contents"), [("g(Sure. Hi)", ["Hi"]), ("a(Sure. Hi)", [])])
def test_a_bots_repeated_prefill_is_scaffolding(last, contents):
    prompt = read_prompt(payloads("u3 a(Sure.)"))
    alignment = Alignment(prompt, kept(f"u1 g1 u2 {last}"), is_whole=True, is_named=True)
    assert [one.speech for one in alignment.rewrites] == contents
    assert all(one.content == one.kept.content for one in alignment.rewrites)


def test_a_prompt_never_recalls_what_it_shows_or_the_user_has_removed():
    alignment = aligned("g1 u2~ g2 u4 g4 u9", turns(5))
    assert alignment.unquotable_ids() == set(turns(5).split()) - {"u1"}
    assert alignment.unquotable_ids(dropped=3) == set(turns(5).split()) - {"u1", "g1", "g2"}
