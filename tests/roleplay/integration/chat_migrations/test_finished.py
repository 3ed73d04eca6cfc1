"""A finished migration of personas does no more work, until old data arrives."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from agent.documents.consistency.levels import Consistency
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.scanner import Scanner
from agent.documents.status import Status
from agent.documents.storage.sqlite import SqliteDatabase
from agent.roleplay.chat.migrations import gate
from agent.roleplay.chat.migrations.first_layout import move_progress
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from tests.documents.integration.store.test_service import running
from tests.harness.wait import until

CHAT = ids.conversation_key("mira", "ann/1")
EMOTIONS = DocumentKey(COLLECTION, "mira")
LORE = DocumentKey(COLLECTION, "mira/memories/0123")
NOTE = DocumentKey("notes", "ann")
FORMER_CHAT = DocumentKey(COLLECTION, ids.conversation_id("mira", "bob/1"))


@pytest.fixture
def ticks(monkeypatch):
    """The migration's timers. They end at once, so a migration that still polled would add one during every write."""
    started = []

    async def next_tick(interval_s):
        started.append(interval_s)
        await asyncio.sleep(0)

    monkeypatch.setattr(gate, "next_tick", next_tick)
    return started


async def write(service, key):
    await service.write(key, Write(lambda editor: editor.set(("title",), "Hello")))


async def has_entries(service, key):
    return await service.on_replica(key.partition, lambda replica: bool(replica.document(key).entries))


@asynccontextmanager
async def migrated_store(folder):
    database = SqliteDatabase(folder, "agent")
    async with running(database) as service:
        status = Status(service)
        forwarder = Forwarder(service, None, service.stats, Mock())
        requests = ChatRequests(service, status, Consistency(service, status, forwarder, None), forwarder)
        await write(service, CHAT)
        migration = asyncio.create_task(gate.Migration(requests, Scanner(service, [database])).run())
        try:
            await until(lambda: not requests.migrating, "the migration")
            assert all(move_progress(service.state.flags, partition).is_complete for partition in ids.ALL_PARTITIONS)
            yield service
        finally:
            migration.cancel()


def test_ordinary_writes_start_no_sweep(tmp_path, ticks):
    async def scenario():
        async with migrated_store(tmp_path) as service:
            ticks.clear()
            for key in (CHAT, EMOTIONS, LORE, NOTE) * 3:
                await write(service, key)
            assert ticks == []

    asyncio.run(scenario())


def test_old_data_that_arrives_later_is_moved(tmp_path, ticks):
    async def scenario():
        async with migrated_store(tmp_path) as service:
            await write(service, FORMER_CHAT)
            async with asyncio.timeout(60):
                while await has_entries(service, FORMER_CHAT):
                    pass
            assert await has_entries(service, ids.conversation_key("mira", "bob/1"))

    asyncio.run(scenario())
