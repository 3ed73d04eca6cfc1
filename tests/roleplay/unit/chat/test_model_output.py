"""Replies of providers whose chat completions differ a little from OpenAI's."""

import json

import pytest

from agent.roleplay.chat.completions.model_call import estimate, mentions_overflow
from agent.roleplay.chat.completions.model_output import ModelOutput
from tests.harness.completions import event

THINKING = {"type": "thinking", "thinking": [{"type": "text", "text": "Hm."}]}


def read(*deltas):
    output = ModelOutput()
    output.read_events(b"".join(event(choices=[{"index": 0, "delta": delta}]) for delta in deltas))
    return output


def test_content_may_be_a_list_of_parts():
    output = read({"content": [THINKING, {"type": "text", "text": "No,"}]}, {"content": " it is safe."})
    assert (output.new_reasoning, "".join(output.new_text)) == (["Hm."], "No, it is safe.")


def test_a_field_of_an_unexpected_type_costs_no_text():
    output = ModelOutput()
    choice = {"index": None, "message": {"content": "Yes.", "reasoning": {"effort": "low"}}}
    output.read_body(json.dumps({"id": 7, "usage": [], "choices": [choice]}).encode())
    assert output.new_text == ["Yes."] and output.is_complete


def piece(name=None, arguments=None, **fields):
    return {"tool_calls": [{"function": {"name": name, "arguments": arguments}, **fields}]}


@pytest.mark.parametrize(
    "deltas",
    [
        [piece("roll", '{"n"', id="a", index=0), piece("open", "{}", id="b", index=1), piece(None, ":1}", index=0)],
        [piece("roll", '{"n":1}', id="a"), piece("open", "{}", id="b")],
        [piece("roll", '{"n":1}', id="a", index=0), piece("open", "{}", id="b", index=0)],
        [piece("roll", '{"n"', id=""), piece(None, ":1}"), piece("open", "{}", id="")],
        [piece("roll", '{"n"', id="a"), piece("open", "{}", id="b"), piece("roll", ":1}", id="a")],
        [piece("roll", '{"n":1}', id="b"), piece("open", "{", id="a"), piece(None, "}", id="a")],
        [piece("roll", '{"n":1}', id="a"), piece("open", "{", id="b"), piece(None, "}", id="b")],
        [piece("roll", '{"n"', id="a", index=0), piece("roll", ":1}", index=0), piece("open", "{}", id="a", index=1)],
        [piece("roll", {"n": 1}, id="a"), piece("open", {}, id="b")],
    ],
)
def test_tool_calls_stay_apart(deltas):
    calls = [call["function"] for call in read(*deltas).tool_calls]
    assert calls == [{"name": "roll", "arguments": '{"n":1}'}, {"name": "open", "arguments": "{}"}]


@pytest.mark.parametrize(
    "error",
    [
        "This model's maximum context length is 8000 tokens. However, your messages resulted in 10000 tokens.",
        "This endpoint's maximum context length is 8000 tokens. However, you requested about 10000 tokens",
        '{"message":"the request exceeds the available context size","n_prompt_tokens":10000,"n_ctx":8000}',
        "prompt is too long: 10000 tokens > 8000 maximum",
        "The input token count (10000) exceeds the maximum number of tokens allowed (8000).",
    ],
)
def test_the_size_that_fits_is_read_from_an_error(error):
    assert mentions_overflow(error.encode())
    assert estimate(error.encode(), 40_000, reply_tokens=500) == 29_100


def test_a_tool_call_keeps_its_id_whichever_piece_has_it():
    assert read(piece("roll"), piece(None, "{", id="a"), piece(None, "}")).tool_calls[0]["id"] == "a"


def test_a_comment_does_not_end_a_stream():
    output = ModelOutput()
    assert output.read_events(b": ping\n\n") == (b": ping\n\n", b"")


@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize(
    ("contents", "text"),
    [
        ([rb'"a\ud83d"', rb'"\ude00b"'], "a😀b"),
        ([rb'"a\ud83d b"'], "a\ufffd b"),
        ([b'"a\xff"'], "a\ufffd"),
        ([b'"a", "logprob": -Infinity'], "a"),
    ],
)
def test_json_that_only_clients_accept_costs_no_text(contents, text, is_deferred):
    output = read({"content": "<"})
    for content in [*contents, b'">"']:
        data = b'data: {"choices": [{"delta": {"content": %b}}]}\n\n' % content
        assert output.defer(data) if is_deferred else output.read_events(data)
    output.read_deferred()
    assert "".join(output.new_text) == f"<{text}>"
