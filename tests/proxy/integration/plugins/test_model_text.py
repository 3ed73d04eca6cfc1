"""The recipes `moderate` and `redact` change only text, in every provider's format."""

import base64
import json
from collections.abc import Iterator

import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream, response
from tests.proxy.integration.plugins.test_docs import RECIPES

CHAT = "/v1/chat/completions"
MAIL = "ann@example.com"
PHOTO = base64.b64encode(bytes(range(256)) * 6000).decode()
FAULTY = """
from agent.hooks import Plugin, Scope
class Faulty(Plugin):
    model_scope = Scope(paths=("/faulty/*",))
    def on_prompt(self, request, texts):
        if texts[0].text == "exit":
            raise SystemExit
        texts[0].text = None
"""
SCOPED = """
from agent.hooks import Plugin, Scope
class Scoped(Plugin):
    model_scope = Scope(services=("guarded",))
    def {hook}(self, request, text):
        return None
"""
WEBSOCKET = {"Connection": "upgrade", "Upgrade": "websocket"}
MODEL_SOCKETS = [
    "/v1/responses",
    "/v1/responses/resp_1",
    "/v1/realtime?model=m",
    "/V1/%52ealtime/",
    "/v1/realtime/translations",
    "/v1/live/sessions",
    "/v1/live/sessions/sess_1/attach",
    "/openai/realtime?deployment=m",
    "/realtime?model=m",
    "/gateway/v1/realtime?intent=transcription",
    "/gateway/openai/v1/realtime",
    "//ws/google.ai.generativelanguage.v1beta.GenerativeService.BidiGenerateContent",
    "/ws/google.ai.generativelanguage.v1alpha.GenerativeService.BidiGenerateContentConstrained",
    "/ws/google.cloud.aiplatform.v1.LlmBidiService/BidiGenerateContent",
]


class Rig:
    def __init__(self) -> None:
        self.reply = response("{}")
        self.moderated: list[list[str]] = []
        self.model: Upstream
        self.client: httpx.Client

    def moderate(self, request):
        texts = json.loads(request.body)["input"]
        self.moderated.append(texts)
        return response(json.dumps({"results": [{"flagged": "attack" in text} for text in texts]}))

    def sent(self, path, document):
        self.reply = response("{}")
        assert self.client.post(path, json=document).status_code == 200
        return json.loads(self.model.requests[-1].body)

    def streamed(self, path, events):
        body = "".join(f"data: {event if isinstance(event, str) else json.dumps(event)}\n\n" for event in events)
        self.reply = response(body, headers=[("Content-Type", "text/event-stream")])
        lines = self.client.post(path, json={}).text.splitlines()
        return [json.loads(line[6:]) if line.startswith("data: {") else line[6:] for line in lines if line]


@pytest.fixture(scope="module")
def rig(tmp_path_factory) -> Iterator[Rig]:
    folder, rig = tmp_path_factory.mktemp("text"), Rig()
    sources = {"faulty": FAULTY, "moderate": RECIPES["moderate"][0], "redact": RECIPES["redact"][0]}
    for name, code in sources.items():
        (folder / f"{name}.py").write_text(code)
    with Upstream(lambda _: rig.reply) as rig.model, Upstream(rig.moderate) as moderation:
        services = {
            "llm": {"hosts": ["*"], "endpoints": [rig.model.address], "model_api": {"metrics_path": ""}},
            "moderation": {"endpoints": [moderation.address]},
        }
        config = {"services": services, "plugins": [{"name": name, "path": f"{name}.py"} for name in sources]}
        with (
            AgentProcess(config, path=folder / "pilotfish.yaml") as agent,
            httpx.Client(base_url=agent.url, trust_env=False, timeout=30) as rig.client,
        ):
            yield rig


def requests_with(text):
    """Each has `MAIL` where it must stay, and `text` where a plugin must see it."""
    arguments = json.dumps({"to": [f"\n{text}"]}, separators=(",", ":"))
    photo = {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{PHOTO}"}}
    return {
        CHAT: {
            "user": MAIL,
            "tools": [{"type": "function", "function": {"name": "mail", "description": MAIL}}],
            "messages": [
                {"role": "system", "content": text},
                {"role": "user", "content": [{"type": "text", "text": f"请写信给{text}问她 react@18.2.0"}, photo]},
                {"role": "assistant", "tool_calls": [{"id": "1", "function": {"name": "mail", "arguments": arguments}}]},
                {"role": "assistant", "content": None, "reasoning_details": [{"text": MAIL, "signature": "c2ln"}]},
                {"role": "tool", "tool_call_id": "1", "content": text},
            ],
        },
        "/v1/completions": {"prompt": [text]},
        "/v1/responses": {
            "instructions": text,
            "input": [
                {"role": "user", "content": [{"type": "input_text", "text": text}]},
                {"type": "reasoning", "content": [{"type": "reasoning_text", "text": MAIL}]},
                {"type": "function_call", "arguments": arguments},
                {"type": "function_call_output", "output": text},
            ],
        },
        "/v1/messages": {
            "system": [{"type": "text", "text": text}],
            "messages": [
                {"role": "user", "content": [{"type": "document", "source": {"type": "text", "data": text}}]},
                {"role": "assistant", "content": [{"type": "thinking", "thinking": MAIL}, {"type": "tool_use", "input": {"to": text}}]},
                {"role": "user", "content": [{"type": "tool_result", "content": text}]},
            ],
        },
        "/v1beta/models/m:generateContent": {
            "system_instruction": {"parts": [{"text": text}]},
            "contents": [
                {"role": "model", "parts": [{"functionCall": {"args": {"to": text}}, "thoughtSignature": "c2ln"}]},
                {"parts": [{"text": text}, {"functionResponse": {"response": {"from": text}}}, {"inlineData": {"data": PHOTO}}]},
            ],
        },
        "/v1beta/interactions": {
            "input": [
                {"type": "user_input", "content": [{"type": "text", "text": text}]},
                {"type": "function_result", "result": {"from": text}},
            ]
        },
    }


@pytest.mark.parametrize("path", requests_with(""))
def test_only_a_prompts_text_changes(rig, path):
    assert rig.sent(path, requests_with(MAIL)[path]) == requests_with("[email]")[path]
    assert sum(map(len, rig.moderated[-1])) < 200
    reached = len(rig.model.requests)
    refused = rig.client.post(path, json=requests_with("attack")[path])
    assert (refused.status_code, refused.json()["error"]["message"]) == (403, "the prompt was flagged")
    assert len(rig.model.requests) == reached


def test_other_spellings_are_moderated(rig):
    messages = [{"role": "user", "Content": "attack"}]
    assert rig.client.post("/v1/Chat/%63ompletions/", json={"Messages": messages}).status_code == 403
    assert rig.client.post(CHAT, content=json.dumps({"messages": messages}).encode("utf-16")).status_code == 403
    assert rig.client.post(CHAT, content=json.dumps({"messages": messages}) + "x").status_code == 400
    assert rig.client.post(CHAT, content='{"messages":[' + "0," * 500_000 + "0]}").status_code == 413


@pytest.mark.parametrize("target", MODEL_SOCKETS)
def test_a_model_socket_is_refused(rig, target):
    reached = len(rig.model.requests)
    url = str(rig.client.base_url).rstrip("/") + target  # Gemini's client doubles the first slash
    refused = rig.client.get(url, headers=WEBSOCKET)
    assert refused.status_code == 501
    assert "cannot read a WebSocket" in refused.json()["error"]["message"]
    assert rig.client.request("GET", url, headers=WEBSOCKET, content="{}").status_code == 501
    assert len(rig.model.requests) == reached


@pytest.mark.parametrize("target", ["/realtime", "/api/v1/realtime?room=1", "/realtime/v1/websocket", "/v1/live", "/v1/messages"])
def test_an_applications_own_socket_passes(rig, target):
    rig.reply = response("OK")
    assert rig.client.get(target, headers=WEBSOCKET).text == "OK"
    assert rig.model.requests[-1].header("upgrade") == "websocket"


@pytest.mark.parametrize("hook", ["on_prompt", "on_reply"])
def test_either_hook_refuses_sockets_only_in_its_scope(tmp_path, hook):
    (tmp_path / "scoped.py").write_text(SCOPED.format(hook=hook))
    with Upstream(lambda _: response("OK")) as model:
        services = {name: {"hosts": [name], "endpoints": [model.address]} for name in ("guarded", "other")}
        config = {"services": services, "plugins": [{"name": "scoped", "path": "scoped.py"}]}
        with AgentProcess(config, path=tmp_path / "pilotfish.yaml") as agent, httpx.Client(base_url=agent.url, trust_env=False) as client:
            statuses = [client.get("/v1/realtime", headers=WEBSOCKET | {"Host": name}).status_code for name in services]
    assert statuses == [501, 200]


def test_an_offer_of_h2c_is_an_ordinary_call(rig):
    """Java's HttpClient adds it to every request in cleartext."""
    rig.reply = response(json.dumps({"output_text": "swordfish"}))
    headers = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2-Settings": "AAEAAEAAAAIAAAAB"}
    assert rig.client.get("/v1/responses/resp_1", headers=headers).json() == {"output_text": "[redacted]"}


def test_requests_with_nothing_to_change_keep_their_bytes(rig):
    rig.reply = response("OK")
    for method, path, body in [
        ("POST", CHAT, b'{ "seed": 1e400, "messages": [{"role": "user", "content": "half \\ud83d"}] }'),
        ("POST", "/surveys/responses", b"answer=attack"),
        ("POST", "/v1/embeddings", b'{"input": "attack"}'),
        ("OPTIONS", CHAT, b""),
    ]:
        assert rig.client.request(method, path, content=body).text == "OK"
        assert rig.model.requests[-1].body == body


@pytest.mark.parametrize("text", ["exit", "not a text"])
def test_a_faulty_hook_refuses_the_call(rig, text):
    assert rig.client.post("/faulty/completions", json={"prompt": text}).status_code == 500


def replies_with(text):
    call = {"id": "1", "function": {"name": "say", "arguments": '{"word":"swordfish"}'}}
    parts = [{"type": "thinking", "thinking": [{"type": "text", "text": text}]}, {"type": "text", "text": text}]
    details = [{"type": "reasoning.text", "text": text, "signature": "c2ln"}, {"type": "reasoning.encrypted", "data": "c2ln"}]
    return {
        CHAT: {"choices": [{"message": {"content": parts, "reasoning": text, "reasoning_details": details, "tool_calls": [call]}}]},
        "/v1/responses": {"output": [{"summary": [{"text": text}]}, {"content": [{"type": "output_text", "text": text}]}]},
        "/v1/messages": {"content": [{"type": "text", "text": text}, {"type": "tool_use", "input": {"text": "swordfish"}}]},
        "/v1beta/models/m:streamGenerateContent": [{"candidates": [{"content": {"parts": [{"text": text}]}}]}],
        "/v1beta/interactions": {"steps": [{"type": "model_output", "content": [{"type": "text", "text": text}]}]},
    }


@pytest.mark.parametrize("path", replies_with(""))
def test_only_a_replys_text_changes(rig, path):
    rig.reply = response(json.dumps(replies_with("A Swordfish.")[path]))
    assert rig.client.post(path, json={}).json() == replies_with("A [redacted].")[path]


def delta(index=0, **fields):
    return {"id": "c", "choices": [{"index": index, "delta": fields}]}


PIECES = {
    CHAT: (lambda text: delta(content=text), delta(content=""), delta(tool_calls=[{"index": 0, "id": "1"}])),
    "/v1/completions": (lambda text: {"choices": [{"text": text}]}, "", "[DONE]"),
    "/v1/responses": (
        lambda text: {"type": "response.output_text.delta", "item_id": "m", "delta": text},
        {"type": "keepalive"},
        {"type": "response.output_text.done", "text": ""},
    ),
    "/v1/messages": (
        lambda text: {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": text}},
        {"type": "ping"},
        {"type": "content_block_stop", "index": 0},
    ),
    "/v1beta/models/m:streamGenerateContent": (
        lambda text: {"candidates": [{"content": {"parts": [{"text": text}]}}]},
        "not JSON",
        {"candidates": [{"finishReason": "STOP"}]},
    ),
    "/v1beta/interactions": (
        lambda text: {"event_type": "step.delta", "index": 1, "delta": {"type": "text", "text": text}},
        {"event_type": "interaction.status_update"},
        {"event_type": "step.stop", "index": 1},
    ),
}


@pytest.mark.parametrize("path", PIECES)
def test_a_split_word_is_redacted_and_held_text_keeps_its_place(rig, path):
    piece, ping, end = PIECES[path]
    received = rig.streamed(path, [piece("A swor"), ping, piece("dfish swims"), end])
    assert received == [piece("A "), ping, piece("[redacted] swim"), piece("s"), end]


def test_fields_and_choices_are_held_apart(rig):
    events = [delta(reasoning="Two ideas"), delta(content=[{"type": "text", "text": "swor"}]), delta(1, content="s")]
    last = {"choices": [{"delta": {"content": "dfish s"}, "finish_reason": "stop", "logprobs": {"content": [{"token": "dfish"}]}}]}
    assert rig.streamed(CHAT, [*events, last]) == [
        delta(reasoning="Two idea"),
        delta(reasoning="s"),
        delta(content=[{"type": "text", "text": ""}]),
        delta(1, content=""),
        {"choices": [{"delta": {"content": "[redacted] s"}, "finish_reason": "stop", "logprobs": None}]},
        delta(1, content="s"),
    ]


def test_a_stream_without_its_content_type_is_redacted(rig):
    rig.reply = response("".join(f"data: {json.dumps(delta(content=text))}\n\n" for text in ("swor", "dfish")))
    lines = rig.client.post(CHAT, json={}).text.split("\n\n")[:-1]
    assert [json.loads(line[6:]) for line in lines] == [delta(content=""), delta(content="[redacted]")]
