"""Chats that a release's completions endpoint stored go on in the same conversation, also while their owner still runs that release."""

import pytest

from tests.compat.builds import CURRENT, Agent, each_release
from tests.harness.chat_clients.client import Client, model_says, user_says
from tests.harness.chat_clients.endpoint import Endpoint
from tests.harness.completions import ScriptedModel
from tests.harness.documents.regions import DocumentRegions

GREETING = model_says("Welcome, traveller.")
TEXTS = ["My sister is called Liv.", "I keep bees.", "I sell honey."]


def closed(transcript):
    return [*transcript, user_says("I want two paragraphs. Never speak for me.")]


@each_release("0.5.0")
def test_a_stored_chat_goes_on_and_loses_its_instructions(release, tmp_path):
    with ScriptedModel() as model:
        settings = {**model.sections(), "documents": {"data": str(tmp_path)}}
        with Agent(release, settings) as agent, Endpoint(agent.addresses["api"][0], model, "ann") as endpoint:
            transcript = Client(endpoint).say([GREETING], *TEXTS[:2], replies=["A fine name.", "Mind their sting."], shape=closed)
        with Agent(CURRENT, settings) as agent, Endpoint(agent.addresses["api"][0], model, "ann") as endpoint:
            ann = Client(endpoint)
            ann.say(transcript, TEXTS[2], shape=closed)
            assert ann.questions() == [TEXTS]


@each_release("0.5.0")
def test_the_endpoint_works_beside_a_released_owner(release, tmp_path):
    class Mixed(DocumentRegions):
        def start(self, name):
            self.agents[name] = self.enter_context(Agent(release if name == "eu" else CURRENT, self.config(name)))
            return self.agents[name]

    with (
        ScriptedModel() as model,
        Mixed(tmp_path, "eu", "eu-client", relayed=False, **model.sections() | {"api": {"timeout": "60s"}}) as region,
        Endpoint(region.agents["eu-client"].addresses["api"][0], model, "ann") as endpoint,
    ):
        ann = Client(endpoint)
        transcript = ann.say([GREETING], *TEXTS, shape=closed)
        ann.say(transcript[:3] + transcript[5:], "Good night.", shape=closed)
        assert ann.questions() == [[TEXTS[0], TEXTS[2], "Good night."]]
        assert "Liv" in ann.recalled() and "bees" not in ann.recalled()


@each_release("0.6.0")
def test_messages_that_a_long_chat_lost_come_back_when_resent(release, tmp_path):
    earlier = [GREETING, user_says(TEXTS[0]), model_says("That is a fine name."), user_says(TEXTS[1]), model_says("Mind their sting.")]
    with ScriptedModel() as model:
        settings = {**model.sections(), "documents": {"data": str(tmp_path)}}
        with Agent(release, settings) as agent, Endpoint(agent.addresses["api"][0], model, "ann") as endpoint:
            transcript = Client(endpoint).say(earlier, *(f"I walk on day {day}." for day in range(62)))
        with Agent(CURRENT, settings) as agent, Endpoint(agent.addresses["api"][0], model, "ann") as endpoint:
            transcript = Client(endpoint).say(transcript, TEXTS[2])
            (history,) = endpoint.histories().values()
            assert [text for _, text in history] == [one["content"] for one in transcript]


@each_release("0.5.0")
@pytest.mark.parametrize("writer", ["client", "backend"])
def test_a_name_alone_makes_no_story_of_a_released_chat(release, tmp_path, writer):
    with ScriptedModel() as model:
        settings = {**model.sections(), "documents": {"data": str(tmp_path)}}
        with Agent(release, settings) as agent, Endpoint(agent.addresses["api"][0], model, "ann") as endpoint:
            if writer == "client":
                Client(endpoint, "story:12/one").say([], TEXTS[0])
            else:
                message = {"id": "1", "author": "ann", "time": 1, "content": TEXTS[0]}
                endpoint.persona.import_messages("ann/story:12/one", [message], user="ann")
            has_stories = "Liv" not in Client(endpoint).recalled()
        with Agent(CURRENT, settings) as agent, Endpoint(agent.addresses["api"][0], model, "ann") as endpoint:
            assert ("Liv" not in Client(endpoint).recalled()) == has_stories
