"""A persona remembers within a story, across all of a user's chats, or within one chat."""

import openai
import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.roleplay.integration.completions.test_smoke_completions import User

QUESTION = "What is my horse called?"


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def agent(model, tmp_path_factory):
    sections = model.sections(finn={"remember": "all"}, oren={"remember": "chat"})
    with AgentProcess({**sections, "documents": {"data": str(tmp_path_factory.mktemp("stories"))}}) as process:
        yield process


@pytest.fixture
def ann(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        user = User(agent, sidecar)
        user.client.api_key = sidecar.user_token(user.name, conversations_by_prefix={"": "write"}, api_key=True)
        yield user


def horses_in(text):
    return [horse for horse in ("Frost", "Ember", "Soot") if horse in text]


def test_stories_recall_only_their_own_chats_and_memories(model, ann):
    horses = {"mira/winter": "Frost", "mira/winter 2": "Ember", "mira": "Soot"}
    for name, horse in horses.items():
        ann.say([], f"My horse is called {horse}.", model=name)
    ann.persona.remember("Fears wolves", user=ann.name, metadata={"only_in_story": "winter"})
    ann.persona.remember("Is left-handed", user=ann.name)
    for name, horse in horses.items():
        ann.say([], QUESTION, model=name)
        assert horses_in(model.recalled) == [horse]
        assert "left-handed" in model.recalled and ("wolves" in model.recalled) == (name == "mira/winter")
    assert horses_in(str(ann.persona.context(ann.name, QUESTION, story="winter").passages)) == ["Frost"]
    with ann.persona.turn(ann.name, QUESTION, story="winter 2") as turn:
        assert horses_in(str(turn.context.passages)) == ["Ember"] and turn.conversation.startswith(f"{ann.name}/story:winter 2/")


def test_the_same_opening_in_another_story_is_another_chat(ann):
    ann.say([], "Hello", model="mira/winter")
    transcript = ann.say([], "Hello", "Go on", model="mira/summer")
    assert ann.stored() == transcript and ann.message_counts() == [2, 4]


def test_headers_name_a_story_and_a_chat_in_it(model, ann):
    ann.say([], "My horse is called Frost.", extra_headers={"Pilotfish-Story": "winter", "Pilotfish-Chat": "inn"})
    assert ann.chat == f"{ann.name}/story:winter/inn"
    ann.say([], QUESTION, extra_headers={"Pilotfish-Chat": ann.chat})
    assert horses_in(model.request["messages"][1]["content"]) == ["Frost"] and ann.message_counts() == [4]
    with pytest.raises(openai.BadRequestError, match="story"):
        ann.say([], "Hello", model="mira/a/b")


def test_a_persona_can_remember_across_stories(model, ann):
    ann.say([], "My horse is called Frost.", model="finn/winter")
    ann.say([], "My horse is called Soot.", model="finn")
    ann.say([], QUESTION, model="finn/summer")
    assert horses_in(model.recalled) == ["Frost", "Soot"]


def test_a_persona_can_remember_only_the_current_chat(model, ann):
    ann.say([], "My horse is called Soot.", model="oren")
    transcript = ann.say([], "My horse is called Frost.", "It rains.", model="oren")
    assert model.recalled == ""
    ann.say(transcript[-2:], QUESTION, model="oren")
    assert horses_in(model.recalled) == ["Frost"]


def test_other_stories_pins_take_no_place(model, ann):
    ann.persona.remember("Is allergic to peanuts", user=ann.name, metadata={"only_in_story": "winter"})
    for number in range(12):
        ann.persona.remember(f"Owns {number} owls", user=ann.name, metadata={"only_in_story": f"s{number // 6}"})
    ann.say([], "Cook me dinner.", model="mira/winter")
    assert "peanuts" in model.recalled and "owls" not in model.recalled


@pytest.mark.parametrize("name", ["oren", "tove"])
def test_turns_and_context_follow_the_characters_setting(agent, ann, name):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        persona = sidecar.persona(name)
        with persona.turn(ann.name, "My horse is called Frost.") as first:
            first.reply.write("Good.")
        sidecar.persona("tove").set_character(prompt="You are Tove.", remember="chat")
        with persona.turn(ann.name, QUESTION) as second:
            assert not second.context.passages
        assert not persona.context(ann.name, QUESTION).passages
        assert "Frost" in str(persona.context(ann.name, QUESTION, conversation=first.conversation))


@pytest.mark.parametrize("headers", [{}, {"Pilotfish-Chat": "inn"}])
def test_a_message_under_the_wrong_story_copies_no_chat(model, ann, headers):
    transcript = ann.say([], "My horse is called Frost.", "It rains.", model="mira/winter", extra_headers=headers)
    transcript = ann.say(transcript, "It snows.", "It thaws.", model="mira/summer", extra_headers=headers)
    assert ann.stored() == transcript[4:]
    assert ann.say(transcript, "It blooms.", model="mira/winter", extra_headers=headers) == ann.stored()
    assert ann.message_counts() == [4, 10]


@pytest.mark.parametrize("is_edit", [True, False])
def test_a_second_start_under_the_wrong_story_copies_no_chat(ann, is_edit):
    headers = {"Pilotfish-Chat": "inn"}
    winter = ann.say([], "My horse is called Frost.", "It rains.", model="mira/winter", extra_headers=headers)
    first = ann.say(winter if is_edit else [], "It snows.", model="mira/summer", extra_headers=headers)
    second = ann.say(winter, "It hails.", "It thaws.", "It blooms.", model="mira/summer", extra_headers=headers)
    assert ann.stored() == first[-2:] + second[4:]


@pytest.mark.parametrize("headers", [{}, {"Pilotfish-Chat": "inn"}])
def test_a_stale_device_hides_no_turn_of_the_other(model, ann, headers):
    start = ann.say([], "Hello.", "It rains.", extra_headers=headers)
    laptop = ann.say(start, "My horse is called Frost.", extra_headers=headers)
    ann.say(start, "My horse is called Ember.", extra_headers={**headers, "User-Agent": "phone"})
    assert horses_in(str(ann.persona.context(ann.name, QUESTION))) == ["Frost", "Ember"]
    ann.say(laptop, "It snows.", extra_headers=headers)
    assert horses_in(str(ann.persona.context(ann.name, QUESTION))) == ["Frost", "Ember"]
