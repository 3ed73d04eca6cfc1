"""A backend's edit holds, whatever the client does with its copy of the old text."""

import pytest

from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.notation import payloads, sentence, turns
from tests.roleplay.unit.completions.test_repeated_text import play, stored, texts

NUMBER = "4111 1111"
TEXT = f"I would like the room with a view. My card number is {NUMBER}, so please book it."
MASKED = TEXT.replace(NUMBER, "[removed]")
each_chat = pytest.mark.parametrize("chat", ["", "day"])
each_edit = pytest.mark.parametrize("edited", [MASKED, "[Removed by a moderator]", ""], ids=["masked", "replaced", "emptied"])


def redacted_chat(chat, script, place, edited=MASKED):
    store = MemoryStore()
    words = script.replace(TEXT, "TEXT").split()
    scripts = [" ".join(words[:end]).replace("TEXT", TEXT) for end in range(2, len(words) + 1, 2)]
    name = play(store, scripts, chat)
    store.redact(name, place, edited)
    assert NUMBER not in store.export()
    return store, name


@each_chat
@each_edit
@pytest.mark.parametrize(
    ("script", "place"),
    [
        (f"u({TEXT}) g1 u2 g2", 0),
        (f"u1 g({TEXT}) u2 g2", 1),
        (f"u1 g1 u({TEXT}) g2 u3 g3", 2),
        (f"u1 g1 u({TEXT}) g2", 2),
        (f"u1 g1 u2 g({TEXT})", 3),
    ],
    ids=["first question", "first reply", "middle", "last question", "last reply"],
)
def test_the_edit_holds_while_the_chat_goes_on(chat, edited, script, place):
    store, _ = redacted_chat(chat, script, place, edited)
    play(store, [f"{script} u7 g7", f"{script} u7 g7 u8 g8"], chat)
    expected = texts(f"{script} u7 g7 u8 g8")
    expected[place] = edited
    assert stored(store) == [expected]
    assert NUMBER not in store.export()


@each_chat
@each_edit
def test_the_edit_holds_when_the_reply_is_regenerated(chat, edited):
    store, _ = redacted_chat(chat, f"u1 g1 u({TEXT}) g2", 2, edited)
    play(store, [f"u1 g1 u({TEXT}) g3", f"u1 g1 u({TEXT}) g3 u4 g4"], chat)
    assert stored(store) == [[*texts("u1 g1"), edited, *texts("g3 u4 g4")]]
    assert NUMBER not in store.export()


@each_chat
@pytest.mark.parametrize(
    "later",
    [
        ["u1 g1 u2 g5", f"u1 g1 u2 g({TEXT}) u6 g6"],
        [f"u1 g1 u2 g({TEXT}) u3 g3", "u1 g1 u3 g3 u4 g4", "u1 g1 u3 g3 u4 g4 u5 g5", f"u1 g1 u2 g({TEXT}) u3 g3 u4 g4 u5 g5 u6 g6"],
        [f"u1 g1 u2 g({TEXT} Thank you.) u6 g6"],
    ],
    ids=["swiped away and back", "omitted and resent", "extended"],
)
def test_the_edit_holds_when_the_old_text_returns(chat, later):
    store, _ = redacted_chat(chat, f"u1 g1 u2 g({TEXT})", 3)
    play(store, later, chat)
    (history,) = stored(store)
    assert history[3] == MASKED and history[-1] == sentence("g6")
    assert NUMBER not in store.export()


def test_a_fork_does_not_copy_the_old_text():
    store, _ = redacted_chat("day", f"u1 g1 u({TEXT}) g2", 2)
    play(store, [f"u1 g1 u({TEXT}) g2 u3 g3"], "fork")
    assert NUMBER not in store.export()


@each_chat
@pytest.mark.parametrize("change", [lambda store, name: store.redact(name, 2, "Gone."), lambda store, name: store.forget(name, 2)])
def test_the_first_text_stays_away_after_a_second_change(chat, change):
    store, name = redacted_chat(chat, f"u1 g1 u({TEXT}) g2", 2)
    change(store, name)
    play(store, [f"u1 g1 u({TEXT}) g2 u3 g3"], chat)
    assert NUMBER not in store.export() and MASKED not in store.export()


@each_chat
def test_a_client_that_has_the_edit_can_change_it(chat):
    store, _ = redacted_chat(chat, f"u1 g1 u({TEXT}) g2", 2)
    changed = MASKED.replace("view", "balcony")
    assert store.complete(payloads(f"u1 g1 u({MASKED}) g2 u3"), [sentence("g3")], chat).skipped == 0
    play(store, [f"u1 g1 u({changed}) g2 u3 g3 u4 g4"], chat)
    assert stored(store) == [texts(f"u1 g1 u({changed}) g2 u3 g3 u4 g4")]


def test_other_messages_with_the_old_text_stay():
    store, _ = redacted_chat("day", "u1 g1 u(Yes.) g2 u(Yes.) g3", 2, "No.")
    play(store, ["u1 g1 u(Yes.) g2 u(Yes.) g3 u(Yes.) g4"], "day")
    assert stored(store) == [texts("u1 g1 u(No.) g2 u(Yes.) g3 u(Yes.) g4")]


def test_a_chat_that_no_client_resends_gets_no_traces():
    store = MemoryStore()
    store.add("day", payloads(turns(2).replace("g", "a")))
    store.redact("ann/day", 0, MASKED)
    assert "traces" not in store.export()
