"""What `context` finds by words alone: in a long post, about a changed fact, and from an active user's index in memory."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from agent.documents.search import posting_runs
from agent.documents.storage.sqlite import SqliteDatabase
from agent.documents.text_index import log_indexer
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.chat.memories.recall import IndexScans, Recall
from agent.roleplay.chat.search import passages, word_cache
from agent.roleplay.chat.search.context_api import ContextApi
from tests.roleplay.integration.chat.test_message_index import chats_in, with_query
from tests.roleplay.integration.chat.test_persona_cost import call

DEFAULTS = ChatConfig()
SCENERY = [f"The lantern{number} swings above the barrel{number} and the rafter{number}." for number in range(200)]


class User:
    def __init__(self, chats):
        self.chats = chats
        searches = chats.searches
        self._api = ContextApi(chats.requests, searches, Recall(chats.requests, chats.scanner, None, searches.meaning_of))
        self._days = 0

    async def chat(self, texts, author="mira"):
        """Each is later than the one before."""
        self._days += 1
        messages = [{"id": str(n), "author": author, "time": 1e9 + 86_400 * self._days, "content": text} for n, text in enumerate(texts)]
        for start in range(0, len(messages), 200):
            request = call("mira", messages=messages[start : start + 200])
            await self.chats.api.import_messages(with_query(request, conversation=f"ann/{self._days}"))

    async def context(self, query, size=1000):
        return await self._api.gather(call("mira", user="ann", query=query, bytes=size))

    async def quoted(self, query, size=1000):
        return [passage.content for passage in (await self.context(query, size))["passages"]]


@pytest.fixture
def ann(tmp_path, monkeypatch):
    monkeypatch.setattr(word_cache, "LOADING_WAIT_S", 60.0)

    @asynccontextmanager
    async def start(config=DEFAULTS):
        async with chats_in(SqliteDatabase(tmp_path, "agent"), config) as chats:
            yield User(chats)

    return start


@pytest.mark.parametrize(
    ("place", "sentence"),
    [(0, "What is my sister called?"), (100, "What is my sister called?"), (200, '"What is my sister called?"'), (200, "Name my sister.")],
)
def test_a_long_post_finds_its_answer_although_the_scenery_matches_too(ann, place, sentence):
    async def scenario():
        async with ann() as user:
            await user.chat(["My sister is called Liv."])
            await user.chat(SCENERY)
            await user.chats.personas.remember(call("mira", user="ann", content="Has a sister", importance=0.1))
            for text in SCENERY[:30]:
                await user.chats.personas.remember(call("mira", user="ann", content=text))
            context = await user.context(" ".join([*SCENERY[:place], sentence, *SCENERY[place:]]))
            quoted = [passage.content for passage in context["passages"]]
            assert "My sister is called Liv." in quoted and set(quoted) & set(SCENERY)
            assert "Has a sister" in [memory.content for memory in context["memories"]]

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("question", "fact", "change"),
    [
        ("How is my rabbit?", "I have a rabbit called Pim.", "Pim died."),
        ("How is my rabbit?", "Pim is my rabbit.", "A fox got Pim."),
        ("Which instrument do I play?", "I play the oboe.", "I sold the oboe."),
        ("我的兔子怎么样？", "我的兔子叫皮姆。", "皮姆死了。"),
    ],
)
@pytest.mark.parametrize("cache", [0, 32_000_000])
def test_later_mentions_follow_a_quoted_statement(ann, question, fact, change, cache):
    async def scenario():
        async with ann(ChatConfig(search_cache=cache)) as user:
            await user.chat([f"Before: {change}"])
            await user.chat([*SCENERY[:20], fact, *SCENERY[20:40]])
            await user.chat([*SCENERY[40:60], change, *SCENERY[60:80]])
            quoted = await user.quoted(question, 400)
            assert quoted[0] == fact and change in quoted
            assert f"Before: {change}" not in quoted

    asyncio.run(scenario())


def test_the_index_in_memory_agrees_with_the_stored_one(ann, monkeypatch):
    monkeypatch.setattr(log_indexer, "SEGMENT_ENTRIES_MAX", 5)
    monkeypatch.setattr(word_cache, "STEP_WORDS", 8)
    monkeypatch.setattr(posting_runs, "RUN_POSTINGS_MAX", 40)
    monkeypatch.setattr(word_cache, "REPLACED_ROWS_MIN", 60)
    random, nouns = Random(1), ["wolf", "ale", "sword", "moon", "oak"]

    async def scenario():
        async with ann() as user:
            texts = {}
            for step in range(80):
                chat, name = place = f"ann/{random.randrange(3)}", f"m{random.randrange(20)}"
                if place in texts and random.random() < 0.2:
                    del texts[place]
                    await user.chats.api.delete_message(with_query(call("mira"), conversation=chat, id=name))
                else:
                    texts[place] = f"{random.choice(nouns)} {step}"
                    await user.chats.add(chat, "mira", texts[place], id=name)
                noun = random.choice(nouns)
                quoted = set(await user.quoted(noun, 10_000))
                assert {text for text in texts.values() if noun in text} <= quoted <= set(texts.values())

    asyncio.run(scenario())


def test_an_active_users_search_reads_no_index_row(ann, monkeypatch):
    async def scenario():
        async with ann() as user:
            for start in range(0, 200, 20):
                await user.chat(SCENERY[start : start + 20])
            first = await user.quoted("lantern7")
            loads = []
            load = log_indexer.load
            monkeypatch.setattr(log_indexer, "load", lambda rows, keys, wanted: loads.extend(keys) or load(rows, keys, wanted))
            assert await user.quoted("lantern7") == first and not loads
            await user.chats.add("ann/3", "mira", "A wolf howls")
            assert "A wolf howls" in await user.quoted("wolf") and not loads
            for number in range(word_cache.UNSTORED_MESSAGES_MAX):
                await user.chats.add("ann/3", "mira", f"Owl{number}", id=f"owl{number}")
                assert f"Owl{number}" in await user.quoted(f"owl{number}")
            assert len(loads) == 1, "the stored index catches up once"
            await user.chats.add("ann/3", "mira", "A bear", id="owl0")
            assert "A bear" in await user.quoted("bear") and len(loads) == 2
            await user.chats.add("ann/3", "mira", "A fox barks")
            assert "A fox barks" in await user.quoted("fox")
            user.chats.searches.cache.scopes.clear()  # as after a change of owner
            assert "A fox barks" in await user.quoted("fox")

    asyncio.run(scenario())


@pytest.mark.parametrize(("kind", "owner"), [("memories", {"user": "ann"}), ("lore", {})])
def test_absent_memories_are_sought_once_and_the_first_is_found(ann, monkeypatch, kind, owner):
    async def scenario():
        async with ann() as user:
            await user.chat(["Hello"])
            assert not (await user.context("wolf"))[kind]
            with monkeypatch.context() as patch:
                patch.delattr(IndexScans, "run")
                assert not (await user.context("wolf"))[kind]
            await user.chats.personas.remember(call("mira", {} if owner else {"lore": b"true"}, content="Fears a wolf", **owner))
            await user.context("ale")
            assert [one.content for one in (await user.context("wolf"))[kind]] == ["Fears a wolf"]

    asyncio.run(scenario())


def test_a_shortlist_gives_nearly_the_same_quotes(ann, monkeypatch):
    random = Random(1)
    vocabulary = [f"{number}word" for number in range(2000)]
    weights = [1 / (rank + 10) for rank in range(len(vocabulary))]

    def sentence(length):
        return " ".join(random.choices(vocabulary, weights, k=length))

    async def scenario():
        async with ann() as user:
            for _ in range(5):
                await user.chat([sentence(8) for _ in range(600)])
            questions = [sentence(4) for _ in range(10)]
            whole = [set(await user.quoted(question)) for question in questions]
            monkeypatch.setattr(passages, "SHORTLIST_FROM", 100)
            shared = [expected & set(await user.quoted(question)) for question, expected in zip(questions, whole, strict=True)]
            assert sum(map(len, shared)) >= 0.85 * sum(map(len, whole))

    asyncio.run(scenario())
