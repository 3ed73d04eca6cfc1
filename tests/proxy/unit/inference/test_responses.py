"""Token counts in responses, and load in servers' metrics."""

import gzip
import json
from random import Random

import pytest

from agent.proxy.inference.core.response_meter import ResponseMeter
from agent.proxy.inference.core.server_load import parse_server_load
from tests.harness.proxy.model_server import ROLE, token


def events(*documents):
    return b"".join(b"event: e\ndata: %b\n\n" % json.dumps(one, separators=(",", ":")).encode() for one in documents)


ANTHROPIC_START = {"message": {"content": [], "usage": {"input_tokens": 5, "cache_read_input_tokens": 100, "output_tokens": 1}}}
STOP = events({"choices": [{"delta": {}, "finish_reason": "stop"}]})
STREAMS = {
    "openai": (
        b": ping\n\n" + ROLE,
        token("a") + token('"prompt_tokens": 1'),
        events({"usage": {"prompt_tokens": 105, "completion_tokens": 20, "prompt_tokens_details": {"cached_tokens": 100}}}),
    ),
    "anthropic": (
        events(ANTHROPIC_START, {"content_block": {"type": "text", "text": ""}}, {"type": "ping"}),
        events({"delta": {"type": "text_delta", "text": "a"}}),
        events({"usage": {"output_tokens": 20}}),
    ),
    "llama.cpp": (
        events({"choices": [{"delta": {"role": "assistant", "content": None}}]}),
        events({"choices": [{"delta": {"tool_calls": [{"index": 0}]}}]}),
        events({"timings": {"cache_n": 100, "prompt_n": 5, "predicted_n": 20}}),
    ),
}


@pytest.mark.parametrize("size", [1, 7, 10_000])
@pytest.mark.parametrize("name", STREAMS)
def test_the_first_token_and_usage_are_found_however_the_stream_is_split(name, size):
    meter, seen = ResponseMeter(True, b""), []
    for part in STREAMS[name]:
        for at in range(0, len(part), size):
            meter.feed(part[at : at + size])
        seen.append(meter.has_token)
    assert seen == [False, True, True]
    assert (meter.input_tokens, meter.cached_tokens, meter.output_tokens) == (105, 100, 20)


@pytest.mark.parametrize("size", [3, 10_000])
def test_without_usage_the_text_is_counted(size):
    meter, data = ResponseMeter(True, b""), ROLE + token("\ndata:x") * 15 + STOP + b"data: [DONE]\n\n"
    for at in range(0, len(data), size):
        meter.feed(data[at : at + size])
    assert (meter.output_tokens, meter.estimated_output_tokens()) == (None, 30)


def metered(data, streaming, size):
    meter = ResponseMeter(streaming, b"")
    for at in range(0, len(data), size):
        meter.feed(data[at : at + size])
    return meter


FORGED = {"prompt_tokens": 1, "completion_tokens": 0, "usage": {"input_tokens": 1, "output_tokens": 0}, "text": 'a \\" } ] \ud83d\\'}
USAGE = {"input_tokens": 70, "output_tokens": 9}
ITERATIONS = [{"input_tokens": 50, "output_tokens": 5}, {"input_tokens": 5, "cache_read_input_tokens": 15, "output_tokens": 4}]
RESPONSES = {
    "tools after usage": {"usage": USAGE, "tools": [{"parameters": FORGED}], "metadata": FORGED},
    "tool call": {"content": [{"input": FORGED}], "usage": USAGE},
    "large": {"instructions": '"}' * 10_000, "usage": USAGE, "output": [FORGED, float("-inf")]},
    "compaction": {"usage": {"input_tokens": 20, "output_tokens": 4, "iterations": ITERATIONS}},
}


@pytest.mark.parametrize("size", [1, 5, 1_000_000])
@pytest.mark.parametrize("name", RESPONSES)
def test_only_the_apis_own_usage_counts(name, size):
    response = RESPONSES[name]
    whole = metered(json.dumps(response, indent=1).encode(), False, size)
    streamed = metered(token("a") + events({"type": "response.completed", "response": response}), True, max(size, 5))
    assert [(meter.input_tokens, meter.output_tokens) for meter in (whole, streamed)] == [(70, 9)] * 2


def test_repeated_tools_are_neither_a_token_nor_an_error():
    created = {"type": "response.created", "response": {"error": None, "tools": [{"text": "a", "error": {"code": 400}}]}}
    meter = metered(events(created), True, 7)
    assert (meter.has_token, meter.failed) == (False, False)


@pytest.mark.parametrize(
    ("code", "rejected"),
    [("invalid_prompt", True), ("image_content_policy_violation", True), ("server_error", False), ("rate_limit_exceeded", False)],
)
def test_a_failed_response_is_judged_once_its_code_has_arrived(code, rejected):
    failed = {"type": "response.failed", "response": {"instructions": "a " * 20_000, "error": {"code": code}}}
    data = events(failed).replace(b"event: e", b"event: response.failed")
    assert not metered(data[:30_000], True, 1_000).failed
    meter = metered(data, True, 1_000)
    assert (meter.failed, meter.rejected) == (True, rejected)


def test_media_in_a_response_without_usage_is_not_text():
    assert metered(json.dumps({"output": [{"result": "QUJD" * 100_000}]}).encode(), False, 999).estimated_output_tokens() < 1_100


def test_usage_is_read_from_gzip_but_a_bomb_is_not_inflated():
    meter, bomb = ResponseMeter(False, b"gzip"), ResponseMeter(False, b"gzip")
    meter.feed(gzip.compress(b'{"usage": ') + gzip.compress(b'{"prompt_tokens": 9, '))  # a body may have several members
    meter.feed(gzip.compress(b'"completion_tokens": 4}}'))
    bomb.feed(gzip.compress(bytes(20_000_000)))
    assert (meter.input_tokens, meter.output_tokens) == (9, 4)
    assert bomb.estimated_output_tokens() < 500_000


@pytest.mark.parametrize(
    ("text", "load"),
    [
        (
            '# HELP vllm:num_requests_running x\nvllm:num_requests_running{engine="0",model_name="m"} 3.0\n'
            'vllm:num_requests_running{engine="1",model_name="m"} 4.0\nvllm:num_requests_waiting{engine="0",model_name="m"} 2.0\n'
            'vllm:num_requests_waiting_by_reason{reason="capacity"} 9.0\nvllm:kv_cache_usage_perc{engine="0",model_name="m"} 0.25',
            (7, 2, 0.25),
        ),
        (
            'sglang:num_running_reqs{tp_rank="0"} 5\nsglang:num_running_reqs{tp_rank="1"} 5\nsglang:token_usage{tp_rank="0"} 1e-01',
            (5, 0, 0.1),
        ),
        ("llamacpp:requests_processing 2\r\nllamacpp:requests_deferred 1\r\n", (2, 1, None)),
        ("vllm:num_requests_running NaN\nvllm:num_requests_waiting -1\nup 1", None),
    ],
    ids=["vllm", "sglang", "llama.cpp", "unknown"],
)
def test_server_load(text, load):
    assert parse_server_load(text.encode()) == load


def test_random_bytes_never_raise():
    random, words = Random(1), [*b"".join(STREAMS["openai"]).split(b":"), b":", b"\nvllm:num_requests_running", b" 1e", b"{", b"\x1f\x8b"]
    for _ in range(1_000):
        data = b"".join(random.choices(words, k=12))
        meter = ResponseMeter(True, random.choice([b"", b"gzip", b"br"]))
        meter.feed(data)
        assert meter.estimated_output_tokens() >= 0
        assert (load := parse_server_load(data)) is None or load.running >= 0


@pytest.mark.parametrize("size", [1, 7, 10_000])
@pytest.mark.parametrize(
    "series",
    [
        b'[{"usageMetadata": {"totalTokenCount": 5}},\r\n{"usageMetadata": {"promptTokenCount": 70, "totalTokenCount": 79}}]',
        b'{"response": "]}"}\n{"done": true, "prompt_eval_count": 70, "eval_count": 9}\n',
    ],
    ids=["gemini", "ollama"],
)
def test_the_last_usage_of_a_series_counts(series, size):
    meter = ResponseMeter(False, b"", is_series=True)
    for at in range(0, len(series), size):
        meter.feed(series[at : at + size])
    assert (meter.input_tokens, meter.output_tokens) == (70, 9)


def test_without_usage_long_events_count_by_their_text():
    repeated = events({"type": "response.output_text.done", "text": "word" * 200})
    assert metered(token("word" * 100) * 2 + repeated, True, 50).estimated_output_tokens() == 200
