"""A request that works without the agent works through it, and only a refusal is repeated."""

import pytest

from agent.roleplay.chat.completions.model_call import estimate, mentions_overflow
from tests.harness.chat_clients.virtual_time import in_virtual_time
from tests.roleplay.unit.completions.endpoint import Endpoint, completion, response, stream

MEMORIES = [f"{number:097}" for number in range(20)]
LONG = f"u({'x' * 990})"
TOO_LONG = b'{"error": "too long"}'
UNKNOWN_USER = b"extra field 'user'"


def overflow(requested, limit):
    return b"prompt is too long: %d tokens > %d maximum" % (requested, limit)


def sizes(endpoint):
    return [sum(len(message["content"]) for message in body["messages"]) for body in endpoint.model.bodies]


async def learned_limit(endpoint, prompt_bytes=0):
    """What the user's next prompt may have. Without a limit, that is the whole budget of 8,000."""
    await endpoint.send("u()")
    return endpoint.turn.get("bytes", 0) + prompt_bytes


@pytest.mark.parametrize(
    ("refusal", "is_repeated", "limit"),
    [
        *((response(status, TOO_LONG), True, 960) for status in (200, 400, 422, 500, 503)),
        (response(413, b""), True, 960),
        (stream(b"data: %b\n\n" % TOO_LONG), True, 960),
        (response(400, b"filtered"), True, 8000),
        *((response(status, TOO_LONG), False, 8000) for status in (403, 429, 499)),
        *((response(status, b""), False, 8000) for status in (401, 404, 500)),
        (response(200, b'{"error": "other"}'), False, 8000),
        (response(200, b'{"text": "too long"}'), False, 8000),
        (response(413, TOO_LONG, "X-Pilotfish-Reason: limit\r\n"), False, 8000),
    ],
)
@in_virtual_time
async def test_a_refused_block_is_left_out_and_only_an_overflow_is_remembered(refusal, is_repeated, limit):
    endpoint = Endpoint("Keeps bees")
    endpoint.model.responses = [refusal]
    await endpoint.send(LONG)
    assert sizes(endpoint)[1:] == [990] * is_repeated
    assert await learned_limit(endpoint) == limit


@in_virtual_time
async def test_the_second_attempt_has_the_block_that_should_fit():
    endpoint = Endpoint(*MEMORIES, prompt="0123456789")
    endpoint.model.responses = [response(400, overflow(1000, 900))]
    await endpoint.send(LONG, max_tokens=300)
    refused, accepted = sizes(endpoint)
    limit = int(refused * 0.97 * 0.6)
    assert limit - 100 < accepted <= limit == await learned_limit(endpoint, 10)
    await endpoint.send(LONG * 3)
    assert endpoint.turn["bytes"] == 80 and sizes(endpoint)[-1] == 2980


@pytest.mark.parametrize(("refusals", "status", "limit"), [(2, 200, 960), (3, 400, 8000)])
@in_virtual_time
async def test_the_third_attempt_has_no_block_and_is_the_last(refusals, status, limit):
    endpoint = Endpoint(*MEMORIES)
    endpoint.model.responses = [response(400, overflow(1000, 900))] * refusals
    assert (await endpoint.send(LONG)).status == status
    assert (sizes(endpoint)[2:], await learned_limit(endpoint)) == ([990], limit)


@in_virtual_time
async def test_a_persona_that_makes_room_drops_only_as_many_messages_as_it_must():
    endpoint = Endpoint(*MEMORIES, make_room=True)
    endpoint.model.responses = [response(413, b"")]
    for _ in range(2):
        await endpoint.send(LONG * 20)
    assert [len(body["messages"]) for body in endpoint.model.bodies] == [20, 11, 11]
    assert (endpoint.turn["dropped"], endpoint.turn["bytes"]) == (9, 8000)


@pytest.mark.parametrize(
    ("reason", "tokens", "allowed", "missing_bytes"),
    [
        ("length", 89, 100, 44),
        ("length", 90, 100, None),
        ("length", 100, 100, None),
        ("length", 255, 0, 1028),
        ("length", 256, 0, None),
        ("length", 1, 1001, 4000),
        ("length", None, 100, None),
        ("stop", 1, 100, None),
        ("content_filter", 1, 100, None),
    ],
)
@in_virtual_time
async def test_after_a_reply_that_ran_out_of_context_the_next_gets_its_room(reason, tokens, allowed, missing_bytes):
    endpoint = Endpoint(*MEMORIES)
    endpoint.model.responses = [completion(reason, usage={"completion_tokens": tokens})]
    await endpoint.send(LONG, max_tokens=allowed)
    (size,) = sizes(endpoint)
    assert await learned_limit(endpoint) == (int(0.97 * max(size - missing_bytes, size // 2)) if missing_bytes else 8000)


@in_virtual_time
async def test_a_servers_dialect_is_learned_once():
    endpoint = Endpoint()
    refusals = [response(403, b"\n"), response(422, UNKNOWN_USER)]
    endpoint.model.responses = [*refusals, completion(), *refusals]
    assert [(await endpoint.send(user="zoë", seed=1)).status for _ in range(3)] == [200, 403, 422]
    assert [head["Host"] for head in endpoint.model.heads] == ["llm:80"] + ["llm.localhost:80"] * 4
    assert ["user" in body for body in endpoint.model.bodies] == [True, True, False, False, False]
    assert endpoint.model.bodies[-1] == {"model": "small", "messages": [{"role": "user", "content": "Hi"}], "seed": 1}
    assert endpoint.model.heads[-1]["X-User-Id"] == "zo%C3%AB"


@pytest.mark.parametrize(
    ("status", "error", "fields"), [(400, UNKNOWN_USER, {}), (500, UNKNOWN_USER, {"user": "al"}), (400, b"extra field", {"user": "al"})]
)
@in_virtual_time
async def test_another_error_is_not_blamed_on_the_user_field(status, error, fields):
    endpoint = Endpoint()
    endpoint.model.responses = [response(status, error)]
    assert (await endpoint.send(**fields)).body == error


@pytest.mark.parametrize(
    ("requested", "limit", "reply", "room"),
    [(1000, 1000, 0, 744), (1000, 1001, 0, 0), (1000, 256, 0, 128), (1000, 255, 0, 0), (2000, 999, 900, 500)],
)
def test_an_estimate_leaves_the_reply_up_to_half_of_a_plausible_context(requested, limit, reply, room):
    assert estimate(overflow(requested, limit), 100 * requested, reply) == 97 * room


def test_only_the_start_of_an_error_is_read():
    assert [mentions_overflow(b"too long".rjust(length)) for length in (0, 4096, 4097)] == [True, True, False]
    assert estimate(b"n_ctx=1000 requested 1000", 1000, 500) == estimate(b"requested 1000 n_ctx=1000", 1000, 500) == 485
    assert estimate(b"n_ctx=1000", 1000, 0) == estimate(b"requested 1000", 1000, 0) == 0
