"""What watches and listings cost the storage thread, in jobs and rows."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from agent.documents import renderings
from agent.documents.changes import feed
from agent.documents.changes.feed import FeedQuery
from agent.documents.changes.listing import FROM_START, Listing
from agent.documents.crdt.editor import Editor
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.keys import DocumentKey
from agent.documents.queries import PREFETCH_DOCUMENTS
from agent.documents.renderings import Wanted
from agent.documents.replica import Write
from agent.documents.storage.sqlite import SqliteDatabase
from tests.documents.integration.store.test_service import running


@asynccontextmanager
async def listing_of(folder):
    async with running(SqliteDatabase(folder, "agent")) as service, asyncio.timeout(240):
        yield service, Listing(service, Forwarder(service, None, service.stats, Mock()))


def put(service, name, value=1):
    return service.write(DocumentKey("notes", name), Write(lambda editor: editor.set(("value",), value)))


async def page(listing, cursor="", limit=100, **selector):
    return (await listing.page(FeedQuery("notes", {}, limit, **selector), cursor, float("inf"))).value


def test_write_wakes_only_the_watchers_of_its_document(tmp_path, monkeypatch):
    async def scenario():
        async with listing_of(tmp_path) as (service, listing):
            selectors = [{"prefix": f"user-{number}/"} for number in range(50)]
            selectors += [{}, {"prefix": "user-1"}, {"prefix": "user-12/note"}, {"only": "user-12/note"}, {"only": "user-12/other"}]
            cursor = (await page(listing)).cursor
            reads, select = [], feed.select
            monkeypatch.setattr(feed, "select", lambda store, query: reads.append(query) or select(store, query))
            waits = [asyncio.create_task(listing.wait(FeedQuery("notes", {}, 1, **selector), cursor, 600)) for selector in selectors]
            while len(reads) < len(waits):
                await service.refresh()
            reads.clear()
            await put(service, "user-12/note")
            concerned = [waits[12], *waits[50:54]]
            await asyncio.wait(concerned)
            await service.refresh()
            assert len(reads) == len(concerned) == sum(wait.done() for wait in waits)

    asyncio.run(scenario())


def test_large_page_lets_other_jobs_run_and_misses_nothing(tmp_path):
    async def scenario():
        async with listing_of(tmp_path) as (service, listing):
            await asyncio.gather(*(put(service, f"user-{number}", "x" * 100_000) for number in range(60)))
            submit = service.worker.submit = Mock(wraps=service.worker.submit)
            first = await page(listing)
            assert first.more and submit.call_count >= len(first.documents) / 3
            rest = await page(listing, first.cursor)
            assert sorted(document.id for document in first.documents + rest.documents) == sorted(f"user-{n}" for n in range(60))

    asyncio.run(scenario())


@pytest.mark.parametrize(("value_bytes", "documents_per_job"), [(10, 100), (100_000, 2)])
def test_a_job_loads_further_documents_only_while_they_are_small(tmp_path, value_bytes, documents_per_job):
    async def scenario():
        async with listing_of(tmp_path) as (service, _):
            names = [f"user-{number}" for number in range(100)]
            await asyncio.gather(*(put(service, name, name + "x" * value_bytes) for name in names))
            store = service.worker.engine.store
            await service.worker.submit(store.documents.clear)
            read_batch = store.database.read_batch = Mock(wraps=store.database.read_batch)
            step = service.renderings._step = Mock(wraps=service.renderings._step)
            found = await service.renderings.read_page(Wanted("notes", names))
            for name, rendering in zip(names, found, strict=False):
                assert rendering.document.value == b'{"value":"%b"}' % (name.encode() + b"x" * value_bytes)
            assert len(found) == step.call_count * documents_per_job
            assert max(len(call.args[0].documents) for call in read_batch.call_args_list) == PREFETCH_DOCUMENTS

    asyncio.run(scenario())


def test_prefix_gives_the_same_pages_through_either_index(tmp_path, monkeypatch):
    async def scenario():
        async with listing_of(tmp_path) as (service, listing):
            for name in ("b", "a", "other", "c", "b", "other-2", "other-3", "other-4", "other-5"):
                await put(service, f"ann/{name}" if name.startswith("other") else f"ann/note/{name}")
            for few_rows in (2, 3, 1000):
                monkeypatch.setattr(feed, "FEW_ROWS", few_rows)
                first = await page(listing, limit=2, prefix="ann/note/")
                rest = await page(listing, first.cursor, prefix="ann/note/")
                assert [document.id[-1] for document in first.documents + rest.documents] == ["a", "c", "b"]
                assert (first.more, rest.more) == (True, False)

    asyncio.run(scenario())


def delete(service, name):
    return service.write(DocumentKey("notes", name), Write(Editor.delete))


async def skipping_pages(listing, cursor=""):
    more = True
    while more:
        served = await listing.page(FeedQuery("notes", {}, 2), cursor, float("inf"), skip_deleted=True)
        yield served.value
        cursor, more = served.value.cursor, served.value.more


def test_skipping_reader_gets_only_the_deletions_since_its_first_page(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.documents.changes.listing.EXAMINED_MAX", 10)

    async def deletions(listing, cursor):
        pages = [found async for found in skipping_pages(listing, cursor)]
        return [document.id for found in pages for document in found.documents if document.value is None]

    async def scenario():
        async with listing_of(tmp_path) as (service, listing):
            for number in range(60):
                await put(service, str(number))
                if number % 20:
                    await delete(service, str(number))
            pages = [found async for found in skipping_pages(listing)]
            assert sorted(document.id for found in pages for document in found.documents) == ["0", "20", "40"]
            assert len(pages) < 15
            everything = await page(listing)
            assert len(everything.documents) == 60
            assert pages[-1].cursor == everything.cursor

            await delete(service, "0")
            for earlier in pages:
                assert await deletions(listing, earlier.cursor) == ["0"]
            for restarting in (FROM_START, "another-replica" + pages[0].cursor):
                assert len(await deletions(listing, restarting)) == 58

    asyncio.run(scenario())


@pytest.mark.parametrize("limit", [1, 7, 100])
def test_pages_are_full_and_in_order_however_unevenly_the_partitions_are_filled(tmp_path, limit):
    async def scenario():
        async with listing_of(tmp_path) as (service, listing):
            names = [f"ann/{number}" if number % 3 or number > 150 else f"user-{number}" for number in range(210)]
            await asyncio.gather(*(put(service, name) for name in names))
            pages = [await page(listing, limit=limit)]
            while pages[-1].more:
                pages.append(await page(listing, pages[-1].cursor, limit))
            assert [[document.id for document in one.documents] for one in pages] == [names[at : at + limit] for at in range(0, 210, limit)]

    asyncio.run(scenario())


def test_a_repeated_listing_renders_only_what_has_changed(tmp_path, monkeypatch):
    async def scenario():
        async with listing_of(tmp_path) as (service, listing):
            await asyncio.gather(*(put(service, str(number)) for number in range(80)))
            await page(listing)
            await put(service, "7", 2)
            render = Mock(wraps=renderings.render)
            monkeypatch.setattr(renderings, "render", render)
            for found in await asyncio.gather(*(page(listing) for _ in range(5))):
                assert (len(found.documents), found.documents[-1].value) == (80, b'{"value":2}')
            assert render.call_count == 1

    asyncio.run(scenario())


def test_a_rendering_that_a_write_has_overtaken_is_not_cached(tmp_path, monkeypatch):
    async def scenario():
        async with listing_of(tmp_path) as (service, _):
            key = DocumentKey("notes", "ann")
            await put(service, "ann", 1)
            submit = service.worker.submit

            async def write_before_returning(*arguments, **options):
                monkeypatch.undo()
                result = await submit(*arguments, **options)
                await put(service, "ann", 2)
                return result

            monkeypatch.setattr(service.worker, "submit", write_before_returning)
            assert [(await service.read(key)).value.value for _ in range(2)] == [b'{"value":1}', b'{"value":2}']

    asyncio.run(scenario())
