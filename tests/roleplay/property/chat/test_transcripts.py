"""Simulated users chat through generated presets. Nothing said is missing, nothing deleted is recalled, and no scaffolding is quoted."""

from random import Random

import pytest

from tests.harness.budget import sampled
from tests.harness.chat_clients.memory_store import MemoryStore
from tests.harness.chat_clients.player import play
from tests.harness.chat_clients.presets import random_preset


@pytest.mark.parametrize("seed", sampled(range(400), quick=120))
def test_what_was_said_is_stored_and_nothing_else(seed):
    random = Random(seed)
    play(MemoryStore(), random_preset(random), random)
