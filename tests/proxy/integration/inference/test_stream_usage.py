"""A token limit counts the hidden reasoning of a stream that asks for no usage, and the client sees no difference."""

import json
from contextlib import contextmanager

import pytest

from agent.proxy.inference.core.stream_usage import UsageEventFilter
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response

TEXT = b'data: {"choices":[{"index":0,"delta":{"content":"Hi"},"finish_reason":"stop"}]}\n\n'
USAGE = b'data: {"choices":[],"usage":{"prompt_tokens":10,"completion_tokens":2000,"total_tokens":2010}}\n\n'
DONE = b"data: [DONE]\n\n"


def reasoning_model(request):
    wants_usage = (json.loads(request.body).get("stream_options") or {}).get("include_usage")
    body = TEXT + (USAGE if wants_usage else b"") + DONE
    headers = [("Content-Type", "text/event-stream"), ("Transfer-Encoding", "chunked")]
    return response(b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body), headers=headers, length=False)


@contextmanager
def limited(handler):
    with Upstream(handler) as model:
        limit = {"tokens": 10_000, "per": "1000h", "key": "header:X-User"}
        service = {"hosts": ["*"], "endpoints": [model.address], "model_api": {"metrics_path": ""}, "rate_limits": [limit]}
        with AgentProcess({"services": {"llm": service}}) as agent:
            yield agent, model


def call(agent, user, **options):
    body = json.dumps({"model": "m", "stream": True, "messages": [{"role": "user", "content": "Hi"}], **options})
    head = f"POST /v1/chat/completions HTTP/1.1\r\nHost: llm\r\nX-User: {user}\r\nContent-Length: {len(body)}\r\n\r\n"
    with RawClient(agent.egress) as client:
        return client.send((head + body).encode()).reply()


def test_hidden_reasoning_counts():
    with limited(reasoning_model) as (agent, _):
        for user, options in (("ann", {}), ("bo", {"stream_options": {"include_usage": False}})):
            replies = [call(agent, user, **options) for _ in range(7)]
            assert [reply.status for reply in replies] == [200] * 5 + [429] * 2
            assert replies[0].body == TEXT + DONE
        assert call(agent, "cy", stream_options={"include_usage": True}).body == TEXT + USAGE + DONE


def test_a_server_that_rejects_the_option_is_not_asked_again():
    def strict(request):
        return response("unknown field", 422) if b"stream_options" in request.body else reasoning_model(request)

    with limited(strict) as (agent, model):
        assert [call(agent, "ann").body for _ in range(2)] == [TEXT + DONE] * 2
        assert [b"stream_options" in seen.body for seen in model.requests] == [True, False, False]


def test_a_bad_request_does_not_stop_the_counting():
    with limited(lambda request: response("bad", 400) if b"bad" in request.body else reasoning_model(request)) as (agent, model):
        assert [call(agent, "ann", bad=True).body, call(agent, "ann").body, call(agent, "ann", bad=True).body] == [
            b"bad",
            TEXT + DONE,
            b"bad",
        ]
        assert [b"stream_options" in seen.body for seen in model.requests] == [True, False, True, True, False]


def test_a_model_may_reject_the_option_for_some_requests():
    def choosy(request):
        is_refused = b"stream_options" in request.body and b"data_sources" in request.body
        return response("extra inputs", 400) if is_refused else reasoning_model(request)

    with limited(choosy) as (agent, model):
        replies = [
            call(agent, "ann"),
            call(agent, "bo", data_sources=[]),
            call(agent, "ann"),
            call(agent, "bo", data_sources=["x" * 200_000]),
        ]
        assert [reply.body for reply in replies] == [TEXT + DONE] * 4
        assert [b"stream_options" in seen.body for seen in model.requests] == [True, True, False, True, True, False]


@pytest.mark.parametrize("keeps_length", [False, True])
def test_the_event_is_removed_wherever_the_stream_is_split(keeps_length):
    stream = TEXT + USAGE + DONE
    stand_in = b":".ljust(len(USAGE) - 2) + b"\n\n" if keeps_length else b""
    for at in range(len(stream)):
        events = UsageEventFilter(keeps_length=keeps_length)
        assert events.feed(stream[:at]) + events.feed(stream[at:]) == TEXT + stand_in + DONE
