"""Chats that a release's completions endpoint stored go on in the same conversation."""

from contextlib import contextmanager

import pytest
from packaging.version import Version

from tests.across.compat.builds import CURRENT, Agent
from tests.across.compat.stored.fixtures import each_release
from tests.harness.chat_clients.client import Client, model_says, user_says
from tests.harness.chat_clients.endpoint import Endpoint
from tests.harness.completions import ScriptedModel

pytestmark = pytest.mark.slow
GREETING = model_says("Welcome, traveller.")
TEXTS = ["My sister is called Liv.", "I keep bees.", "I sell honey."]
WRITERS = ("client", "backend")


def closed(transcript):
    return [*transcript, user_says("I want two paragraphs. Never speak for me.")]


@contextmanager
def endpoint_on(build, data):
    with (
        ScriptedModel() as model,
        Agent(build, {**model.sections(), "documents": {"data": str(data)}}) as agent,
        Endpoint(agent.addresses["api"][0], model, "ann") as endpoint,
    ):
        yield endpoint


def write_story(endpoint, writer):
    """Returns whether the release keeps the story out of other chats."""
    if writer == "client":
        Client(endpoint, "story:12/one").say([], TEXTS[0])
    else:
        message = {"id": "1", "author": "ann", "time": 1, "content": TEXTS[0]}
        endpoint.persona.import_messages("ann/story:12/one", [message], user="ann")
    return "Liv" not in Client(endpoint).recalled()


def record(release, folder):
    stored = {}
    with endpoint_on(release, folder / "short") as endpoint:
        stored["short"] = Client(endpoint).say([GREETING], *TEXTS[:2], replies=["A fine name.", "Mind their sting."], shape=closed)
    if Version(release.version) >= Version("0.6.0"):
        earlier = [GREETING, user_says(TEXTS[0]), model_says("That is a fine name."), user_says(TEXTS[1]), model_says("Mind their sting.")]
        with endpoint_on(release, folder / "long") as endpoint:
            stored["long"] = Client(endpoint).say(earlier, *(f"I walk on day {day}." for day in range(62)))
    for writer in WRITERS:
        with endpoint_on(release, folder / writer) as endpoint:
            stored[writer] = write_story(endpoint, writer)
    return stored


@each_release("completions")
def test_a_stored_chat_goes_on_and_loses_its_instructions(saved):
    folder, stored = saved.scenario("completions")
    with endpoint_on(CURRENT, folder / "short") as endpoint:
        ann = Client(endpoint)
        ann.say(stored["short"], TEXTS[2], shape=closed)
        assert ann.questions() == [TEXTS]
    if "long" in stored:  # messages that the release lost from it come back when they are resent
        with endpoint_on(CURRENT, folder / "long") as endpoint:
            transcript = Client(endpoint).say(stored["long"], TEXTS[2])
            (history,) = endpoint.histories().values()
            assert [text for _, text in history] == [one["content"] for one in transcript]


@each_release("completions")
@pytest.mark.parametrize("writer", WRITERS)
def test_a_name_alone_makes_no_story_of_a_stored_chat(saved, writer):
    folder, stored = saved.scenario("completions")
    with endpoint_on(CURRENT, folder / writer) as endpoint:
        assert ("Liv" not in Client(endpoint).recalled()) == stored[writer]
