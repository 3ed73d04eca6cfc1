"""Aligning only the end of an exact resend stores the same as aligning all of it."""

from random import Random

import pytest

from agent.roleplay.chat.turns import recognition
from agent.roleplay.chat.turns.recognition import ALIGNED_END
from tests.harness.chat_clients.client import Client, user_says
from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.player import play
from tests.harness.chat_clients.presets import Preset

DAYS = [f"I walk on day {day}." for day in range(10)]


@pytest.fixture
def aligned_lengths(monkeypatch):
    lengths = []
    align = recognition.Alignment

    def counting(transcript, history, **options):
        lengths.append(len(history))
        return align(transcript, history, **options)

    monkeypatch.setattr(recognition, "Alignment", counting)
    return lengths


@pytest.mark.parametrize("chat", ["", "inn"])
def test_only_a_changed_transcript_is_aligned_whole(aligned_lengths, chat):
    ann = Client(chat=chat)
    transcript = ann.say([], *DAYS)
    assert aligned_lengths[-1] == ALIGNED_END

    transcript[2] = user_says("I swim on day 1.")
    ann.say(transcript, "Good night.")
    assert aligned_lengths[-1] == len(transcript)
    assert ann.questions() == [[DAYS[0], "I swim on day 1.", *DAYS[2:], "Good night."]]


@pytest.mark.parametrize("seed", range(12))
def test_both_ways_store_the_same(monkeypatch, seed):
    def stored():
        store = MemoryStore()
        play(store, Preset(greets=seed % 2 == 0, names_chat=seed % 3 == 0), Random(seed))
        return list(store.histories().values())

    with_shortcut = stored()
    monkeypatch.setattr(recognition, "is_exact_resend", lambda *_: False)
    assert stored() == with_shortcut
