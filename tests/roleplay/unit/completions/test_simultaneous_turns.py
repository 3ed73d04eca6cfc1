"""A turn that another device never saw is no deleted turn."""

import asyncio
import json

import pytest

from agent.roleplay.chat.transcripts.messages import NOTES
from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.notation import payloads, sentence, turns
from tests.roleplay.unit.completions.test_repeated_text import play

PHONE = {NOTES: {"device": 1}}
LAPTOP = {NOTES: {"device": 2}}
CONTINUE = "s([Continue your last message.])"


class SlowStore(MemoryStore):
    """Another request can run between a request's reads and its write."""

    meanwhile = None

    async def _route(self, handler, *arguments):
        if handler == "conversations.import_messages" and self.meanwhile:
            other_request = self.meanwhile
            self.meanwhile = None
            await asyncio.to_thread(other_request)
        return await super()._route(handler, *arguments)


def missing_from(store, script):
    """Return the texts that are not the content of any version."""
    versions = [version for message in json.loads(store.export()) for version in message.get("alternatives", [message])]
    contents = {version["content"] for version in versions}
    return [one["content"] for one in payloads(script) if one["content"] not in contents]


def hidden_in(store, script):
    return [text for text in missing_from(store, script) if text in store.export()]


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("device", [PHONE, LAPTOP])
@pytest.mark.parametrize("first_try", ["u3 g3", "u3 g7", "u7 g7"], ids=["kept", "swiped", "edited"])
@pytest.mark.parametrize("others", [["u9 g9"], ["u9 g9", "u9 g9 u8 g8"]], ids=["one", "two"])
def test_simultaneous_turns_all_stay(chat, device, first_try, others):
    store = SlowStore()
    play(store, [turns(1), turns(2)], chat, metadata=PHONE)
    scripts = [f"{turns(2)} {other}" for other in others]
    store.meanwhile = lambda: play(store, scripts, chat, metadata=PHONE)
    later = dict.fromkeys([f"{turns(2)} {first_try}", *map(turns, range(3, 7))])
    play(store, later, chat, metadata=device)
    assert missing_from(store, f"{turns(6)} {others[-1]}") == []


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("device", [PHONE, LAPTOP])
def test_a_turn_that_is_deleted_before_a_regeneration_is_hidden(chat, device):
    store = MemoryStore()
    play(store, [turns(1), turns(2), f"{turns(2)} u9 g9"], chat, metadata=PHONE)
    before = [f"{turns(2)} u9 g9 u3 g3", f"{turns(2)} u9 g9 u3 g3 u4 g8"]
    play(store, [*before, *map(turns, range(4, 8))], chat, metadata=device)
    assert hidden_in(store, "u9") == [sentence("u9")]
    assert missing_from(store, turns(7)) == []


@pytest.mark.parametrize("chat", ["", "day"])
def test_a_device_can_delete_the_others_turn_that_it_has_seen(chat):
    store = MemoryStore()
    play(store, [turns(1), "u1 g1 u9 g9"], chat, metadata=PHONE)
    play(store, ["u1 g1 u9 g9 u2 g2", *map(turns, range(3, 6))], chat, metadata=LAPTOP)
    assert hidden_in(store, "u9") == [sentence("u9")]
    assert missing_from(store, turns(5)) == []


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize("device", [PHONE, LAPTOP])
def test_a_simultaneous_turn_with_a_regenerated_reply_stays(chat, device):
    store = SlowStore()
    play(store, [turns(1), turns(2)], chat, metadata=PHONE)
    scripts = [f"{turns(2)} u9 g9", f"{turns(2)} u9 g8"]
    store.meanwhile = lambda: play(store, scripts, chat, metadata=PHONE)
    play(store, map(turns, range(3, 7)), chat, metadata=device)
    assert missing_from(store, f"{turns(6)} u9 g9 g8") == []


@pytest.mark.parametrize("chat", ["", "day"])
def test_a_simultaneous_turn_stays_when_the_other_reply_is_continued(chat):
    store = SlowStore()
    play(store, [turns(1), turns(2)], chat)
    store.meanwhile = lambda: play(store, [f"{turns(2)} u9 g9"], chat)
    play(store, [turns(3), f"{turns(3)} {CONTINUE} g7"], chat)
    start = f"{turns(2)} u3 g({{g3}} {{g7}})"
    play(store, [f"{start} {turns(count, first=4)}" for count in range(1, 4)], chat)
    assert missing_from(store, f"{start} u9 g9") == []


@pytest.mark.parametrize("chat", ["", "day"])
@pytest.mark.parametrize(
    ("changes", "reply"),
    [([], "g9~"), ([], "g7"), ([f"{CONTINUE} g7"], "g({g9} {g7})")],
    ids=["corrected", "rewritten", "continued"],
)
def test_a_turn_whose_reply_has_changed_can_be_deleted(chat, changes, reply):
    store = MemoryStore()
    first = f"{turns(2)} u9 g9"
    play(store, [turns(1), turns(2), first, *(f"{first} {one}" for one in changes)], chat)
    play(store, [f"{turns(2)} u9 {reply} u3 g3", *map(turns, range(4, 8))], chat)
    assert hidden_in(store, "u9") == [sentence("u9")]
    assert missing_from(store, turns(7)) == []
