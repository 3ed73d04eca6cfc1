"""The simulated users of `tests/roleplay/property/chat/test_transcripts.py`, through a real agent."""

from random import Random

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.budget import sampled
from tests.harness.chat_clients.endpoint import Endpoint
from tests.harness.chat_clients.player import play
from tests.harness.chat_clients.presets import random_preset
from tests.harness.completions import ScriptedModel


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def agent(model, tmp_path_factory):
    with AgentProcess({**model.sections(), "documents": {"data": str(tmp_path_factory.mktemp("presets"))}}) as process:
        yield process


@pytest.mark.parametrize("seed", sampled(range(100), quick=8))
def test_what_was_said_is_stored_and_nothing_else(agent, model, seed):
    random = Random(seed)
    with Endpoint(agent.addresses["api"][0], model, f"user{seed}") as endpoint:
        play(endpoint, random_preset(random), random)
