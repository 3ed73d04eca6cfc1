"""An owner with many replies shares commits and batches its log. Every reply still arrives whole, in every region."""

import asyncio
from contextlib import AsyncExitStack

from agent.roleplay.chat.replies.live import CROWD
from pilotfish import AsyncSidecar
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import BOUND_S

CHATS = [f"user-{number}/inn" for number in range(2 * CROWD)]


async def scenario(regions):
    async with AsyncExitStack() as stack, asyncio.timeout(4 * BOUND_S):
        eu, us = [await stack.enter_async_context(AsyncSidecar(regions.api(name), timeout_s=BOUND_S)) for name in ("eu", "us")]
        mira = eu.persona("mira")
        replies = await asyncio.gather(*(stack.enter_async_context(mira.stream_message(chat, "mira", id="r")) for chat in CHATS))
        for reply in replies:
            reply.write("Welcome")
        assert await replies[0].finish() == "complete"
        assert await mira.stop_message(CHATS[1], "r") == "stopped"

        in_us = us.persona("mira")
        async for change in in_us.watch(CHATS[2], tokens=True):
            if [message.content for message in change.messages] == [replies[2].text]:
                if replies[2].text.endswith("!!!"):
                    break
                replies[2].write("!")

        assert set(await asyncio.gather(*(reply.finish() for reply in replies[2:]))) == {"complete"}
        for chat, reply in zip(CHATS[2:], replies[2:], strict=True):
            async for messages in in_us.watch_history(chat):
                if [(message.content, message.status) for message in messages] == [(reply.text, "complete")]:
                    break


def test_a_crowds_replies_reach_a_region_that_had_no_reader(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", relayed=False) as regions:
        asyncio.run(scenario(regions))
