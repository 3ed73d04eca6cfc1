"""A forgotten or deleted message stays away, and takes no other message with it."""

import pytest

from tests.harness.chat_clients.client import Client, model_says, user_says
from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.notation import payloads, sentence, turns
from tests.roleplay.unit.completions.test_repeated_text import play, stored, texts

SECRET = "u(Please remember this: PIN 4711.)"
PILLS = "u(Please remember this: my dog needs her pills at noon.)"


def photo(url):
    return [{"type": "image_url", "image_url": {"url": url}}]


@pytest.mark.parametrize("chat", ["day", "fork"])
@pytest.mark.parametrize("forgotten", [f"{SECRET} g2", ""], ids=["resent", "deleted in the client"])
@pytest.mark.parametrize("other", [PILLS, PILLS.replace("noon", "night")], ids=["unchanged", "corrected"])
def test_a_message_that_shares_a_phrase_with_a_forgotten_one_is_kept(chat, forgotten, other):
    store = MemoryStore()
    start = f"u1 g1 {SECRET} g2"
    store.forget(play(store, ["u1 g1", start, f"{start} {PILLS} g3"], "day"), 2)
    resent = f"u1 g1 {forgotten} {other} g3 u4 g4"
    play(store, [resent, f"{resent} u5 g5"], chat)
    assert stored(store)[-1][-6:] == texts(f"{other} g3 u4 g4 u5 g5")
    assert "PIN 4711" not in store.export()


@pytest.mark.parametrize("chat", ["day", "fork"])
@pytest.mark.parametrize("copy", ["a({g1} {g2})", "a({g1} {g2} {g3} {g4})"], ids=["trimmed", "continued"])
def test_an_altered_copy_stays_forgotten_although_it_shares_a_phrase(chat, copy):
    store = MemoryStore()
    store.forget(play(store, ["u1 g1", "u1 g1 u2 g({g1} {g2} {g3})"], "day"), 3)
    play(store, [f"u1 g1 u2 {copy} u5 g5"], chat)
    assert sentence("g2") not in store.export()


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
@pytest.mark.parametrize("chat", ["day", "fork"])
def test_a_message_that_was_removed_from_another_branch_stays_away(remove, chat):
    store = MemoryStore()
    remove(store, play(store, [turns(1), turns(2), turns(3)], "day"), 5)
    play(store, ["u1 g1 u8 g8"], "day")
    play(store, [turns(4)], chat)
    assert list(filter(None, stored(store)[-1])) == texts("u1 g1 u2 g2 u3 u4 g4")
    assert sentence("g3") not in store.export()


def test_a_fork_of_a_long_chat_restores_no_early_message():
    store = MemoryStore()
    store.forget(play(store, [turns(1), turns(2), turns(40), turns(70)], "day"), 2)
    play(store, [turns(71)], "fork")
    assert stored(store)[-1] == texts(f"u1 g1 u() g2 {turns(69, first=3)}")


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize(("place", "url"), [(2, "cat.png"), (4, "dog.png")])
def test_an_omitted_photo_stays_and_is_not_stored_again(chat, place, url):
    client = Client(chat=chat)
    whole = client.say([], "Hello.", photo("cat.png"), photo("dog.png"), "It rains.")
    later = client.say(whole[:place] + whole[place + 2 :], "It snows.", "It thaws.", "It blooms.")
    assert url in client.service.export()
    client.say(whole + later[6:], "It hails.")
    assert client.service.export().count(url) == 1


@pytest.mark.parametrize("chat", ["", "day"])
def test_an_omitted_turn_is_hidden_and_keeps_its_text_until_it_is_forgotten(chat):
    store = MemoryStore()
    name = play(store, ["u1 g1", "u1 g1 u9 g9", "u1 g1 u9 g9 u2 g2", *map(turns, range(3, 7))], chat)
    assert stored(store) == [[*texts("u1 g1"), "", "", *texts(turns(5, first=2))]]
    assert sentence("u9") in store.export() and sentence("g9") in store.export()
    store.forget(name, 2)
    play(store, [f"u1 g1 u9 g9 {turns(6, first=2)}"], chat)
    assert sentence("u9") not in store.export()


def test_a_photo_stays_if_the_client_leaves_out_nothing_else():
    client = Client()
    transcript = client.say([], "Hello.", photo("cat.png"), "It rains.")
    transcript.remove(user_says(photo("cat.png")))
    client.say(transcript, "It snows.", "It thaws.", "It blooms.")
    assert "cat.png" in client.service.export()


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("url", ["cat.png", "dog.png"], ids=["regenerated", "replaced"])
def test_a_removed_photo_without_a_caption_stays_away_and_hides_no_other(remove, chat, url):
    client = Client(chat=chat)
    transcript = client.say([], "Hello.", "It rains.", photo("cat.png"))
    remove(client.service, *client.service.histories(), 4)
    client.say(transcript[:4], photo(url), "It snows.", "It thaws.")
    assert "cat.png" not in client.service.export()
    assert ("dog.png" in client.service.export()) == (url == "dog.png")


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
def test_a_removed_tool_call_stays_away_and_hides_no_other_with_its_id(remove):
    def call(town):
        function = {"name": "weather", "arguments": town}
        calls = [{"id": "call_0", "type": "function", "function": function}]
        return [model_says(None, tool_calls=calls), {"role": "tool", "tool_call_id": "call_0", "content": "Rain."}]

    client = Client(chat="day")
    start = [*client.say([], "Hello.", "It rains."), user_says("And there?")]
    name = client.send(start + call("Bergen")).conversation
    remove(client.service, name, 6)
    remove(client.service, name, 5)
    client.send(start + call("Bergen"))
    client.send(start + call("Bergen") + call("Oslo"))
    assert "Bergen" not in client.service.export()
    assert "Oslo" in client.service.export()


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
def test_a_new_start_after_a_removed_first_message_is_stored_once(remove):
    store = MemoryStore()
    remove(store, play(store, [turns(1), turns(2)], "day"), 0)
    play(store, ["u7 g7", "u7 g7 u8 g8"], "day")
    assert list(filter(None, stored(store)[0])) == texts("g1 u2 g2 u7 g7 u8 g8")


@pytest.mark.parametrize(("chat", "places"), [("", [0]), ("day", [0]), ("day", [0, 0]), ("day", [1, 0])])
def test_a_deleted_first_message_stays_away_when_its_reply_is_regenerated(chat, places):
    store = MemoryStore()
    name = play(store, ["u1 g1"], chat)
    for place in places:
        store.delete(name, place)
    play(store, ["u1 g2", "u1 g3", "u1 g3 u4 g4"], chat)
    assert sentence("u1") not in store.export()
    assert stored(store)[-1][-3:] == texts("g3 u4 g4")


def test_a_chat_without_any_message_left_stores_only_new_ones():
    store = MemoryStore()
    name = play(store, [turns(1), turns(2)], "day")
    for _ in range(4):
        store.delete(name, 0)
    play(store, [turns(3), turns(4)], "day")
    assert list(filter(None, stored(store)[0])) == texts("u3 g3 u4 g4")


def skipped(store, script, chat):
    return store.complete(payloads(script), [sentence("g99")], chat).skipped


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("old", ["u1", "u2", "g2", "u4", "g4"])
@pytest.mark.parametrize(
    ("new", "count"),
    [("{OLD}", 0), ("{OLD~}", 1), ("{OLD} {u77}", 1), ("{u77}", 1), (None, 0)],
    ids=["unchanged", "corrected", "extended", "rewritten", "dropped"],
)
def test_an_edit_of_a_removed_message_is_reported_as_skipped(remove, chat, old, new, count):
    store = MemoryStore()
    name = play(store, [turns(number) for number in range(1, 5)], chat)
    remove(store, name, turns(4).split().index(old))
    edited = f"{old[0]}({new.replace('OLD', old)})" if new else ""
    assert skipped(store, f"{turns(4).replace(old, edited)} u5", chat) == count
    for text in (old, f"{old}~", "u77"):
        assert sentence(text) not in store.export()


def test_an_altered_copy_in_a_fork_is_reported_as_skipped():
    store = MemoryStore()
    store.forget(play(store, [turns(1), turns(2), turns(3)], "day"), 2)
    assert skipped(store, "u1 g1 u({u2} {u77}) g2 u3 g3 u4", "fork") == 1
    assert skipped(store, f"{turns(3)} u4", "second fork") == 0


@pytest.mark.parametrize("script", ["u1 g1 u2 g2 u77 g3 u4", "u1 g1 u2 g2 u(A note) u3 g3 u4"])
def test_other_changes_beside_a_removed_message_are_not_reported(script):
    store = MemoryStore()
    store.forget(play(store, [turns(1), turns(2), turns(3)], "day"), 2)
    assert skipped(store, script, "day") == 0


def chat_without(remove, place, chat="day", length=4):
    store = MemoryStore()
    remove(store, play(store, [turns(number) for number in range(1, length + 1)], chat), place)
    return store


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
@pytest.mark.parametrize("old", ["u1", "u2", "g2"])
def test_a_corrected_copy_stays_out_of_a_fork(remove, old):
    store = chat_without(remove, turns(4).split().index(old))
    assert skipped(store, f"{turns(4)} u5".replace(old, f"{old}~"), "fork") == 1
    assert list(filter(None, stored(store)[1])) == texts(f"{turns(4).replace(old, '')} u5 g99")


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
def test_turns_that_an_outage_left_unstored_do_not_pass_for_removed_ones(remove):
    store = chat_without(remove, 7)
    remove(store, "ann/day", 6)
    assert skipped(store, f"{turns(3)} u7 g7 u8", "day") == 0
    assert stored(store)[0][-4:] == texts("u7 g7 u8 g99")


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
@pytest.mark.parametrize(
    "script",
    ["u1 g1 u2 g(Mira: {g2}) u3 g3 u4 g4 u5", "u3 g3 u(A note) u4 g4 u5"],
    ids=["label", "note in a window"],
)
def test_a_clients_own_text_is_not_reported_as_an_edit(remove, script):
    assert skipped(chat_without(remove, 3), script, "day") == 0


@pytest.mark.parametrize(
    ("remove", "chat"),
    [(MemoryStore.forget, ""), (MemoryStore.forget, "day"), (MemoryStore.delete, ""), (MemoryStore.delete, "day")],
)
def test_going_back_to_the_first_reply_restores_no_removed_question(remove, chat):
    store = chat_without(remove, 0, chat)
    play(store, ["u1 g7", "u1 g7 u8 g8"], chat)
    assert sentence("u1") not in store.export()
    assert stored(store)[-1][-3:] == texts("g7 u8 g8")


def test_a_rewrite_beside_a_deleted_message_is_stored():
    store = chat_without(MemoryStore.delete, 2)
    play(store, ["u1 g1 u2 g77 u3 g3 u4 g4 u5 g5"], "day")
    assert stored(store) == [texts("u1 g1 g77 u3 g3 u4 g4 u5 g5")]


@pytest.mark.parametrize(
    "script",
    [
        "a9 u1 g1 g2 u3 g3 u4 g4 u5",
        "u9 a9 u1 g1 g2 u3 g3 u4 g4 u5",
        "u1 g1 g2 u3 g3 u9 a9 u4 g4 u5",
    ],
    ids=["greeting", "earlier turn", "inserted turn"],
)
def test_a_deletion_takes_no_message_from_elsewhere_in_a_fork(script):
    store = chat_without(MemoryStore.delete, 2)
    assert skipped(store, script, "fork") == 0
    assert stored(store)[1] == texts(f"{script} g99")


def test_an_earlier_deletion_takes_no_reply_that_was_left_unstored():
    store = chat_without(MemoryStore.delete, 2)
    start = "u1 g1 g2 u3 g3 u4 g4 u5"
    play(store, [f"{start} g5"], "day")
    store.pop("ann/day")
    assert skipped(store, f"{start} g6 u7", "day") == 0
    assert stored(store) == [texts(f"{start} g6 u7 g99")]


@pytest.mark.parametrize("old", ["u2", "g2"])
def test_a_corrected_copy_of_a_deleted_turn_stays_out_of_a_fork(old):
    store = chat_without(MemoryStore.delete, 3)
    store.delete("ann/day", 2)
    assert skipped(store, f"{turns(4)} u5".replace(old, f"{old}~"), "fork") == 1
    assert list(filter(None, stored(store)[1])) == texts("u1 g1 u3 g3 u4 g4 u5 g99")


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
@pytest.mark.parametrize("script", ["u3", "u7 g7 u3"])
def test_a_removed_message_from_the_middle_can_be_typed_again(remove, script):
    store = chat_without(remove, 4)
    play(store, [f"{script} g9"], "day")
    assert stored(store)[0][-2:] == texts("u3 g9")


@pytest.mark.parametrize(("chat", "more"), [("", {"name": "Bo"}), ("other", {})])
def test_a_forgotten_first_question_takes_no_other_chats_opening(chat, more):
    store = chat_without(MemoryStore.forget, 0, "")
    store.complete([user_says(sentence("u1"), **more)], [sentence("g9")], chat)
    assert stored(store)[1] == texts("u1 g9")


def chat_without_turn(number, chat, length=4):
    store = chat_without(MemoryStore.delete, 2 * number - 1, chat, length)
    store.delete(*store.histories(), 2 * number - 2)
    return store


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("length", [4, 30])
def test_going_back_to_a_deleted_turn_restores_no_question(chat, length):
    store = chat_without_turn(3, chat, length)
    assert skipped(store, f"{turns(2)} u3", chat) == 1
    play(store, [f"{turns(2)} u3 g98", f"{turns(2)} u3 g98 u77 g77"], chat)
    assert sentence("u3") not in store.export()
    assert list(filter(None, stored(store)[-1])) == texts(f"{turns(2)} g98 u77 g77")


@pytest.mark.parametrize("chat", ["", "day"])
def test_regenerating_a_deleted_last_turn_restores_no_question(chat):
    store = chat_without_turn(4, chat)
    assert skipped(store, f"{turns(3)} u4", chat) == 1
    play(store, [f"{turns(3)} u4 g98", f"{turns(3)} u4 g98 u5 g5"], chat)
    assert sentence("u4") not in store.export()
    assert list(filter(None, stored(store)[-1])) == texts(f"{turns(3)} g98 u5 g5")


@pytest.mark.parametrize("length", [1, 4])
def test_a_named_chat_can_delete_its_last_turn_and_ask_again(length):
    store = chat_without_turn(length, "day", length)
    asked = f"{turns(length - 1)} u{length}"
    assert store.complete(payloads(asked), [sentence("g99")], "day", "always").skipped == 0
    assert stored(store) == [texts(f"{asked} g99")]


def test_asking_again_restores_no_forgotten_question():
    store = chat_without(MemoryStore.forget, 6)
    assert store.complete(payloads(f"{turns(3)} u4"), [sentence("g99")], "day", "always").skipped == 1


def test_a_question_can_be_edited_into_a_short_line_that_was_deleted():
    store = MemoryStore()
    start = "u1 g1 u(Go on.) g2"
    store.delete(play(store, ["u1 g1", start, f"{start} u3 g3"], "day"), 2)
    play(store, ["u1 g1 g2 u(Go on.) g4"], "day")
    assert stored(store) == [texts("u1 g1 g2 u(Go on.) g4")]


@pytest.mark.parametrize("later", [0, 28], ids=["deleted last", "deleted early"])
def test_going_back_to_the_first_reply_of_a_long_chat_restores_no_deleted_question(later):
    store = chat_without(MemoryStore.delete, 0, length=30 - later)
    play(store, [turns(number) for number in range(31 - later, 32)], "day")
    assert skipped(store, "u1", "day") == 1
    play(store, ["u1 g77", "u1 g77 u78 g78"], "day")
    assert sentence("u1") not in store.export()
    assert stored(store)[0][-3:] == texts("g77 u78 g78")


@pytest.mark.parametrize("chat", ["", "day"])
def test_a_forgotten_first_question_that_is_sent_again_is_reported_as_skipped(chat):
    assert skipped(chat_without(MemoryStore.forget, 0, chat), "u1", chat) == 1


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("places", [[5], [5, 4]], ids=["reply", "turn"])
def test_regenerating_after_a_deleted_reply_stores_the_question_once(chat, places):
    store = chat_without(MemoryStore.delete, 5, chat)
    for place in places[1:]:
        store.delete(*store.histories(), place)
    [before] = stored(store)
    play(store, [f"{turns(3)} u4 g77", f"{turns(3)} u4 g77 u5 g5"], chat)
    assert stored(store) == [before[:-1] + texts("g77 u5 g5")]


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
@pytest.mark.parametrize("chat", ["", "day"])
def test_a_corrected_reply_stays_out_when_the_next_question_is_edited(remove, chat):
    store = chat_without(remove, 5, chat)
    assert skipped(store, f"{turns(2)} u3 g3~ u77", chat) == 1
    play(store, [f"{turns(2)} u3 g3~ u77 g99 u78 g78"], chat)
    assert sentence("g3~") not in store.export()
    assert list(filter(None, stored(store)[-1])) == texts(f"{turns(2)} u3 u77 g99 u78 g78")


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("unstored", ["", "u7 g7"], ids=["at once", "after an outage"])
def test_a_corrected_question_stays_out_when_the_last_turn_was_deleted(chat, unstored):
    store = chat_without_turn(4, chat)
    assert skipped(store, f"{turns(3)} u4~ g4 {unstored} u8", chat) == 1
    assert list(filter(None, stored(store)[-1])) == texts(f"{turns(3)} {unstored} u8 g99")


def test_a_repeated_short_question_does_not_put_a_forks_reply_in_a_removed_place():
    store = MemoryStore()
    start = "u1 g1 u(Go on.) g2"
    store.forget(play(store, ["u1 g1", start, f"{start} u3 g3"], "day"), 3)
    assert skipped(store, "u1 g1 u3 g3~ u4 a4 u(Go on.) a5 u6", "fork") == 0
    assert sentence("a5") in store.export()


@pytest.mark.parametrize("remove", [MemoryStore.forget, MemoryStore.delete])
def test_a_bot_can_repeat_removed_text_in_a_long_chat_without_its_first_question(remove):
    store = chat_without(remove, 24, length=13)
    remove(store, "ann/day", 0)
    play(store, ["u77 g77", "u13 g78"], "day")
    assert stored(store)[0][-4:] == texts("u77 g77 u13 g78")


@pytest.mark.parametrize("length", [4, 13])
def test_only_the_first_question_passes_for_a_regeneration_of_the_first_reply(length):
    store = chat_without(MemoryStore.forget, 4, length=length)
    store.forget("ann/day", 0)
    play(store, ["u3 g77"], "day")
    assert stored(store)[0][-2:] == texts("u3 g77")


@pytest.mark.parametrize("chat", ["day", "fork"])
def test_many_deleted_messages_all_stay_away(chat):
    store = MemoryStore()
    name = play(store, [turns(1), turns(2), turns(25)], "day")
    for place in reversed(range(4, 46)):
        store.delete(name, place)
    play(store, [turns(26)], chat)
    assert list(filter(None, stored(store)[-1])) == texts(f"{turns(2)} {turns(3, first=24)}")
