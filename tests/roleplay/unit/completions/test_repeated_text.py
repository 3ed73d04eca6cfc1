"""Text that a chat already has may be a new message, a piece of a reply, or a copy."""

import pytest

from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.notation import payloads, sentence, turns


def texts(script):
    return [one["content"] for one in payloads(script)]


def stored(store):
    return [[text for _, text in history] for history in store.histories().values()]


def play(store, requests, chat="", **options):
    """Each request's script ends with the model's reply."""
    for script in requests:
        *messages, reply = payloads(script)
        outcome = store.complete(messages, [reply["content"]], chat, **options)
    return outcome.conversation


def photo(data):
    parts = [{"type": "text", "text": "Look!"}, {"type": "image_url", "image_url": {"url": data}}]
    return {"role": "user", "content": parts}


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize(
    "message",
    [photo, lambda word: photo(word * 2**19), lambda word: {"role": "user", "content": "Look!", "name": word}],
    ids=["photo", "large photo", "speaker"],
)
@pytest.mark.parametrize(("second", "expected"), [("cat", "Look! B"), ("dog", "Look! A Look! B")])
def test_another_attachment_or_speaker_is_no_regeneration(chat, message, second, expected):
    store = MemoryStore()
    store.complete([message("cat")], ["A"], chat)
    store.complete([message(second)], ["B"], chat)
    assert [text for history in stored(store) for text in history] == expected.split()


@pytest.mark.parametrize(
    ("requests", "history"),
    [
        pytest.param(["u1 g1", "u2 g2", "g1 u3 g3"], "u1 g1 u2 g2 g1 u3 g3", id="bot repeats a reply"),
        pytest.param(["u1 g1", "u2 g2", "g2 u3 g3"], turns(3), id="bot resends the last reply"),
        pytest.param(["u1 g1", "g1 a2 g1 u2 g2"], "u1 g1 a2 g1 u2 g2", id="repeat after a window"),
        pytest.param(["u1 g1", "u(<p>{g1}</p>) g2"], "u1 g1 u(<p>{g1}</p>) g2", id="lone echo in tags"),
        pytest.param(["u1 g1", "g1 u2 u(<p>{g1}</p>) u3 g2"], "u1 g1 u2 u(<p>{g1}</p>) u3 g2", id="echo in tags"),
        pytest.param(
            ["a1 u1 g1", "g1 u2 u({a1}) g2", "u2 u({a1}) g2 a3 u3 g3"],
            "a1 u1 g1 u2 u({a1}) g2 a3 u3 g3",
            id="echo of the greeting",
        ),
        pytest.param(
            ["u1 g1", "u1 g1 u2 g(Oh. {g2} Bye.)", "u1 g1 u2 a(Oh.) g2 a(Bye.) u3 g3"],
            "u1 g1 u2 g(Oh. {g2} Bye.) u3 g3",
            id="split reply",
        ),
        pytest.param(["u(Monday: {u1}) g1", "u(Friday: {u1}) g1 u2 g2"], "u(Friday: {u1}) g1 u2 g2", id="edit before a colon"),
        pytest.param(["u1 g({g1} Pay 1.5)", "u1 a({g1} Pay 15) u2 g2"], "u1 a({g1} Pay 15) u2 g2", id="edit of a number"),
    ],
)
def test_the_history_is_what_was_said(requests, history):
    store = MemoryStore()
    play(store, requests, "day")
    said = [("ann" if one["role"] == "user" else "mira", one["content"]) for one in payloads(history)]
    assert store.histories() == {"ann/day": said}


@pytest.mark.parametrize(("message", "history"), [("u2", "u2"), ("u3", "u2 u3")])
def test_a_retry_of_an_unanswered_message_is_stored_once(message, history):
    store = MemoryStore()
    play(store, ["u1 g1"], "day")
    store.add("day", payloads("u2"))
    play(store, [f"{message} g2"], "day")
    assert stored(store) == [texts(f"u1 g1 {history} g2")]


def test_an_imported_chat_is_not_copied_into_another_story():
    store = MemoryStore()
    store.add("day", payloads("u1 a1"))
    play(store, ["u1 a1 u2 g2"], story="winter")
    assert stored(store) == [texts("u1 a1"), texts("u2 g2")]


@pytest.mark.parametrize("options", [{"chat": "fork"}, {"story": "winter"}])
@pytest.mark.parametrize(("script", "is_stored"), [("u1 g1 u2 g3", False), ("u2 g3", True)])
def test_a_forgotten_message_returns_elsewhere_only_if_typed_again(options, script, is_stored):
    store = MemoryStore()
    store.forget(play(store, ["u1 g1", turns(2)]), 2)
    play(store, [script], **options)
    assert any(sentence("u2") in history for history in stored(store)) is is_stored


def test_a_forgotten_reply_does_not_return_in_pieces():
    store = MemoryStore()
    store.forget(play(store, ["u1 g1", "u1 g1 u2 g({g2} {g3} {g4})"]), 3)
    play(store, ["u1 g1 u2 g2 g3 g4 u5 g5", "u1 g1 u2 g2 g3 g4 u5 g5 u6 g6"])
    (history,) = stored(store)
    assert list(filter(None, history)) == texts("u1 g1 u2 u5 g5 u6 g6")


@pytest.mark.parametrize("chat", ["", "day"])
def test_a_forgotten_message_does_not_return_joined_to_the_next(chat):
    store = MemoryStore()
    store.forget(play(store, ["u1 g1", turns(2)], chat), 2)
    joined = "u1 g1 u({u2}\n\n{u3}) g3"
    play(store, [joined, f"{joined} u4 g4", f"{joined} u4 g4 u5 g5"], chat)
    (history,) = stored(store)
    assert list(filter(None, history)) == texts("u1 g1 u3 g3 u4 g4 u5 g5")


@pytest.mark.parametrize(
    ("requests", "chats"),
    [
        pytest.param(["u(Hi) g1", "u(Hi) u2 g2"], [0, 1], id="more after the same greeting"),
        pytest.param(["u(Hi) g(Hi!)", "u(Hi) g(Hi!) u1 g1", "a(Hi) u1 g2"], [1, 2], id="greeting like a reply"),
        pytest.param(["u(ok) g(Sure)", "u(ok. yes) g(Sure!)", "u(ok) g(Sure) u1 g1"], [2, 1], id="similar short lines"),
    ],
)
def test_unnamed_chats_with_common_lines_stay_apart(requests, chats):
    store = MemoryStore()
    play(store, requests)
    assert stored(store) == [texts(requests[index]) for index in chats]
