"""A page of messages or chats costs the same however much else its user has. The unit is SQLite's instructions."""

import asyncio
from contextlib import asynccontextmanager, closing
from itertools import count
from random import Random
from unittest.mock import Mock

from msgspec.json import decode, encode

from agent.documents.consistency.levels import Consistency
from agent.documents.engine.jobs import Engine
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.partitions.partition import Partition
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Scanner
from agent.documents.status import Status
from agent.roleplay.chat.conversations import branch_gaps, history
from agent.roleplay.chat.handlers.conversations import ConversationApi
from agent.roleplay.chat.handlers.user_chats import UserChatApi
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.replies.live import Replies
from agent.roleplay.chat.search.searches import Searches
from tests.documents.integration.store.test_service import running
from tests.roleplay.integration.chat.test_persona_cost import CountingDatabase, call
from tests.roleplay.integration.chat_lifecycle.deployment import eventually
from tests.roleplay.integration.chat_lifecycle.model import Chat, Version


@asynccontextmanager
async def apis(folder):
    database = CountingDatabase(folder, "agent")
    async with running(database, cache=0) as service:
        status = Status(service)
        forwarder = Forwarder(service, None, service.stats, Mock())
        requests = ChatRequests(service, status, Consistency(service, status, forwarder, None), forwarder)
        with closing(Scanner(service, [database])) as scanner:
            yield ConversationApi(requests, scanner, Replies(service, Mock())), UserChatApi(requests, scanner, Searches(requests, scanner))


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


def test_a_long_hidden_branch_is_passed_in_steps(tmp_path, monkeypatch):
    events_by_batch = [0]
    transact, read_events = Engine.transact, Partition._read_events

    def count_batch(engine, jobs):
        events_by_batch.append(0)
        return transact(engine, jobs)

    def count_events(*arguments):
        events = read_events(*arguments)
        events_by_batch[-1] += len(events)
        return events

    monkeypatch.setattr(Engine, "transact", count_batch)
    monkeypatch.setattr(Partition, "_read_events", count_events)
    monkeypatch.setattr(branch_gaps, "STEP_EVENTS", 100)

    async def scenario():
        async with apis(tmp_path) as (conversations, chats):

            async def add(chat, *messages):
                made = request("mira", messages=[{"author": "ann", "content": "Hi", "time": 1, **message} for message in messages])
                made.plan.parameters["conversation"] = chat
                await conversations.import_messages(made)

            async def shown(**parameters):
                made = request("mira")
                made.plan.parameters.update(parameters)
                return [decode(message)["id"] for message in (await conversations.history(made))["messages"]]

            async def recent():
                page = decode(encode(await chats.recent(request("ann"))))
                return [chat["id"] for chat in page["conversations"]]

            await add(b"ann/2", {"id": "later", "time": 2})
            await add(b"ann/1", {"id": "a4"}, {"id": "a5"}, {"id": "v", "alternative_to": "a4", "branch": True})
            for first in range(0, 1600, 200):
                await add(b"ann/1", *({"id": f"b{number}", "time": 3} for number in range(first, first + 200)))
            await conversations.edit_message(request("mira", selected="a4"))
            await eventually(recent, ["ann/2", "ann/1"])
            await add(b"ann/1", {"id": "a6"})
            for direction in ({}, {"oldest": b"true"}):
                conversations._service.worker.engine.store.replica(partition_of("ann")).hints.clear()
                assert await shown(**direction) == ["a4", "a5", "a6"]

    asyncio.run(scenario())
    assert max(events_by_batch) < 1000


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


def test_pages_that_skip_and_pause_equal_the_selected_branch(tmp_path, monkeypatch):
    monkeypatch.setattr(branch_gaps, "STEP_EVENTS", 3)
    monkeypatch.setattr(history, "SKIP_EVENTS", 2)
    random = Random(1)
    chat = Chat("mira", "ann/1", "ann")
    names = map(str, count())

    async def scenario():
        async with apis(tmp_path) as (conversations, _):

            async def page(**parameters):
                made = request("mira")
                made.plan.parameters.update((name, str(value).encode()) for name, value in parameters.items())
                return [decode(message)["id"] for message in (await conversations.history(made))["messages"]]

            for _ in range(40):
                added = [chat.append("ann", Version(next(names), "")) for _ in range(random.choice([1, 2, 15]))]
                batch = [{"id": message.id, "author": "ann", "content": "", "time": 1} for message in added]
                forks = [message for message in chat.shown if len(message.versions) > 1]
                is_switch = forks and random.random() < 0.6
                message = random.choice(forks if is_switch else chat.shown)
                if not is_switch:
                    chat.add_version(message, Version(next(names), ""))
                    batch.append(batch[0] | {"id": message.selected.id, "alternative_to": message.id, "branch": True})
                await conversations.import_messages(request("mira", messages=batch))
                if is_switch:
                    chat.select(message, random.choice(message.versions))
                    switch = request("mira", selected=message.selected.id, branch=True)
                    switch.plan.parameters["id"] = message.id.encode()
                    await conversations.edit_message(switch)
                shown = [message.id for message in chat.shown]
                middle = random.randrange(len(shown))
                limit = random.choice([1, 3, 20])
                assert await page(limit=limit, after=shown[middle]) == shown[middle + 1 :][:limit]
                assert await page(limit=limit, before=shown[middle]) == shown[:middle][-limit:]
                assert await page(limit=limit) == shown[-limit:]

    asyncio.run(scenario())
