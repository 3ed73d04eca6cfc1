"""Today's clients play the same scene with only a base URL and a key, and store the same chats."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from agent.roleplay.chat.conversations.payloads import text_of
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import USAGE, ScriptedModel, event
from tests.harness.programs import NODE_MODULES, require_program
from tests.harness.proxy.upstream import Upstream, response
from tests.roleplay.integration.completions.clients import CLIENTS, FACT, QUESTION, ROLL

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("clients")]
NODE_CLIENTS = ("openai", "agents", "anthropic", "ai-openai", "ai-anthropic")
CALL = {"id": "call_1", "type": "function", "function": {"name": "roll", "arguments": '{"sides":6}'}}
REPLIES = ["A fine name.", "You rolled 4.", "She is called Liv."]
NO_TELEMETRY = {"OPENAI_AGENTS_DISABLE_TRACING": "1", "LANGSMITH_TRACING": "false", "NO_PROXY": "*"}


def reply_to(messages):
    """The model is right only if its prompt has the character, the chat so far and the recalled fact."""
    instructions, *turns = messages
    turns = [message for message in turns if message["role"] != "system"]
    texts = list(map(text_of, turns))
    if "You are Mira." not in text_of(instructions):
        return {"content": "Who am I?"}
    if texts[-1].endswith(QUESTION):
        return {"content": REPLIES[2] if "Liv" in json.dumps(messages) and len(turns) == 1 else "I forget."}
    if len(turns) == 1:
        return {"content": REPLIES[0]}
    if texts[:2] != [FACT, REPLIES[0]] or not texts[2].endswith(ROLL):
        return {"content": f"I am lost: {texts}"}
    if len(turns) == 3:
        return {"content": "Let me see.", "tool_calls": [{"index": 0, **CALL}]}
    is_paired = [call["id"] for call in turns[3]["tool_calls"]] == [turns[4]["tool_call_id"]] and texts[3] == "Let me see."
    return {"content": f"You rolled {texts[4]}." if is_paired else f"I am lost: {turns}"}


def model(request):
    call = json.loads(request.body)
    reply = reply_to(call["messages"])
    reason = "tool_calls" if "tool_calls" in reply else "stop"
    if not call.get("stream"):
        choice = {"index": 0, "message": {"role": "assistant", "reasoning_content": "Hm.", **reply}, "finish_reason": reason}
        whole = {"id": "c1", "object": "chat.completion", "created": 1, "model": "small", "choices": [choice], "usage": USAGE}
        return response(json.dumps(whole), headers=[("Content-Type", "application/json")])
    deltas = [{"role": "assistant", "reasoning_content": "Hm."}, *({"content": letter} for letter in reply.pop("content")), reply]
    events = [event(choices=[{"index": 0, "delta": delta}]) for delta in deltas]
    events += [event(choices=[{"index": 0, "delta": {}, "finish_reason": reason}], usage=USAGE), b"data: [DONE]\n\n"]
    return response(b"".join(events), headers=[("Content-Type", "text/event-stream")])


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with Upstream(model) as upstream, ScriptedModel() as unused:
        settings = unused.sections() | {"documents": {"data": str(tmp_path_factory.mktemp("clients"))}}
        settings["services"]["llm"]["endpoints"] = [upstream.address]
        with AgentProcess(settings) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
            yield agent, sidecar


def command(language, name):
    if language == "python":
        return [sys.executable, Path(__file__).with_name("clients.py"), name]
    if not (NODE_MODULES / "@openai" / "agents").exists():
        pytest.skip("the clients are not installed: run `make test-tools`")
    return [require_program("node"), Path(__file__).with_name("clients.mjs"), name]


@pytest.mark.parametrize(("language", "name"), [*(("python", name) for name in CLIENTS), *(("node", name) for name in NODE_CLIENTS)])
@pytest.mark.parametrize("listener", ["api", "rooms"])
def test_a_client_streams_calls_a_tool_continues_and_recalls(served, language, name, listener):
    """The browser listener's round also plays in a story."""
    agent, sidecar = served
    user = f"{language}-{name}-{listener}"
    key = f"user:{user}" if listener == "api" else sidecar.user_token(user, conversations={"mira": "write"}, api_key=True)
    persona, prefix = ("mira", f"{user}/") if listener == "api" else ("mira/winter", f"{user}/story:winter/")
    arguments = [*command(language, name), f"http://{agent.addresses[listener][0]}", key, persona]
    done = subprocess.run(arguments, env=os.environ | NO_TELEMETRY, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == REPLIES

    mira = sidecar.persona("mira")
    chats = [mira.history(chat.id) for chat in mira.conversations(prefix=prefix)]
    stored = [[(message.author == user, message.content, len(message.alternatives)) for message in chat] for chat in chats]
    scene = [(True, FACT), (False, REPLIES[0]), (True, ROLL), (False, "Let me see."), (False, "4"), (False, REPLIES[1])]
    assert sorted(stored, key=len) == [[(*line, 0) for line in chat] for chat in ([(True, QUESTION), (False, REPLIES[2])], scene)]
