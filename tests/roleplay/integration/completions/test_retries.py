"""A client that sends only its newest message retries after a part of the reply."""

import threading

import openai
import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import BREAK, ScriptedModel
from tests.harness.wait import wait_until
from tests.roleplay.integration.completions.test_smoke_completions import User, user_says

NAMED = {"extra_headers": {"Pilotfish-Chat": "inn"}}
LONG = "Tell me the story of the lighthouse."
SHORT = "Go on"
ERROR_EVENT = b'data: {"error": {"message": "overloaded"}}\n\n'


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def agent(model, tmp_path_factory):
    documents = {"data": str(tmp_path_factory.mktemp("retries"))}
    with AgentProcess({**model.sections(), "documents": documents}) as process:
        yield process


@pytest.fixture
def ann(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        user = User(agent, sidecar)
        user.say([], "Hello", **NAMED)
        yield user


def later_texts(user):
    return [message.content for message in user.history()[2:]]


@pytest.mark.parametrize("question", [LONG, SHORT])
@pytest.mark.parametrize("failure", [BREAK, ERROR_EVENT], ids=["connection", "error event"])
def test_retries_after_a_failed_stream_store_the_question_once(model, ann, question, failure):
    for part in ("Once", "Long ago"):
        model.replies.append([part, failure])
        with pytest.raises(openai.APIError):
            ann.say([], question, **NAMED)
    model.replies += ["The end.", "Another one."]
    ann.say([], question, **NAMED)
    ann.say([], question, **NAMED)
    assert later_texts(ann) == [question, "Once", "Long ago", "The end.", question, "Another one."]
    assert ann.history()[3].metadata["finish_reason"] == "error"


@pytest.mark.parametrize(
    ("ending", "question", "is_retry"),
    [("interrupted", LONG, True), ("interrupted", SHORT, False), ("stopped", LONG, False)],
)
def test_a_message_after_a_cancelled_reply_may_be_new(model, ann, ending, question, is_retry):
    resume = threading.Event()
    model.replies += [["Once", resume], "The end."]
    with ann.send([user_says(question)], stream=True, **NAMED) as stream:
        next(stream)
        reply = ann.history()[-1]
        assert next(ann.persona.follow_message(ann.chat, reply.id)) == "Once"
        if ending == "stopped":
            ann.persona.stop_message(ann.chat, reply.id)
    wait_until(lambda: ann.history()[-1].status == ending, "the reply to end")
    resume.set()
    ann.say([], question, **NAMED)
    repeated = [] if is_retry else [question]
    assert later_texts(ann) == [question, "Once", *repeated, "The end."]


def test_another_message_after_a_failed_stream_is_stored(model, ann):
    model.replies += [["Once", BREAK], "The end."]
    with pytest.raises(openai.APIError):
        ann.say([], LONG, **NAMED)
    ann.say([], SHORT, **NAMED)
    assert later_texts(ann) == [LONG, "Once", SHORT, "The end."]


@pytest.mark.parametrize(("first", "count"), [({"name": "Bo"}, 1), ({}, 2)])
def test_another_speakers_message_is_no_retry(model, ann, first, count):
    model.replies += [["Once", BREAK], "The end."]
    with pytest.raises(openai.APIError):
        list(ann.send([{**user_says(LONG), **first}], stream=True, **NAMED))
    ann.send([{**user_says(LONG), "name": "Bo"}], **NAMED)
    assert later_texts(ann).count(LONG) == count
