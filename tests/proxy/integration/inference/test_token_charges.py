"""One table of calls, each of which a token limit must charge within a factor of two of what it used."""

import base64
import json
import struct
import zlib
from typing import NamedTuple

import pytest

from agent.proxy.inference.core.content_size import content_of
from tests.harness.agent import AgentProcess
from tests.harness.proxy.model_server import END, STREAM_HEAD, chunk, model_client
from tests.harness.proxy.upstream import Close, Upstream

pytestmark = pytest.mark.xdist_group("token_charges")
PROMPT_TOKENS = 10
WORD = " ale"
"""One token."""
SHORT_PROMPT = {"prompt": WORD * PROMPT_TOKENS, "max_tokens": 8_000}
LONG_PROMPT = {"model": "m", "stream": True, "messages": [{"role": "user", "content": WORD * 2_000}]}
OVERLOADED = {"type": "error", "error": {"type": "overloaded_error"}}
ERROR_LINE = b'{"error": "the runner has stopped"}\n'
MESSAGE_START = {"type": "message_start", "message": {"usage": {"input_tokens": 2_000, "output_tokens": 1}}}


class Call(NamedTuple):
    path: str
    reply: object
    used: int
    body: dict = SHORT_PROMPT


def whole(content_type, data):
    return b"HTTP/1.1 200 OK\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s" % (content_type, len(data), data)


def document(value):
    return whole(b"application/json", json.dumps(value).encode())


def events(*values):
    return STREAM_HEAD + chunk(b"".join(b"data: %s\n\n" % json.dumps(value).encode() for value in values))


def frames(*values, kind=b"event"):
    """A binary event stream of Bedrock."""
    headers = b"\x0d:message-type\x07" + struct.pack(">H", len(kind)) + kind
    stream = []
    for value in values:
        payload = json.dumps({**value, "p": "abcdefghijklmnopqrstuvwxyzABCDEF"}).encode()
        prelude = struct.pack(">II", 16 + len(headers) + len(payload), len(headers))
        frame = prelude + struct.pack(">I", zlib.crc32(prelude)) + headers + payload
        stream.append(frame + struct.pack(">I", zlib.crc32(frame)))
    return whole(b"application/vnd.amazon.eventstream", b"".join(stream))


def wrapped(value):
    return {"bytes": base64.b64encode(json.dumps(value).encode()).decode()}


def streams():
    """The same 420 tokens, divided and repeated in many ways."""
    text = " The keeper nods, and pours one more ale." * 41
    words = [text[at : at + 4] for at in range(0, len(text), 4)]
    growing = [{"text": text[:end]} for end in range(4, len(text), 4)]
    series = {
        f"{size} characters to an event": [{"choices": [{"delta": {"content": text[at : at + size]}}]} for at in range(0, len(text), size)]
        for size in (1, 4, 12, 28, 40)
    }
    series |= {
        "escaped Russian": [{"choices": [{"delta": {"content": "Трактирщик кивает. " * 5}}]}] * 10,
        "growing text": growing,
        "two growing choices": [{**event, "index": index} for event in growing[:210] for index in (0, 1)],
        "KoboldCpp": [{"token": word, "finish_reason": None} for word in words],
        "Cohere": [{"type": "content-delta", "delta": {"message": {"content": {"text": word}}}} for word in words],
        "two keys and a summary": [*({"reasoning": word, "reasoning_content": word} for word in words), {"text": text}],
    }
    replies = {name: events(*values) + END for name, values in series.items()} | {
        "growing lines": whole(b"application/x-ndjson", "".join(json.dumps(event) + "\n" for event in growing).encode()),
        "ConverseStream without usage": frames(*({"delta": {"text": word}} for word in words)),
        "InvokeModel without usage": frames(*(wrapped({"generation": word}) for word in words)),
    }
    return {name: Call("/generate", reply, PROMPT_TOKENS + 420) for name, reply in replies.items()}


def calls_of(tokens):
    used, text = PROMPT_TOKENS + tokens, WORD * tokens
    native = {"index": 0, "content": WORD, "tokens": [2229], "stop": False, "id_slot": -1, "tokens_predicted": 10, "tokens_evaluated": 4}
    ollama = json.dumps({"model": "llama3", "created_at": "2026-01-01T00:00:00.000000Z", "response": WORD, "done": False}).encode() + b"\n"
    envelope = {"id": "chatcmpl-" + "a1" * 16, "object": "chat.completion", "created": 1767225600, "model": "a-model-2026-01-01"}
    usage = {"total_input_tokens": PROMPT_TOKENS, "total_thought_tokens": tokens - 5, "total_output_tokens": 5, "total_tokens": used}
    interaction = {"object": "interaction", "status": "completed", "usage": usage}
    zeros = {"prompt_tokens": 0, "completion_tokens": 0, "total_tokens": 0}
    billed = {"input_tokens": PROMPT_TOKENS, "output_tokens": tokens}
    return {
        "zeros as usage": Call("/v1/completions", document({"choices": [{"text": text}], "usage": zeros}), used),
        "zeros in a stream": Call("/v1/completions", events(*[{"choices": [{"text": WORD}], "usage": zeros}] * tokens) + END, used),
        "Bedrock": Call("/model/m/converse", document({"usage": {"inputTokens": PROMPT_TOKENS, "outputTokens": tokens}}), used),
        "Cohere": Call("/v2/chat", document({"usage": {"billed_units": billed}}), used),
        "error beside output": Call("/v1/completions", document({"choices": [{"text": text}], **OVERLOADED}), used),
        "Ollama's late error": Call("/api/generate", whole(b"application/x-ndjson", ollama * tokens + ERROR_LINE), used),
        "llama.cpp, cut short": Call("/completion", [events(*[native] * tokens), Close], used),
        "Ollama without counts": Call("/api/generate", whole(b"application/x-ndjson", ollama * tokens), used),
        "unknown events": Call("/api/extra/generate/stream", events(*[{"piece": WORD, "finish_reason": None}] * tokens) + END, used),
        "unknown JSON": Call("/generate", document({**envelope, "results": [{"output": text}]}), used),
        "completion without usage": Call("/v1/completions", document({**envelope, "choices": [{"text": text}]}), used),
        "Gemini without usage": Call("/v1/models/m:generateContent", document({"candidates": [{"parts": [{"text": text}]}]}), used),
        "interaction": Call("/v1beta/interactions", document(interaction), used),
        "streamed interaction": Call("/v1beta/interactions", events({"delta": {"text": WORD}}, {"interaction": interaction}) + END, used),
        "MP3": Call("/v1/audio/speech", whole(b"audio/mpeg", bytes(640 * tokens)), used),
        "PCM": Call("/v1/audio/speech", whole(b"audio/pcm", bytes(1_920 * tokens)), used),
    }


CALLS = {f"{name}, {tokens}": call for tokens in (20, 3_000) for name, call in calls_of(tokens).items()} | {
    **streams(),
    "long growing text": Call("/generate", events(*({"text": WORD * n} for n in range(500, 20_001, 500))) + END, 20_000),
    "Bedrock's exception": Call("/model/m/converse-stream", frames({"message": "Too many requests"}, kind=b"exception"), 1, LONG_PROMPT),
    "error with status 200": Call("/v1/chat/completions", document({"error": {"code": 502}, "user_id": "u"}), 1, LONG_PROMPT),
    "error line": Call("/api/chat", whole(b"application/x-ndjson", ERROR_LINE), 1, LONG_PROMPT),
    "error event": Call("/v1/messages", events(OVERLOADED) + END, 1, LONG_PROMPT),
    "error after the first event": Call("/v1/messages", events(MESSAGE_START, OVERLOADED) + END, 1, LONG_PROMPT),
    "cut before any output": Call("/v1/messages", [events(MESSAGE_START), Close], 1, LONG_PROMPT),
    "error after output": Call("/v1/messages", events(MESSAGE_START, {"delta": {"text": WORD}}, OVERLOADED) + END, 2_001, LONG_PROMPT),
}


@pytest.fixture(scope="module")
def rig():
    with Upstream() as server:
        limit = {"tokens": 100_000_000, "per": "1h"}
        llm = {"hosts": ["llm"], "endpoints": [server.address], "model_api": {"metrics_path": ""}, "rate_limits": [limit]}
        with AgentProcess({"services": {"llm": llm}, "why": {"header": True}}) as agent, model_client(agent) as client:
            yield server, client


def charged(rig, call, escapes=False):
    server, client = rig
    server.handler = lambda _: call.reply
    body = json.dumps(call.body, ensure_ascii=escapes)
    steps = client.post(call.path, content=body, headers={"Content-Type": "application/json", "X-Pilotfish-Why": "1"}).json()["steps"]
    return sum(step["charged_tokens"] for step in steps if step["step"] == "token limit")


@pytest.mark.parametrize("name", CALLS)
def test_a_call_is_charged_about_what_it_used(rig, name):
    call = CALLS[name]
    assert call.used / 2 <= charged(rig, call) <= call.used * 2


@pytest.mark.parametrize(
    "reply",
    [
        frames({"delta": {"text": WORD}}, {"usage": {"inputTokens": 120, "outputTokens": 2_000}}),
        frames(wrapped({"generation": WORD, "amazon-bedrock-invocationMetrics": {"inputTokenCount": 120, "outputTokenCount": 2_000}})),
        events({"text": WORD, "meta_info": {"prompt_tokens": 120, "completion_tokens": 2_000}}) + END,
    ],
    ids=["ConverseStream", "InvokeModel", "SGLang"],
)
def test_reported_usage_is_charged_exactly(rig, reply):
    assert charged(rig, Call("/generate", reply, 0)) == 2_120


@pytest.mark.parametrize("path", ["/v1/completions", "/completion"])
@pytest.mark.parametrize("sentence", ["Трактирщик кивает. ", "店主点了点头。"], ids=["Russian", "Chinese"])
def test_escaping_a_prompt_does_not_change_its_charge(rig, path, sentence):
    call = Call(path, document({"choices": [{"text": WORD}]}), 0, {"prompt": sentence * 100})
    assert charged(rig, call, escapes=True) == charged(rig, call) > 500


@pytest.mark.parametrize(
    "path",
    [
        "/v1/conversations/conv_1/items",
        "/v1/chat/completions/chatcmpl-1",
        "/v1/assistants/asst_1",
        "/v1/memory_stores/store_1/memories",
        "/apply-template",
        "/api/extra/tokencount",
        "/v1/token/encode",
        "/v1/internal/encode",
    ],
)
def test_a_call_that_runs_no_model_is_free(rig, path):
    assert charged(rig, Call(path, document({"object": "list"}), 0, LONG_PROMPT)) == 0


@pytest.mark.parametrize("message", [bytes(range(240)) * 4, json.dumps({"audio": "QUJD" * 320}).encode()], ids=["binary", "base64"])
def test_a_second_of_speech_on_a_socket_costs_about_25_tokens(message):
    assert 12 <= 50 * sum(content_of(message, len(message))) <= 50
