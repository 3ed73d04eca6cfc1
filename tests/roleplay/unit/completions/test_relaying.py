"""The client gets the model's response unchanged, and the store gets its reply however it ends."""

import asyncio
import gc
import json
from contextlib import suppress

import pytest

from agent.roleplay.chat.completions import relay
from agent.roleplay.chat.completions.model_output import ModelOutput
from agent.roleplay.chat.completions.turn import Turn
from agent.roleplay.chat.turns.model import OpenReply
from agent.runtime.api.errors import ApiError
from agent.runtime.local_request import ResponseError
from tests.harness.chat_clients.virtual_time import in_virtual_time, now
from tests.harness.completions import event
from tests.roleplay.unit.completions.endpoint import DONE, HANG, OUTAGE, Endpoint, delta, response, started, stream

FROM_PROXY = "X-Pilotfish-Reason: down\r\n"
DEEPEST = "[" * 59 + "]" * 59
"""Of the tool arguments that are stored as JSON."""


def answering(steps, **reply):
    endpoint = Endpoint()
    endpoint.model.responses = [steps]
    if reply:
        endpoint.results["turns.begin"] = started(reply=OpenReply(**{"id": "r", "alternative": "r", "metadata": {}, **reply}))
    return endpoint


@pytest.mark.parametrize(("version", "encoding"), [("1.1", "chunked"), ("1.0", None)])
@pytest.mark.parametrize("kind", [b"Text/Event-Stream", b"text/plain"])
@in_virtual_time
async def test_a_stream_passes_unchanged_and_is_stored_before_it_ends(version, encoding, kind):
    steps = [delta("Hel"), 1, delta("lo")[:9], delta("lo")[9:], DONE, b": bye"]
    endpoint = answering(stream(*steps, kind=kind))
    result = await endpoint.send(version=version)
    assert (result.status, result.body) == (200, delta("Hel") + delta("lo") + DONE + b": bye")
    assert [result.headers.get(name) for name in ("transfer-encoding", "pilotfish-chat", "access-control-allow-origin")] == [
        encoding,
        "ann/inn",
        None,
    ]
    assert endpoint.reply == ("Hello", "complete")


@pytest.mark.parametrize("kind", [b"text/event-stream", b"text/plain"])
@pytest.mark.parametrize(
    "steps",
    [
        [b"\xef\xbb\xbf" + delta("Hel"), delta("lo"), DONE],
        [delta("Hel"), event(choices=[{"delta": {"content": "lo"}, "finish_reason": "stop"}])[:-1]],
    ],
    ids=["byte order mark", "no last blank line"],
)
@in_virtual_time
async def test_a_streams_first_and_last_tokens_are_stored(steps, kind):
    endpoint = answering(stream(*steps, kind=kind))
    assert (await endpoint.send()).body == b"".join(steps)
    assert endpoint.reply == ("Hello", "complete")


@in_virtual_time
async def test_the_stream_never_waits_for_the_store_except_to_report_a_failure_at_its_end():
    endpoint, start = answering(stream(0.1, delta("a"), 0.1, delta("b"), DONE)), now()
    endpoint.results["replies.write"] = HANG
    async with endpoint.open() as request:
        assert now() - start < 0.1
        await asyncio.sleep(0.3)
        assert await request.peek() == delta("a") + delta("b")
        assert (await request.read()).endswith(b": Pilotfish-Stored: false; reason=timeout\n\n" + DONE)


@pytest.mark.parametrize("watched", [{}, {"watched": True}])
@in_virtual_time
async def test_watchers_get_the_tokens_in_short_batches(watched):
    endpoint = answering(stream(1, delta("a"), 0.01, delta("b"), 0.01, delta("c"), 0.2, delta("d"), 1, DONE))
    endpoint.results["replies.write"] |= watched
    await endpoint.send()
    assert [one["text"] for one in endpoint.calls["replies.write"] if one["text"]] == ["a", "bc", "d"]


@pytest.mark.parametrize(
    ("tokens", "text"),
    [(["Sure!"], "Sure!"), (["Su", "re", "!"], "Sure!"), (["!", "?"], "Sure!?"), (["Su"], "SureSu"), (["Su", "n"], "SureSun")],
)
@in_virtual_time
async def test_a_prefill_is_stored_once_whether_or_not_the_model_repeats_it(tokens, text):
    endpoint = answering(stream(*(step for token in tokens for step in (delta(token), 1)), DONE), prefill="Sure")
    await endpoint.send()
    assert endpoint.reply == (text, "complete")


@pytest.mark.parametrize(("token", "text"), [("Sure", "Sure"), ("!", "Sure!")])
@in_virtual_time
async def test_text_is_written_as_soon_as_it_cannot_be_the_start_of_the_prefill(token, text):
    endpoint = answering(stream(delta(token), 9), prefill="Sure")
    async with endpoint.open():
        await asyncio.sleep(1)
        assert endpoint.reply == (text, None)


@pytest.mark.parametrize(
    ("arguments", "read"), [('{"n":1}', {"n": 1}), ("{", "{"), (DEEPEST, json.loads(DEEPEST)), (f"[{DEEPEST}]", f"[{DEEPEST}]")]
)
@in_virtual_time
async def test_reasoning_tool_calls_and_usage_are_stored(arguments, read):
    call = {"id": "c", "type": "function", "function": {"name": "roll", "arguments": arguments}}
    usage = {"prompt_tokens": 2, "completion_tokens": 1}
    endpoint = answering(stream(delta(reasoning="Hm", tool_calls=[call]), event(usage=usage), DONE))
    await endpoint.send()
    *earlier, last = endpoint.calls["replies.write"]
    parts = [{"type": "reasoning", "at": 0, "text": "Hm"}, {"type": "tool_call", "at": 0, "id": "c", "name": "roll", "input": read}]
    assert [part for write in earlier for part in write.get("parts", [])] == parts
    assert last["payload"] == {"role": "assistant", "content": None, "tool_calls": [call]}
    assert last["metadata"] == {"generated_by": "small", "usage": usage}


@pytest.mark.parametrize(("alternative", "deletions", "ends"), [("r", 1, []), ("a", 0, ["interrupted"]), ("z", 0, ["interrupted"])])
@in_virtual_time
async def test_an_empty_reply_is_removed_but_never_the_message_that_it_regenerates(alternative, deletions, ends):
    endpoint = answering(stream(DONE), alternative=alternative)
    await endpoint.send()
    assert (len(endpoint.calls["conversations.delete_message"]), [one["end"] for one in endpoint.calls["replies.write"]]) == (
        deletions,
        ends,
    )


@in_virtual_time
async def test_a_failed_search_for_an_empty_regeneration_is_no_storage_failure():
    endpoint = answering(stream(DONE), alternative="a")
    endpoint.results["conversations.history"] = OUTAGE
    assert (await endpoint.send()).body == DONE


@pytest.mark.parametrize(
    ("result", "stops"),
    [
        ({"status": "stopped"}, True),
        (ApiError(404, "message_not_found", ""), True),
        ({"status": "interrupted"}, False),
        (ApiError(400, "bad_request", ""), False),
        (ApiError(413, "too_large", ""), False),
    ],
)
@in_virtual_time
async def test_only_a_stop_or_a_deletion_on_another_device_ends_the_stream(result, stops):
    endpoint = answering(stream(delta("a"), 1, delta("b"), DONE))
    endpoint.results["replies.write"] = result
    body = (await endpoint.send()).body
    expected = event(choices=[{"index": 0, "delta": {}, "finish_reason": "stop"}]) if stops else delta("b")
    assert json.loads(body.split(b"\n\n")[1].removeprefix(b"data:")) == json.loads(expected.removeprefix(b"data:"))
    assert body.endswith(DONE)


@pytest.mark.parametrize(
    ("steps", "end"),
    [
        (stream(delta("a"), 1)[:-1], "interrupted"),
        (stream(delta("a"), 1, DONE, b"x" * 87), "complete"),
        (stream(delta("a"), 1, b"x" * 101), "interrupted"),
    ],
    ids=["broken", "endless after its end", "endless event"],
)
@in_virtual_time
async def test_the_client_notices_a_stream_that_fails_before_its_end(monkeypatch, steps, end):
    monkeypatch.setattr(relay, "BUFFER_BYTES_MAX", 100)
    endpoint = answering(steps)
    (result,) = await asyncio.gather(endpoint.send(), return_exceptions=True)
    await asyncio.sleep(1)
    assert (isinstance(result, ResponseError), endpoint.reply) == (end == "interrupted", ("a", end))


@pytest.mark.parametrize(("length", "is_cut"), [(100, False), (101, True)])
@in_virtual_time
async def test_what_follows_the_end_is_bounded(monkeypatch, length, is_cut):
    monkeypatch.setattr(relay, "BUFFER_BYTES_MAX", 100)
    result = await answering(stream(1, DONE.ljust(length), b"!")).send()
    assert result.body.endswith(b"!") is not is_cut


@in_virtual_time
async def test_a_client_that_leaves_ends_the_model_call():
    endpoint = answering(stream(delta("a"), 9, delta("b"), DONE))
    async with endpoint.open():
        await asyncio.sleep(1)
    await asyncio.sleep(1)
    assert endpoint.model.transport.is_closing() and endpoint.reply == ("a", "interrupted")


@pytest.mark.parametrize(
    "steps",
    [stream(delta("a"), DONE), stream(delta("a"), 9, DONE), [9], stream(delta("a"))[:-1], [b"HTTP/1.1 200"], response(500, b"")],
    ids=["complete", "stopped", "stopped before the head", "broken", "broken head", "refused"],
)
@in_virtual_time
async def test_no_ending_leaves_the_turn_in_a_reference_cycle(steps):
    endpoint = answering(steps)
    gc.collect()
    gc.disable()
    try:
        earlier = sum(type(one) is Turn for one in gc.get_objects())
        with suppress(TimeoutError, ResponseError):
            await asyncio.wait_for(endpoint.send(), 1)
        await asyncio.sleep(60)
        assert sum(type(one) is Turn for one in gc.get_objects()) == earlier
    finally:
        gc.enable()


@pytest.mark.parametrize("model_s", [0.5, 40])
@pytest.mark.parametrize(("pause_s", "is_closed"), [(29, False), (31, True)])
@in_virtual_time
async def test_a_client_that_does_not_read_pauses_the_model_for_a_limited_time(model_s, pause_s, is_closed):
    endpoint = answering(stream(delta("a"), model_s, DONE))
    async with endpoint.open() as request:
        assert not endpoint.model.is_paused
        request.set_paused(paused=True)
        assert endpoint.model.is_paused
        await asyncio.sleep(pause_s)
        assert await request.peek() == delta("a")
        request.set_paused(paused=False)
        (result,) = await asyncio.gather(request.read(), return_exceptions=True)
    assert isinstance(result, ResponseError) is is_closed


@in_virtual_time
async def test_a_whole_response_is_stored_and_a_broken_one_is_a_bad_gateway():
    endpoint = answering([b"HTTP/1.1 200"])
    assert [(await endpoint.send()).status for _ in range(2)] == [502, 200]
    assert endpoint.reply == ("Hello", "complete")


@in_virtual_time
async def test_a_models_error_passes_with_only_its_retry_headers():
    fields = "Content-Type: text/event-stream\r\nRetry-After: 3\r\nOpenAI-Organization: ours\r\n"
    result = await answering(response(503, b"busy", fields)).send()
    assert (result.status, result.body, result.headers["content-type"], result.headers["retry-after"]) == (
        503,
        b"busy",
        "text/event-stream",
        "3",
    )
    assert "openai-organization" not in result.headers


@pytest.mark.parametrize(("status", "kind"), [(429, "rate_limit_error"), (413, "server_error"), (503, "server_error")])
@in_virtual_time
async def test_the_proxys_error_gets_the_member_that_clients_display(status, kind):
    problem = {"status": status, "detail": "no endpoint", "reason": "down"}
    error = {"message": "the call to the model failed: no endpoint", "type": kind, "param": None, "code": "down"}
    assert (await answering(response(status, problem, FROM_PROXY)).send()).json() == {**problem, "error": error}


@pytest.mark.parametrize(
    ("status", "body", "logged"),
    [
        (499, {"detail": "secret"}, []),
        (500, b"secret", [("model_failed", "the model responded with status 500")]),
        (502, {"error": {"code": "oom"}, "detail": "secret"}, [("oom", "the model responded with status 502")]),
        (503, {"error": {"code": 7}, "detail": "secret", "agent": "a"}, [("model_failed", "secret")]),
    ],
)
@in_virtual_time
async def test_a_user_never_sees_a_server_errors_text_and_the_log_gets_only_the_proxys(status, body, logged):
    def conceal(error):
        concealed.append((error.code, error.detail))
        return ApiError(error.status, error.code, "hidden")

    endpoint, concealed = answering(response(status, body, FROM_PROXY)), []
    endpoint.server.conceal = conceal
    assert (b"secret" in (await endpoint.send()).body, concealed) == (not logged, logged)


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r"])
def test_events_are_read_wherever_the_stream_is_cut(newline):
    first, last = (data.replace(b"\n", newline) for data in (b'data: {"choices":[{"delta":{"content":"a"}}]}\n\n', DONE))
    for cut in range(len(first + last)):
        output = ModelOutput()
        pieces = output.read_events((first + last)[:cut]), output.read_events((first + last)[cut:])
        assert (list(map(b"".join, zip(*pieces, strict=True))), output.new_text) == ([first, last], ["a"])


@pytest.mark.parametrize(("size", "accepts"), [(200, True), (2**15, True), (2**15 + 1, False)])
def test_a_bounded_amount_of_events_is_read_later(size, accepts):
    output = ModelOutput()
    assert output.defer(b"\n\n".rjust(size))
    assert (output.defer(delta("a")), output.new_text) == (accepts, [])


@pytest.mark.parametrize(
    ("events", "texts", "is_complete"),
    [
        (b"data: junk\n\n" + delta(refusal="No") + event(choices=[{"finish_reason": "stop"}]), ["No"], True),
        (event(choices=[{"index": 1, "delta": {"content": "Other"}, "finish_reason": "stop"}]), [], False),
        (delta(["a", ["b", ["c"]], {"type": "image", "text": "d"}]) + event(error={}) + DONE, ["ab"], False),
    ],
    ids=["unreadable event", "second choice", "error"],
)
def test_only_the_first_choices_text_is_read_and_an_error_leaves_it_incomplete(events, texts, is_complete):
    output = ModelOutput()
    output.read_events(events)
    assert (output.new_text, output.is_complete) == (texts, is_complete)


@in_virtual_time
async def test_batching_never_delays_the_end_of_a_reply():
    endpoint, start = answering(stream(delta("a"), DONE)), now()
    await endpoint.send()
    assert now() - start < 0.01 and endpoint.reply == ("a", "complete")


@pytest.mark.parametrize(
    ("reason", "end", "stored"),
    [(None, "interrupted", "error"), ("stop", "complete", "stop")],
)
@in_virtual_time
async def test_a_reply_is_stored_before_the_client_sees_its_stream_break(reason, end, stored):
    piece = event(choices=[{"delta": {"content": "Once"}, "finish_reason": reason}])
    endpoint = answering(stream(0.01, piece, 0.01)[:-1])
    with pytest.raises(ResponseError):
        await endpoint.send()
    assert endpoint.reply == ("Once", end)
    assert endpoint.calls["replies.write"][-1]["metadata"]["finish_reason"] == stored


@pytest.mark.parametrize(
    ("last", "reason"),
    [
        (b": bye\n\n", "unknown"),
        (event(error={"message": "overloaded"}), "error"),
        (event(choices=[{"finish_reason": "error"}]) + DONE, "error"),
    ],
)
@in_virtual_time
async def test_an_unfinished_reply_tells_a_failure_from_a_missing_end(last, reason):
    endpoint = answering(stream(delta("Once"), last))
    await endpoint.send()
    assert endpoint.reply == ("Once", "interrupted")
    assert endpoint.calls["replies.write"][-1]["metadata"]["finish_reason"] == reason


@pytest.mark.parametrize(
    ("last", "chat", "seconds"),
    [(event(error={}), "inn", 2), (event(error={}), "sea", 0), (delta("upon"), "inn", 0)],
    ids=["retry", "other chat", "running reply"],
)
@in_virtual_time
async def test_a_turn_waits_only_for_its_chats_failed_reply_and_not_forever(last, chat, seconds):
    endpoint = answering(stream(delta("Once"), last, 9))
    endpoint.model.responses.append(stream(delta("Again"), 9))
    endpoint.results["replies.write"] = HANG
    async with endpoint.open(headers={"Pilotfish-Chat": "inn"}):
        await asyncio.sleep(0.5)
        start = now()
        async with endpoint.open(headers={"Pilotfish-Chat": chat}):
            assert now() - start == pytest.approx(seconds, abs=0.1)
