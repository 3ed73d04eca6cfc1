"""A further connection to a SQLite store only reads, so it neither waits for the storage thread nor delays it."""

import asyncio
import threading
from contextlib import closing

import pytest

from agent.documents.engine.jobs import Phase
from agent.documents.scanner import Scanner
from agent.documents.storage.sqlite import SqliteDatabase
from tests.documents.integration.store.test_service import running
from tests.harness.wait import BOUND_S, until


@pytest.fixture
def database(tmp_path):
    with closing(SqliteDatabase(tmp_path, "agent")) as database:
        database.execute("CREATE TABLE notes (text)")
        database.execute("INSERT INTO notes VALUES ('committed')")
        yield database


def test_a_reader_opens_during_a_write(database):
    database.begin(write=True)
    database.execute("INSERT INTO notes VALUES ('uncommitted')")
    with closing(database.reader()) as reader:
        assert reader.query("SELECT text FROM notes") == [("committed",)]


def test_opening_a_reader_commits_nothing(database):
    version = database.query("PRAGMA data_version")
    database.reader().close()
    assert database.query("PRAGMA data_version") == version


def test_a_new_store_has_small_pages_and_can_shrink(database):
    settings = database.query("SELECT * FROM pragma_page_size, pragma_auto_vacuum, pragma_journal_mode")
    assert settings == [(1024, 2, "wal")]


def test_the_first_scan_succeeds_during_a_slow_write(tmp_path):
    has_begun = threading.Event()
    may_commit = threading.Event()

    def slow_write(replica):
        replica.database.begin(write=True)
        has_begun.set()
        may_commit.wait(BOUND_S)
        replica.database.commit()

    def count_documents(reader):
        return reader.query("SELECT count(*) FROM $documents WHERE {scope}")

    async def scenario():
        async with running(SqliteDatabase(tmp_path, "agent")) as service:
            await service.refresh()
            write = asyncio.ensure_future(service.on_replica(0, slow_write, Phase.WRITE))
            await until(has_begun.is_set)
            try:
                with closing(Scanner(service, service.databases)) as scanner:
                    assert await scanner.run([0], count_documents) == [[(0,)]]
            finally:
                may_commit.set()
                await write

    asyncio.run(scenario())
