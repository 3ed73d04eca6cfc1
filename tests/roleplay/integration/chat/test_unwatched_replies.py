"""Tokens that nobody watches stay with their writer, until a reader, a stop or a checkpoint needs them."""

import asyncio
import time
from contextlib import asynccontextmanager

import pytest

from agent.roleplay.chat.replies.live import CATCH_UP_S
from pilotfish import AsyncSidecar
from pilotfish.replies import ReplyWriter
from tests.harness.documents.regions import DocumentRegions

TOKENS = 40
CHAT = "ann/chat"


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    with DocumentRegions(tmp_path_factory.mktemp("unwatched"), "eu", "eu-client", "us", relayed=False) as regions:
        yield regions


@pytest.fixture
def run(regions, request):
    """Runs a scenario with one persona, as the writer's agent and as another region serve it."""

    async def with_personas(scenario):
        async with AsyncSidecar(regions.api("eu-client"), timeout_s=30) as eu, AsyncSidecar(regions.api("us"), timeout_s=30) as us:
            async with asyncio.timeout(60):
                await scenario(eu.persona(request.node.name), us.persona(request.node.name))

    return lambda scenario: asyncio.run(with_personas(scenario))


@asynccontextmanager
async def counted(persona):
    """A reply, and the bodies of its requests."""
    reply = persona.stream_message(CHAT, "mira", id="r")
    bodies, post = [], reply._post

    def count(body, **query):
        bodies.append(body)
        return post(body, **query)

    reply._post = count
    async with reply:
        yield reply, bodies


async def write_slowly(reply: ReplyWriter, tokens=TOKENS):
    """Each token would be a request of its own."""
    for _ in range(tokens):
        assert reply.write("la ")
        await asyncio.sleep(0.03)


def requests_allowed(since):
    """The first token's, one for each checkpoint, and the end."""
    return 3 + (time.monotonic() - since) / 3


@pytest.mark.parametrize("waits_for_end", [False, True])
def test_unwatched_tokens_travel_only_for_checkpoints(run, waits_for_end):
    async def scenario(mira, _):
        began = time.monotonic()
        async with counted(mira) as (reply, bodies):
            ended = asyncio.create_task(reply.wait_ended()) if waits_for_end else None
            await write_slowly(reply)
        assert len(bodies) <= requests_allowed(began)
        assert (await mira.message(CHAT, "r")).content == "la " * TOKENS
        assert ended is None or await ended == "complete"

    run(scenario)


def test_a_late_reader_gets_all_the_text_in_its_first_page_and_then_each_token(run):
    async def scenario(mira, _):
        async with counted(mira) as (reply, _):
            await write_slowly(reply, 10)
            pieces = mira.follow_message(CHAT, "r")
            assert await anext(pieces) == reply.text
            for _ in range(TOKENS):  # by checkpoints alone, this would take two minutes
                reply.write("x")
                assert await anext(pieces) == "x"

    run(scenario)


@pytest.mark.parametrize("region", ["eu", "us"])
def test_a_late_watch_gets_each_token_in_any_region(run, region):
    async def scenario(eu, us):
        async with counted(eu) as (reply, _):
            await write_slowly(reply, 10)
            async for change in (eu if region == "eu" else us).watch(CHAT, tokens=True):
                if [one.content for one in change.messages] == [reply.text]:
                    if reply.text.endswith("x" * TOKENS):
                        break
                    reply.write("x")

    run(scenario)


def test_a_stop_keeps_the_tokens_that_only_the_writer_had(run):
    async def scenario(mira, _):
        async with counted(mira) as (reply, _):
            await write_slowly(reply, 10)
            assert await mira.stop_message(CHAT, "r") == await reply.wait_ended() == "stopped"
        assert (await mira.message(CHAT, "r")).content == "la " * 10

    run(scenario)


@pytest.mark.parametrize("action", ["follow", "stop"])
@pytest.mark.parametrize("tokens", [0, 10])
def test_another_region_fetches_the_tokens_that_only_the_writer_had(run, action, tokens):
    async def text_after_action(us, reply):
        if action == "stop":
            await us.stop_message(CHAT, reply.id)
        return (await us._request("GET", "stream", conversation=CHAT, id=reply.id))["text"]

    async def scenario(eu, us):
        while True:
            async with eu.stream_message(CHAT, "mira") as reply:
                await anext(messages async for messages in us.watch_history(CHAT) if messages and messages[-1].id == reply.id)
                await write_slowly(reply, tokens)
                began = time.monotonic()
                text = await text_after_action(us, reply)
                if time.monotonic() - began < CATCH_UP_S:  # otherwise the machine has stalled, and the owner has given up waiting
                    assert text == "la " * tokens
                    return

    run(scenario)


def test_a_part_does_not_wait(run):
    async def scenario(mira, _):
        async with counted(mira) as (reply, bodies):
            await write_slowly(reply, 5)
            reply.write_part({"type": "tool_result", "id": "c1"})
            for _ in range(20):
                await asyncio.sleep(0)
            assert bodies[-1]["parts"] == reply.parts
        assert list((await mira.message(CHAT, "r")).parts) == reply.parts

    run(scenario)


@pytest.mark.slow
def test_a_checkpoint_has_the_tokens_that_were_gathered_for_it(run):
    async def scenario(mira, _):
        async with counted(mira) as (reply, _):
            await write_slowly(reply, 5)
            async for change in mira.watch(CHAT):
                if content := change.messages[0].content:
                    assert content.startswith("la la ")  # the first request had one token
                    break

    run(scenario)
