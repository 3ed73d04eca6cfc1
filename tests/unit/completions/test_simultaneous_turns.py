"""A turn that another device never saw is no deleted turn."""

import asyncio

import pytest

from agent.chat.transcripts.messages import NOTES
from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.notation import payloads, sentence, turns
from tests.unit.completions.test_repeated_text import play

PHONE = {NOTES: {"device": 1}}
LAPTOP = {NOTES: {"device": 2}}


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
    return [one["content"] for one in payloads(script) if one["content"] not in store.export()]


@pytest.mark.parametrize("chat", ["", "day"])
def test_both_of_two_simultaneous_turns_stay(chat):
    store = SlowStore()
    play(store, [turns(1), turns(2)], chat, metadata=PHONE)
    store.meanwhile = lambda: play(store, [f"{turns(2)} u9 g9"], chat, metadata=PHONE)
    play(store, map(turns, range(3, 7)), chat, metadata=LAPTOP)
    assert missing_from(store, f"{turns(6)} u9 g9") == []


@pytest.mark.parametrize("chat", ["", "day"])
def test_a_device_can_delete_the_others_turn_that_it_has_seen(chat):
    store = MemoryStore()
    play(store, [turns(1), "u1 g1 u9 g9"], chat, metadata=PHONE)
    play(store, ["u1 g1 u9 g9 u2 g2", *map(turns, range(3, 6))], chat, metadata=LAPTOP)
    assert sentence("u9") not in store.export()
    assert missing_from(store, turns(5)) == []
