"""The in-process service: Yjs updates on PostgreSQL, failover, and the similarity index."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import Mock

import pytest
from pycrdt import Doc, Text

from agent.documents.changes.broadcasts import Broadcasts
from agent.documents.changes.streams import ChangeStreams
from agent.documents.changes.subscriptions import Subscriptions
from agent.documents.config import DocumentsConfig
from agent.documents.crdt.editor import Editor
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Scanner
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.storage.postgres import PostgresDatabase
from agent.documents.storage.sqlite import SqliteDatabase
from agent.documents.upkeep.periodic import Upkeep
from agent.features.documents.extensions import EXTENSIONS
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.rooms.storage import documents as yjs
from agent.roleplay.rooms.storage.documents import YjsDocuments
from agent.roleplay.rooms.storage.entries import write_update
from agent.runtime.api.errors import ApiError
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import until

pytestmark = pytest.mark.slow


@asynccontextmanager
async def running(database, region="eu", **settings):
    service = DocumentService(DocumentsConfig(**settings), [database], "agent", region, Mock(), None, EXTENSIONS)
    try:
        await Upkeep(service, Status(service)).start()
        yield service
    finally:
        await service.worker.stop()


@pytest.fixture(scope="module")
def server():
    with PostgresServer() as server:
        server.query("CREATE ROLE app LOGIN PASSWORD 'secret'")
        server.query("CREATE SCHEMA pilotfish_documents AUTHORIZATION app")
        yield server


def unprivileged(server):
    return PostgresDatabase(server.url(user="app"))


def yjs_documents(service):
    forwarder = Forwarder(service, None, service.stats, Mock())
    subscriptions = Subscriptions(service, Scanner(service, service.databases), forwarder)
    broadcasts = Broadcasts(forwarder, service, subscriptions, None)
    return YjsDocuments(service.config, "eu", forwarder, ChangeStreams(forwarder, Mock()), service, broadcasts)


def follow(documents, deliver):
    follower = Mock(on_stored=deliver, on_deleted=partial(deliver, None))
    return documents.follow("rooms", "r", follower)


def test_followers_get_the_others_updates(server):
    async def scenario():
        async with running(unprivileged(server)) as service:
            own, received, update = [], [], Doc({"text": Text("hello")}).get_update()
            documents = yjs_documents(service)
            here, there = follow(documents, own.append), follow(documents, received.append)
            assert await here.load() == await there.load() == []
            await here.append(update)
            await until(lambda: received)
            assert await follow(documents, print).load() == [update]
            await service.write(DocumentKey("rooms", "r"), Write(Editor.delete))
            await until(lambda: (own, received) == ([None], [update, None]))

    asyncio.run(scenario())


def test_idle_room_stops_polling_and_wakes_for_an_edit(tmp_path, monkeypatch):
    monkeypatch.setattr(yjs, "POLL_S", 0.01)
    polls = Mock(wraps=yjs.Poll)
    monkeypatch.setattr(yjs, "Poll", polls)

    async def scenario():
        async with running(SqliteDatabase(tmp_path, "agent")) as service:
            received, update = [], Doc({"text": Text("hello")}).get_update()
            following = follow(yjs_documents(service), received.append)
            await following.load()
            await until(lambda: polls.call_count == 2, "the load, and a read after subscribing")
            await asyncio.sleep(0.2)
            assert polls.call_count == 2
            await service.transact(
                DocumentKey("rooms", "r"), lambda replica: write_update(replica, DocumentKey("rooms", "r"), update, None), None
            )
            await until(lambda: received == [update])

    asyncio.run(scenario())


def test_database_has_one_region_and_failover_changes_its_id(server):
    async def identity(server, region="eu"):
        async with running(unprivileged(server), region) as service:
            return service.state.id

    original = asyncio.run(identity(server))
    assert asyncio.run(identity(server)) == original
    with pytest.raises(ApiError, match="belongs to region 'eu'"):
        asyncio.run(identity(server, "us"))
    with PostgresServer(primary=server) as standby:
        standby.query("SELECT pg_promote()")
        assert asyncio.run(identity(standby)) != original


def index_in_memory(service):
    from agent.roleplay.chat.memories.qdrant import QdrantClient, QdrantIndex

    index = QdrantIndex(service, ChatConfig(qdrant="http://qdrant"))
    index._client = QdrantClient(":memory:")
    index._client.create_payload_index = Mock()  # this mode has none
    return index


@pytest.mark.parametrize("lost", ["everything", "the vectors"])
def test_index_is_filled_again_after_qdrant_lost_data(tmp_path, lost):
    async def scenario():
        database, vector = SqliteDatabase(tmp_path, "agent"), memory_model.pack([1.0])
        async with running(database) as service, asyncio.timeout(120):
            index = index_in_memory(service)

            async def remember(persona, name):
                write = partial(memory_model.write, memory=memory_model.Memory(name, "text", 0.5, 0, None), vector=vector)
                await service.write(memory_model.own_key(persona, name), Write(write))
                await index.follow(partition_of(persona))

            await remember("tom", "a")
            await remember("mira", "a")
            for collection in ("1", "cursors") if lost == "everything" else ("1",):
                index._client.delete_collection(index._prefix + collection)
            await remember("mira", "b")  # creates the collections again
            found = None
            while found is None:  # until then, recall uses the scan
                found = await index.search("tom", "", vector, 5, [partition_of("tom")])
            assert found == [memory_model.own_key("tom", "a").id]

    asyncio.run(scenario())


def test_index_drops_vectors_of_removed_memories(tmp_path):
    async def scenario():
        database, vector = SqliteDatabase(tmp_path, "agent"), memory_model.pack([1.0])
        async with running(database) as service, asyncio.timeout(120):
            index = index_in_memory(service)
            for name in "ab":
                write = partial(memory_model.write, memory=memory_model.Memory(name, "text", 0.5, 0, name), vector=vector)
                await service.write(memory_model.own_key("mira", name), Write(write))
            await index.follow(partition_of("mira"))
            assert await index._call(partial(index._search, "mira", "b", vector, 5)) == [memory_model.own_key("mira", "b").id]
            following = asyncio.create_task(index.run())
            for name, remaining in (("a", 1), ("b", 0)):
                await service.write(memory_model.own_key("mira", name), Write(Editor.delete))
                await until(lambda remaining=remaining: index._client.count(f"{index._prefix}1").count == remaining)
            following.cancel()

    asyncio.run(scenario())


def test_payload_indexes_are_created_after_an_interrupted_attempt(tmp_path):
    async def scenario():
        async with running(SqliteDatabase(tmp_path, "agent")) as service:
            index = index_in_memory(service)
            await index._call(partial(index._cursor, "replica", 0))
            await index._call(partial(index._create_for_vectors, 1))
            index._indexed.clear()
            index._client.create_payload_index = create = Mock()
            await index._call(partial(index._copy, [], []))
            assert [call.args[1] for call in create.call_args_list] == ["owner", "user"]

    asyncio.run(scenario())
