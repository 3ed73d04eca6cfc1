"""A region without users has no readers, so the others may batch its log."""

import asyncio

from agent.documents.storage.sqlite import SqliteDatabase
from agent.documents.subjects.erased_users import Cursor, ErasuresQuery, _follow_here
from tests.documents.integration.store.test_service import running
from tests.harness.wait import until


def test_a_browser_listeners_poll_for_erasures_is_no_reader(tmp_path):
    async def scenario():
        async with running(SqliteDatabase(tmp_path, "agent")) as service:
            poll = asyncio.create_task(_follow_here(service, ErasuresQuery(Cursor("", 0), since=0.0, waits=True), "peer"))
            await until(lambda: service._conditions or service.has_watchers)
            poll.cancel()
            return service.has_watchers, service.worker.engine.replicator.readers_until

    assert asyncio.run(scenario()) == (False, 0.0)
