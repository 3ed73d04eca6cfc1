"""The Responses and Messages APIs, through their official Python clients."""

import secrets

import anthropic
import httpx
import openai
import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import BREAK, ScriptedModel, event

pytestmark = pytest.mark.xdist_group("formats")
PHOTO = "data:image/png;base64,AAAA"
SCHEMA = {"type": "object", "properties": {}}


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with ScriptedModel() as model:
        settings = model.sections() | {"documents": {"data": str(tmp_path_factory.mktemp("formats"))}}
        with AgentProcess(settings) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
            yield agent, model, sidecar


class User:
    def __init__(self, served):
        agent, self.model, sidecar = served
        self.name = f"user_{secrets.token_hex(4)}"
        self.mira = sidecar.persona("mira")
        self.url = f"http://{agent.addresses['rooms'][0]}"
        self.key = sidecar.user_token(self.name, conversations={"mira": "write"}, api_key=True)
        self.openai = openai.OpenAI(base_url=f"{self.url}/v1", api_key=self.key, max_retries=0)
        self.anthropic = anthropic.Anthropic(base_url=self.url, api_key=self.key, max_retries=0)

    def respond(self, text, reply=None, /, model="mira", **options):
        self.model.replies.extend([reply] if reply else [])
        return self.openai.responses.create(model=model, input=text, **options)

    def message(self, content, **options):
        return self.anthropic.messages.create(model="mira", max_tokens=50, messages=[{"role": "user", "content": content}], **options)

    def prompt(self):
        return [message["content"].rpartition("</recalled>\n\n")[2] for message in self.model.request["messages"][1:]]

    def stored(self):
        return [[one.content for one in self.mira.history(chat.id)] for chat in self.mira.conversations(prefix=f"{self.name}/")]


@pytest.fixture
def ann(served):
    served[1].replies.clear()
    served[1].refuse = None
    user = User(served)
    with user.openai, user.anthropic:
        yield user


def test_one_chat_goes_on_in_every_format(ann):
    ann.model.replies.extend("ABC")
    named = {"extra_headers": {"Pilotfish-Chat": "inn"}}
    assert ann.respond("One", conversation="inn").output_text == "A"
    assert ann.message("Two", **named).content[0].text == "B"
    ann.openai.chat.completions.create(model="mira", messages=[{"role": "user", "content": "Three"}], **named)
    ann.respond("Four", "D", conversation={"id": "inn"})
    assert ann.prompt() == ["One", "A", "Two", "B", "Three", "C", "Four"]
    assert ann.stored() == [[*ann.prompt(), "D"]]


def test_an_earlier_response_starts_a_branch_and_both_can_go_on(ann):
    start = ann.respond("We reach the crossroads.", "Where to?", model="mira/winter")
    north = ann.respond("North, into the hills.", "It snows up there.", previous_response_id=start.id)
    north = ann.respond("I light a fire.", "It warms you.", previous_response_id=north.id)
    south = ann.respond("South, to the sea.", "Gulls cry.", previous_response_id=start.id)
    assert ann.prompt() == ["We reach the crossroads.", "Where to?", "South, to the sea."]
    ann.respond("I sleep.", "You dream.", previous_response_id=north.id)
    assert ann.prompt()[2:] == ["North, into the hills.", "It snows up there.", "I light a fire.", "It warms you.", "I sleep."]
    ann.respond("I swim.", "Brr.", previous_response_id=south.id)
    assert ann.stored() == [["We reach the crossroads.", "Where to?", "South, to the sea.", "Gulls cry.", "I swim.", "Brr."]]
    assert [chat.id.split("/")[1] for chat in ann.mira.conversations(prefix=f"{ann.name}/")] == ["story:winter"]


def test_a_retry_after_a_failure_stores_its_question_once(ann):
    start = ann.respond("Hello there.", "Welcome.")
    with pytest.raises(openai.InternalServerError):
        ann.respond("Any rooms?", 500, previous_response_id=start.id)
    ann.respond("Any rooms?", "One.", previous_response_id=start.id)
    assert ann.stored() == [["Hello there.", "Welcome.", "Any rooms?", "One."]]


def test_ids_lead_only_to_the_callers_own_chats(ann, served):
    secret = ann.respond("Hello.", "The password is swordfish.")
    bob = User(served)
    with bob.openai, bob.anthropic:
        for previous in (secret.id, "resp_1", "resp_\u00e9"):
            with pytest.raises(openai.NotFoundError) as refused:
                bob.respond("Go on.", previous_response_id=previous)
            assert refused.value.code == "previous_response_not_found"
        bob.respond([{"type": "item_reference", "id": secret.output[0].id}, {"role": "user", "content": "Go on."}])
        assert bob.prompt() == ["Go on."]
        bob.respond("Again.", conversation=next(ann.mira.conversations(prefix=f"{ann.name}/")).id)
        assert "swordfish" not in str(bob.model.request)
    assert ann.stored() == [["Hello.", "The password is swordfish."]]


def test_store_false_stores_nothing(ann):
    assert ann.respond("Hello.", store=False).id != ann.respond("Hello.", store=False).id
    assert ann.stored() == []


def test_both_formats_send_the_same_request(ann):
    parts = [{"type": "input_text", "text": "Look."}, {"type": "input_image", "image_url": PHOTO, "detail": "auto"}]
    ann.respond(
        [{"role": "user", "content": parts}],
        instructions="Be brief.",
        max_output_tokens=50,
        tools=[{"type": "function", "name": "roll", "parameters": SCHEMA}],
        tool_choice={"type": "function", "name": "roll"},
        reasoning={"effort": "low"},
        text={"format": {"type": "json_schema", "name": "output", "schema": SCHEMA}},
        extra_body={"min_p": 0.1},
        extra_headers={"Pilotfish-Recall": "false"},
    )
    first = ann.model.request
    ann.message(
        [{"type": "text", "text": "Look."}, {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "AAAA"}}],
        system=[{"type": "text", "text": "Be brief.", "cache_control": {"type": "ephemeral"}}],
        tools=[{"name": "roll", "input_schema": SCHEMA}],
        tool_choice={"type": "tool", "name": "roll"},
        output_config={"effort": "low", "format": {"type": "json_schema", "schema": SCHEMA}},
        extra_body={"min_p": 0.1},
        extra_headers={"Pilotfish-Recall": "false"},
    )
    assert ann.model.request == first
    system, question = first.pop("messages")
    assert "You are Mira." in system["content"] and "Be brief." in system["content"]
    assert question["content"] == [{"type": "text", "text": "Look."}, {"type": "image_url", "image_url": {"url": PHOTO}}]
    assert first == {
        "model": "small",
        "max_tokens": 50,
        "min_p": 0.1,
        "reasoning_effort": "low",
        "tools": [{"type": "function", "function": {"name": "roll", "parameters": SCHEMA}}],
        "tool_choice": {"type": "function", "function": {"name": "roll"}},
        "response_format": {"type": "json_schema", "json_schema": {"name": "output", "schema": SCHEMA}},
    }


def piece(index, **function):
    return {"tool_calls": [{"index": index, "id": f"call_{index}", "function": function}]}


def test_streams_have_reasoning_text_calls_and_usage(ann):
    calls = [piece(0, name="roll", arguments='{"a"'), piece(1, name="look"), piece(0, arguments=":1}")]
    steps = [{"reasoning": "Hm"}, {"reasoning": "."}, "100% ", '"sure"', "\ud83c", "\udf7a", *calls]
    ann.model.replies.extend([steps, steps])
    with ann.openai.responses.stream(model="mira", input="Roll.") as stream:
        numbers = [one.sequence_number for one in stream]
        response = stream.get_final_response()
    assert numbers == list(range(len(numbers))) and ann.model.request["stream_options"] == {"include_usage": True}
    assert (response.output[0].summary[0].text, response.output_text) == ("Hm.", '100% "sure"🍺')
    assert [(call.call_id, call.name, call.arguments) for call in response.output[2:]] == [
        ("call_0", "roll", '{"a":1}'),
        ("call_1", "look", "{}"),
    ]
    assert (response.usage.input_tokens, response.usage.output_tokens) == (7, 3)
    options = {"model": "mira", "max_tokens": 50, "messages": [{"role": "user", "content": "Roll again."}]}
    with ann.anthropic.messages.stream(thinking={"type": "adaptive"}, **options) as stream:
        message = stream.get_final_message()
    thinking, text, *uses = message.content
    assert (thinking.thinking, text.text, [use.input for use in uses]) == ("Hm.", '100% "sure"🍺', [{"a": 1}, {}])
    assert (message.stop_reason, message.usage.input_tokens, message.usage.output_tokens) == ("tool_use", 7, 3)


def test_a_reply_that_was_cut_short_says_so(ann):
    choice = {"message": {"content": "Once"}, "finish_reason": "length"}
    ann.model.refuse = lambda *_: (200, {"choices": [choice]})
    assert ann.respond("Tell a tale.").incomplete_details.reason == "max_output_tokens"
    assert [one.type for one in ann.respond("Another.", stream=True)][-1] == "response.incomplete"
    assert ann.message("A third.").stop_reason == "max_tokens"


@pytest.mark.parametrize("failure", [event(error={"message": "lost"}), BREAK], ids=["error", "break"])
def test_a_failed_stream_raises(ann, failure):
    ann.model.replies.extend([["Once", failure]] * 2)
    for start in (lambda: ann.respond("Tell a tale.", stream=True), lambda: ann.message("Another.", stream=True)):
        with pytest.raises(Exception, match=r"model failed|incomplete chunked read|Connection error"):
            list(start())


def test_errors_have_the_clients_format(ann):
    ann.model.replies.append(429)
    with pytest.raises(anthropic.RateLimitError) as limited:
        ann.message("Hello.")
    assert limited.value.body == {"type": "error", "error": {"type": "rate_limit_error", "message": "scripted", "code": "scripted"}}
    ann.anthropic.api_key = "wrong"
    with pytest.raises(anthropic.AuthenticationError):
        ann.message("Hello.")


def test_a_servers_dialect_is_met(ann):
    def refuse(body, headers):
        if "stream_options" in body:
            return 422, {"message": "stream_options: Extra inputs are not permitted"}
        return "max_tokens" in body and (400, {"error": {"message": "Unsupported parameter. Use 'max_completion_tokens' instead."}})

    ann.model.refuse = refuse
    assert [one.type for one in ann.message("Hello.", stream=True)][-1] == "message_stop"
    assert ann.model.request["max_completion_tokens"] == 50


def asking(*content):
    return [{"role": "user", "content": list(content)}]


@pytest.mark.parametrize(
    ("path", "members", "name"),
    [
        ("responses", {"tools": [{"type": "web_search"}]}, "web_search"),
        ("responses", {"background": True}, "background"),
        ("responses", {"include": ["message.output_text.logprobs"]}, "logprobs"),
        ("responses", {"input": [{"type": "mcp_call", "output": None}]}, "mcp_call"),
        ("responses", {"input": asking({"type": "input_image", "file_id": "file-1"})}, "file_id"),
        ("responses", {"input": [{"role": "narrator", "content": "Hi"}]}, "narrator"),
        ("responses", {"input": [{"type": "reasoning", "summary": []}]}, "messages"),
        ("responses", {"input": 7}, "input"),
        ("responses", {"conversation": "a", "previous_response_id": "resp_1"}, "conversation"),
        ("messages", {"tools": [{"type": "web_search_20250305", "name": "web_search"}]}, "web_search_20250305"),
        ("messages", {"mcp_servers": [{"type": "url"}]}, "mcp_servers"),
        ("messages", {"messages": asking({"type": "image", "source": {"type": "file", "file_id": "file_1"}})}, "file"),
        ("messages", {"messages": asking({"type": "tool_result", "content": 7})}, "tool_result"),
        ("conversations", {"items": asking()}, "items"),
    ],
)
def test_what_cannot_be_honoured_is_refused_by_name(ann, path, members, name):
    question = {"input": "Hi"} if path == "responses" else {"messages": asking({"type": "text", "text": "Hi"})}
    calls = ann.model.calls
    body = {"model": "mira", **question, **members}
    response = httpx.post(f"{ann.url}/v1/{path}", json=body, headers={"X-Api-Key": ann.key}, trust_env=False)
    assert (response.status_code, ann.model.calls) == (400, calls)
    assert name in response.json()["error"]["message"]
