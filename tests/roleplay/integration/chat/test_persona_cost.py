"""A user's turn, search, export and erasure cost the same however many others exist. The unit is SQLite's instructions."""

import asyncio
from itertools import count
from unittest.mock import Mock

from msgspec.json import encode

from agent.documents.api.requests import _NO_HEADERS
from agent.documents.api.subjects import SubjectApi
from agent.documents.consistency.levels import Consistency
from agent.documents.erasure import removal
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.scanner import Scanner
from agent.documents.status import Status
from agent.documents.storage.sqlite import SqliteDatabase
from agent.features.documents.extensions import EXTENSIONS
from agent.roleplay.chat.handlers.conversations import ConversationApi
from agent.roleplay.chat.handlers.personas import PersonaApi
from agent.roleplay.chat.handlers.user_chats import UserChatApi
from agent.roleplay.chat.memories.recall import Recall
from agent.roleplay.chat.memories.writes import Memories
from agent.roleplay.chat.migrations.mover import Mover
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.relationships import Relationships
from agent.roleplay.chat.replies.live import Replies
from agent.roleplay.chat.search.searches import Searches
from agent.runtime.api.call import BufferedCall
from agent.runtime.api.plan import CallPlan, Route, Sender
from tests.documents.integration.store.test_service import running


class CountingDatabase(SqliteDatabase):
    instructions = count()

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.query("PRAGMA synchronous=OFF")
        self._connection.set_progress_handler(lambda: next(self.instructions) < 0, 1)

    def clone(self):
        return CountingDatabase(self._path.parent, self._owner, read_only=True)


def call(name, parameters=(), **body):
    made = BufferedCall(CallPlan(Sender(_NO_HEADERS), "POST", Route("test", None), name.encode(), dict(parameters), 600.0))
    made.body = encode(body)
    return made


def test_cost_does_not_grow_with_other_users(tmp_path, monkeypatch):
    monkeypatch.setattr(removal, "STEP_COST", 1000)  # nothing here would continue an erasure

    async def scenario():
        database = CountingDatabase(tmp_path, "agent")
        async with running(database, cache=0) as service:
            status, forwarder, scanner = Status(service), Forwarder(service, None, service.stats, Mock()), Scanner(service, [database])
            requests = ChatRequests(service, status, Consistency(service, status, forwarder, None), forwarder)
            searches = Searches(requests, scanner)
            recall = Recall(requests, scanner, None, searches.meaning_of)
            personas = PersonaApi(requests, Memories(requests, scanner), recall, Relationships(requests, scanner))
            conversations, chats = ConversationApi(requests, scanner, Replies(service, Mock())), UserChatApi(requests, scanner, searches)
            subjects, mover = SubjectApi(requests, scanner, EXTENSIONS), Mover(requests, scanner)
            for partition in service.partitions:
                await mover.sweep(partition)

            async def turn(user):
                await conversations.add_message(call("mira", conversation=f"{user}/1", author=user, content="Hello"))
                await personas.remember(call("mira", content="Said hello", user=user))
                await personas.recall(call("mira", user=user, lore=True))
                await personas.relate(call("mira", user=user, changes={"trust": 0.1}))
                await personas.feel(call("mira", changes={"joy": 0.01}))

            async def browse(user):
                search = call(user)
                search.plan.parameters["query"] = b"hello"
                assert len((await chats.recent(call(user)))["conversations"]) == len((await chats.search(search))["matches"]) == 1

            async def cost(work):
                before = next(database.instructions)
                await work
                return next(database.instructions) - before

            costs = []
            for numbers in (range(100), range(100, 500)):
                await asyncio.gather(*(personas.feel(call(f"persona_{number}", changes={"joy": 1})) for number in numbers))
                await asyncio.gather(
                    *(personas.remember(call(f"persona_{number}", {"lore": b"true"}, content="Lore")) for number in numbers)
                )
                await asyncio.gather(*(turn(f"user_{number}") for number in numbers))
                await subjects.erase(call(f"user_{numbers[0]}"))
                user = f"newest_{numbers[0]}"
                requests_of_user = (turn(user), browse(user), subjects.export(call(user)), subjects.erase(call(user)))
                costs.append([await cost(work) for work in requests_of_user])
            scanner.close()
            assert all(many < 1.3 * few for few, many in zip(*costs, strict=True)), costs

    asyncio.run(scenario())
