"""A page of messages or chats costs the same however much else its user has. The unit is SQLite's instructions."""

import asyncio
from contextlib import asynccontextmanager, closing
from unittest.mock import Mock

from agent.chat.conversation_api import ConversationApi
from agent.chat.layout import ChatRequests
from agent.chat.mover import Mover
from agent.chat.replies import Replies
from agent.chat.user_chats import UserChatApi
from agent.documents.consistency.levels import Consistency
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.scanner import Scanner
from agent.documents.status import Status
from tests.integration.documents.test_persona_cost import CountingDatabase, call
from tests.integration.documents.test_service import running


@asynccontextmanager
async def apis(folder):
    database = CountingDatabase(folder, "agent")
    async with running(database, cache=0) as service:
        status = Status(service)
        forwarder = Forwarder(service, None, service.stats, Mock())
        requests = ChatRequests(service, status, Consistency(service, status, forwarder, None), forwarder)
        with closing(Scanner(service, [database])) as scanner:
            mover = Mover(requests, scanner)
            await requests.layout.spread_if_unused()
            for partition in service.partitions:
                await mover.sweep(partition)
            yield ConversationApi(requests, scanner, Replies(service, Mock())), UserChatApi(requests, scanner)


def request(name, **body):
    made = call(name, **body)
    made.plan.parameters.update(conversation=b"ann/1", id=b"a4", limit=b"20")
    return made


async def cost(work):
    before = next(CountingDatabase.instructions)
    await work
    return next(CountingDatabase.instructions) - before


async def least_cost(read):
    """Background work runs statements too."""
    return min([await cost(read()) for _ in range(3)])


def test_the_latest_messages_skip_abandoned_branches(tmp_path):
    async def scenario():
        async with apis(tmp_path) as (conversations, _):

            async def add_many(prefix):
                for first in range(0, 1000, 200):
                    batch = [
                        {"id": f"{prefix}{number}", "author": "ann", "content": "Hi", "time": 1} for number in range(first, first + 200)
                    ]
                    await conversations.import_messages(request("mira", messages=batch))

            async def read():
                await conversations.add_message(call("mira", conversation="bob/1", author="bob", content="This evicts the chat"))
                await conversations.history(request("mira"))

            await add_many("a")
            unbranched = await least_cost(read)
            await conversations.add_message(
                call("mira", conversation="ann/1", author="ann", content="Yo", alternative_to="a4", branch=True)
            )
            assert await least_cost(read) < 2 * unbranched
            await add_many("b")
            await conversations.edit_message(request("mira", selected="a4"))
            assert await least_cost(read) < 2 * unbranched

    asyncio.run(scenario())


def test_the_first_page_of_chats_ignores_the_others(tmp_path):
    async def scenario():
        async with apis(tmp_path) as (conversations, chats):
            costs = []
            for numbers in (range(21), range(21, 500)):
                messages = [call("mira", conversation=f"ann/{number}", author="ann", content="Hi") for number in numbers]
                await asyncio.gather(*map(conversations.add_message, messages))
                costs.append(await least_cost(lambda: chats.recent(request("ann"))))
            few, many = costs
            assert many < 1.3 * few

    asyncio.run(scenario())
