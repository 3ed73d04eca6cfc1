"""The stored index of chats: it agrees with the messages, follows deletions, and keeps long chats cheap."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.json import decode

from agent.documents.api.subjects import SubjectApi
from agent.documents.consistency.levels import Consistency
from agent.documents.crdt.editor import EditError
from agent.documents.engine import backfill
from agent.documents.engine.jobs import Phase
from agent.documents.erasure import records, sweeper
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import Write
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Scanner
from agent.documents.search import words
from agent.documents.status import Status
from agent.documents.storage.postgres import PostgresDatabase
from agent.documents.storage.sqlite import SqliteDatabase
from agent.documents.text_index import log_index, log_indexer, postings
from agent.features.documents.extensions import EXTENSIONS
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.chat.conversations import conversation_model
from agent.roleplay.chat.handlers.conversations import ConversationApi
from agent.roleplay.chat.handlers.personas import PersonaApi
from agent.roleplay.chat.handlers.user_chats import UserChatApi
from agent.roleplay.chat.indexes import memory_cache, memory_model
from agent.roleplay.chat.indexes.persona_index import PersonaIndex
from agent.roleplay.chat.memories import recall as recall_module
from agent.roleplay.chat.memories.recall import Recall
from agent.roleplay.chat.memories.writes import Memories
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.replies.live import Replies
from agent.roleplay.chat.search import message_search
from agent.roleplay.chat.search.searches import Searches
from tests.documents.integration.store.test_service import running
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import until
from tests.roleplay.integration.chat.test_persona_cost import CountingDatabase, call
from tests.roleplay.integration.chat_lifecycle.deployment import eventually


def with_query(request, **parameters):
    request.plan.parameters.update({name: str(value).encode() for name, value in parameters.items()})
    return request


class Chats:
    def __init__(self, requests, scanner):
        self.api = ConversationApi(requests, scanner, Replies(requests.service, Mock()))
        self.subjects = SubjectApi(requests, scanner, EXTENSIONS)
        self.requests = requests
        self.scanner = scanner
        self.searches = Searches(requests, scanner)
        self._chats = UserChatApi(requests, scanner, self.searches)
        self._service = requests.service
        self.message_search = self._chats._search
        self.personas = PersonaApi(requests, Memories(requests, scanner), Recall(requests, scanner, None, self.searches.meaning_of), Mock())

    async def recall(self, user, text):
        response = await self.personas.recall(call("mira", user=user, query=text))
        return [memory.content for memory in response["memories"]]

    async def add(self, conversation, author, content, **fields):
        return await self.api.add_message(call("mira", conversation=conversation, author=author, content=content, **fields))

    async def import_texts(self, conversation, user, texts):
        messages = [{"id": f"i{number}", "author": user, "time": 1e9, "content": text} for number, text in enumerate(texts)]
        for start in range(0, len(messages), 200):
            await self.api.import_messages(with_query(call("mira", messages=messages[start : start + 200]), conversation=conversation))

    async def search(self, user, text):
        response = await self._chats.search(with_query(call(user), query=text, limit=100))
        return {decode(match["message"])["id"] for match in response["matches"]}

    async def backfill(self):
        worker = self._service.worker
        while await worker.submit(lambda: backfill.step(worker.engine.store.replicas()), Phase.WRITE):
            pass

    async def request_erasure(self, user):
        await self._service.on_replica(partition_of(user), lambda replica: records.request_erasure(replica, user, []), Phase.WRITE)

    async def finish_removals(self):
        worker = self._service.worker
        while worker.engine.store.has_removals:
            await worker.submit(lambda: sweeper.step(worker.engine.store), Phase.WRITE, fresh=True)

    async def stores(self, word):
        """Whether any page of the index has the word's hash."""
        table = "partition_terms"
        select = f"SELECT data FROM @{table} WHERE length(key) > 0"
        rows = await self._service.worker.submit(lambda: self._service.database.query(select))
        return any(words.query_words(word)[0].stems[0].to_bytes(4, "little") in (data or b"") for (data,) in rows)


@asynccontextmanager
async def chats_in(database, config=None, **settings):
    async with running(database, **settings) as service:
        status, forwarder, scanner = Status(service), Forwarder(service, None, service.stats, Mock()), Scanner(service, [database])
        requests = ChatRequests(service, status, Consistency(service, status, forwarder, None), forwarder, config)
        try:
            yield Chats(requests, scanner)
        finally:
            scanner.close()


@pytest.fixture
def indexed(monkeypatch):
    """The entries that have been put into segments."""
    entries, build = [], postings.build
    monkeypatch.setattr(postings, "build", lambda key, run, **options: entries.extend(run) or build(key, run, **options))
    return entries


def test_search_agrees_with_the_messages(tmp_path, monkeypatch):
    monkeypatch.setattr(log_indexer, "SEGMENT_ENTRIES_MAX", 7)
    monkeypatch.setattr(log_indexer, "STEP_BYTES", 2 * log_indexer.SEGMENT_COST_BYTES)
    monkeypatch.setattr(postings, "PAGE_POSTINGS", 2)
    random, nouns = Random(1), ["wolf", "ale", "sword", "moon", "竜", "oak"]

    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            texts = {f"i{number}": random.sample(nouns, 2) for number in range(30)}
            await chats.import_texts("ann/1", "ann", map(" ".join, texts.values()))
            for number in range(40):
                message_id = random.choice([f"m{number}", random.choice(list(texts))])
                if message_id in texts and random.random() < 0.5:
                    del texts[message_id]
                    await chats.api.delete_message(with_query(call("mira"), conversation="ann/1", id=message_id))
                else:
                    texts[message_id] = random.sample(nouns, 2)
                    await chats.add("ann/1", "ann", " ".join(texts[message_id]), id=message_id)
                wanted = random.sample(nouns, random.randrange(3))
                found = await asyncio.gather(*(chats.search("ann", word) for word in wanted))
                assert found == [{name for name, text in texts.items() if word in text} for word in wanted]

    asyncio.run(scenario())


@pytest.mark.parametrize("engine", ["sqlite", pytest.param("postgres", marks=pytest.mark.slow)])
def test_removed_text_leaves_the_index(engine, tmp_path):
    async def scenario(database):
        async with chats_in(database, config=ChatConfig(messages_max=3)) as chats:

            async def assert_removes(word, removal):
                assert await chats.search("ann", word)
                await chats.backfill()
                assert await chats.stores(word)
                await removal
                assert not await chats.stores(word) and not await chats.search("ann", word)

            async def edit_and_erase():
                await chats.add("guild", "bob", "Never mind", id="bob")
                await chats.subjects.erase(call("bob"))

            for author, text in (("ann", "amber"), ("bob", "basalt"), ("cy", "coral")):
                await chats.add("guild", author, text, id=author)
            await assert_removes("basalt", edit_and_erase())
            await assert_removes("coral", chats.api.delete_message(with_query(call("mira"), conversation="guild", id="cy")))
            await chats.import_texts("ann/1", "ann", ["dusk", "ember", "flint"])
            await assert_removes("dusk", chats.add("ann/1", "ann", "one too many"))
            await assert_removes("ember", chats.api.delete(with_query(call("mira"), conversation="ann/1")))
            await assert_removes("amber", chats.subjects.erase(call("ann")))

    if engine == "sqlite":
        asyncio.run(scenario(SqliteDatabase(tmp_path, "agent")))
        return
    with PostgresServer() as server:
        asyncio.run(scenario(PostgresDatabase(server.url())))


def test_a_long_chat_is_kept_and_indexed_once(tmp_path, indexed):
    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            await chats.import_texts("ann/1", "ann", [f"line {number}" for number in range(1200)])
            assert await chats.search("ann", "0") == {"i0"}
        indexed.clear()
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            assert "dropped" not in await chats.add("ann/1", "ann", "one more", id="new")
            assert await chats.search("ann", "0 one") == {"i0", "new"}
            assert [entry.key for entry in indexed] == ["new"]

    asyncio.run(scenario())


@pytest.mark.parametrize("interruption", ["crash", "deletion"])
def test_a_segment_that_is_stored_in_steps_counts_only_when_whole(tmp_path, monkeypatch, indexed, interruption):
    monkeypatch.setattr(log_indexer, "STORE_ROWS", 8)
    monkeypatch.setattr(postings, "PAGE_POSTINGS", 2)
    store_more = log_indexer.Indexer.store_more

    def interrupt(indexer, replica):
        if interruption == "crash":
            raise EditError("full", "injected")
        replica.write(indexer.key, Write(partial(conversation_model.delete, message_id="i0")))
        store_more(indexer, replica)

    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            await chats.import_texts("ann/1", "ann", ["amber", *(f"line {number}" for number in range(1, 30))])
            with monkeypatch.context() as patch:
                patch.setattr(log_indexer.Indexer, "store_more", interrupt)
                assert await chats.search("ann", "7") == {"i7"}
            if interruption == "deletion":
                assert not await chats.stores("line")
            for number in range(1, 30):
                assert await chats.search("ann", str(number)) == {f"i{number}"}
            assert len(indexed) <= 2 * 31

    asyncio.run(scenario())


@pytest.mark.parametrize("removal", ["deletion", "erasure"])
def test_the_index_of_a_long_chat_goes_a_segment_at_a_time(tmp_path, monkeypatch, removal):
    monkeypatch.setattr(log_indexer, "SEGMENT_ENTRIES_MAX", 50)
    counts = []

    async def scenario():
        database = SqliteDatabase(tmp_path, "agent")
        async with chats_in(database) as chats:
            await chats.import_texts("ann/1", "ann", ["amber"] * 200)
            assert await chats.search("ann", "amber")
            commit = PartitionedStore.commit

            def commit_and_count(store):
                commit(store)
                counts.append(database.query("SELECT count(*) FROM partition_terms WHERE key = ?", postings.DIRECTORY)[0][0])

            monkeypatch.setattr(PartitionedStore, "commit", commit_and_count)
            if removal == "deletion":
                await chats.api.delete(with_query(call("mira"), conversation="ann/1"))
            else:
                await chats.request_erasure("ann")
            await chats.finish_removals()

    asyncio.run(scenario())
    assert set(counts) >= {3, 2, 1, 0}


def test_a_long_index_loses_the_former_text_of_a_deleted_message(tmp_path, monkeypatch):
    monkeypatch.setattr(log_indexer, "SEGMENT_ENTRIES_MAX", 5)
    monkeypatch.setattr(log_index, "CHECKED_ENTRIES_MAX", 5)

    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            await chats.import_texts("ann/1", "ann", [*["dusk"] * 10, "amber", *["dusk"] * 10])
            assert await chats.search("ann", "amber")
            await chats.add("ann/1", "ann", "Never mind", id="i10")
            await chats.api.delete_message(with_query(call("mira"), conversation="ann/1", id="i10"))
            await eventually(partial(chats.stores, "amber"), expected=False)
            assert await chats.stores("dusk")

    asyncio.run(scenario())


@pytest.mark.parametrize("removal", ["message", "alternative", "forgotten"])
def test_removing_one_text_takes_its_words_and_keeps_the_rest_of_the_index(tmp_path, monkeypatch, indexed, removal):
    monkeypatch.setattr(log_indexer, "SEGMENT_ENTRIES_MAX", 5)

    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            await chats.import_texts("ann/1", "ann", ["dusk"] * 50)
            await chats.add("ann/1", "ann", "amber", id="version", alternative_to="i20")
            await chats.add("ann/1", "mira", "Noted", metadata={"generated_by": "mira"})  # it gets a deletion's traces
            assert await chats.search("ann", "amber") and await chats.stores("amber")
            indexed.clear()
            target = {"conversation": "ann/1", "id": "i20"} | ({"alternative": "version"} if removal == "alternative" else {})
            if removal == "forgotten":
                await chats.api.edit_message(with_query(call("mira", content="", metadata={"forgotten": [[1]]}), **target))
            else:
                await chats.api.delete_message(with_query(call("mira"), **target))
            assert not await chats.stores("amber")
            assert not await chats.search("ann", "amber") and await chats.search("ann", "dusk")
            assert len(indexed) <= 15

    asyncio.run(scenario())


def test_cached_memories_are_recalled_like_stored_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(memory_cache, "CHANGES_MAX", 7)
    random, nouns = Random(1), ["wolf", "ale", "sword", "moon", "oak"]
    reads = []
    read_pages = recall_module._pages

    def count_pages(*arguments):
        for page in read_pages(*arguments):
            reads.append(page)
            yield page

    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent"), config=ChatConfig(memories_max=8)) as chats:

            async def recall(**query):
                response = await chats.personas.recall(call("mira", user="ann", limit=5, **query))
                return [(memory.id, memory.score) for memory in response["memories"]]

            for _ in range(40):
                number = random.randrange(15)
                name = f"m{number}"
                if random.random() < 0.15:
                    await chats.personas.forget(with_query(call("mira"), id=name))
                else:
                    fields = {"content": " ".join(random.choices(nouns, k=3)), "metadata": {"kind": random.randrange(2)}}
                    await chats.personas.remember(call("mira", id=name, user="ann" if number % 5 else "bob", **fields))
                query = {"query": random.choice(nouns), "where": random.choice([{}, {"kind": 1}])}
                with monkeypatch.context() as patch:
                    patch.setattr(recall_module.IndexScans, "_cache", memory_cache.MemoryCache())
                    stored = await recall(**query)
                with monkeypatch.context() as patch:
                    patch.setattr(recall_module, "_pages", count_pages)
                    assert await recall(**query) == stored

    asyncio.run(scenario())
    assert len(reads) < 20


def test_the_last_word_of_a_search_may_be_unfinished(tmp_path):
    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            await chats.import_texts("ann/1", "ann", ["We ride to Eldoria", "The elders are hiking", "", "My brother is called Will"])
            found = [await chats.search("ann", typed) for typed in ("eld", "Eldor", "hikin", "Eldorx", "eld will")]
            assert found == [{"i0", "i1"}, {"i0"}, {"i1"}, set(), {"i3"}]

    asyncio.run(scenario())


def test_an_outdated_index_is_rebuilt_without_a_search(tmp_path, monkeypatch, indexed):
    monkeypatch.setattr(message_search, "REBUILD_INTERVAL_S", 0.01)

    async def scenario():
        with monkeypatch.context() as former:
            former.setattr(words, "VERSION", 1)
            former.setattr(log_index.manifest_name, "__defaults__", (1,))
            former.setattr(PersonaIndex, "version", "w1")
            former.setattr(memory_model, "terms_of", lambda _: [7])
            async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
                await chats.import_texts("ann/1", "ann", ["amber"])
                await chats.personas.remember(call("mira", content="Keeps bees", user="ann"))
                assert await chats.search("ann", "amber")
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            assert await chats.recall("ann", "bee") == ["Keeps bees"]
            await chats.backfill()
            assert await chats.recall("ann", "bee") == ["Keeps bees"]
            indexed.clear()
            rebuilding = asyncio.create_task(chats.message_search.rebuild())
            await until(lambda: indexed)
            assert await chats.search("ann", "amb") == {"i0"}
            rebuilding.cancel()

    asyncio.run(scenario())


def test_indexing_outlasts_a_search_that_is_given_up(tmp_path, monkeypatch, indexed):
    monkeypatch.setattr(log_indexer, "SEGMENT_ENTRIES_MAX", 10)
    monkeypatch.setattr(log_indexer, "STEP_BYTES", 1)

    async def scenario():
        async with chats_in(SqliteDatabase(tmp_path, "agent")) as chats:
            await chats.import_texts("ann/1", "ann", [f"line {number}" for number in range(100)])
            search = asyncio.create_task(chats.search("ann", "line"))
            await until(lambda: indexed)
            search.cancel()
            await until(lambda: indexed[-1].key == "i99" or len(indexed) > 100)
            assert await chats.search("ann", "99") == {"i99"}
            assert len({entry.id for entry in indexed}) == len(indexed)

    asyncio.run(scenario())


@pytest.mark.slow
def test_a_message_and_a_search_cost_little_more_in_a_long_chat(tmp_path):
    """The unit is SQLite's instructions."""

    async def scenario():
        database, costs = CountingDatabase(tmp_path, "agent"), []

        async def cost(work):
            await chats.add("other/1", "other", "The cache always keeps the latest document")
            before = next(database.instructions)
            await work
            return next(database.instructions) - before

        async with chats_in(database, cache=0) as chats:
            for user, count in (("ann", 200), ("bob", 5000)):
                await chats.import_texts(f"{user}/1", user, [f"line {number}" for number in range(count)])
                assert await chats.search(user, "77") == {"i77"}
                requests = chats.search(user, "77"), chats.add(f"{user}/1", user, "Goodbye"), chats.search(user, "77")
                costs.append([await cost(work) for work in requests])
        assert all(long < 1.5 * short for short, long in zip(*costs, strict=True)), costs

    asyncio.run(scenario())
