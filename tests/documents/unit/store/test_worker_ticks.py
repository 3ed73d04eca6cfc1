"""Which jobs the storage thread runs before a tick ends."""

import asyncio
import time
from contextlib import asynccontextmanager
from unittest.mock import Mock, patch

import pytest

from agent.documents.engine import worker as worker_module
from agent.documents.engine.jobs import Outcome, Phase, State
from agent.documents.engine.worker import Pacer, StorageWorker
from agent.documents.keys import DocumentKey
from agent.documents.store import Need
from tests.harness.wait import wait_until

ENDLESS_TICK_S = 60.0
ACKNOWLEDGEMENT_BYTES = 1
CHANGE_BYTES = 100
NEED = Need(DocumentKey("notes", "a"))


class RecordingEngine:
    idle_s = None
    next_poll_s = None
    store = Mock(has_removals=False, created=0.0)

    def __init__(self):
        self.commits = asyncio.Queue()
        self._loop = asyncio.get_running_loop()

    def batches(self, jobs):
        return [jobs]

    def transact(self, jobs):
        self.next_poll_s = None
        results = [job.run() for job in jobs]
        if all(job.phase is not Phase.READ for job in jobs):
            self._loop.call_soon_threadsafe(self.commits.put_nowait, results)
        return Outcome(results, State())

    def close(self):
        pass


@asynccontextmanager
async def within_a_tick(engine):
    pacer = Pacer()
    pacer.tick_ends_at = time.monotonic() + ENDLESS_TICK_S
    with patch.multiple(worker_module, Engine=lambda *_: engine, Pacer=lambda: pacer, replace=Mock()):
        worker = StorageWorker(Mock(), Mock(), Mock(refusal=""))
    try:
        async with asyncio.timeout(ENDLESS_TICK_S / 2):
            yield worker
    finally:
        pacer.tick_ends_at = 0.0
        await worker.stop()


def test_peers_changes_commit_early_and_own_writes_wait_for_an_urgent_one():
    async def run():
        engine = RecordingEngine()
        async with within_a_tick(engine) as worker:
            worker.submit(lambda: "own", Phase.WRITE)
            worker.post(lambda: "acknowledgement", Phase.RECEIVE, ACKNOWLEDGEMENT_BYTES)
            assert await worker.submit(lambda: "read") == "read"
            assert engine.commits.empty()
            worker.post(lambda: "change", Phase.RECEIVE, CHANGE_BYTES)
            assert await engine.commits.get() == ["acknowledgement", "change"]
            worker.submit(lambda: "urgent", Phase.WRITE, is_urgent=True)
            assert await engine.commits.get() == ["own", "urgent"]

    asyncio.run(run())


def test_a_change_that_awaits_its_causes_is_tried_again_within_the_tick():
    async def run():
        engine = RecordingEngine()
        engine.next_poll_s = 0.0
        async with within_a_tick(engine):
            assert await engine.commits.get() == []

    asyncio.run(run())


def test_a_stop_within_a_tick_closes_the_engine():
    async def run():
        engine = RecordingEngine()
        engine.close = Mock()
        async with within_a_tick(engine) as worker:
            await worker.submit(lambda: "read")
            await worker.stop()
            await asyncio.to_thread(wait_until, lambda: engine.close.called, "the engine to close")

    asyncio.run(run())


@asynccontextmanager
async def deferring(engine, wait_s=ENDLESS_TICK_S):
    pacer = Mock(tick_ends_at=0.0)
    with patch.multiple(worker_module, Engine=lambda *_: engine, Pacer=lambda: pacer, replace=Mock(), DEFERRED_S=wait_s):
        worker = StorageWorker(Mock(), Mock(), Mock(refusal=""))
        try:
            async with asyncio.timeout(ENDLESS_TICK_S / 2):
                yield worker
        finally:
            await worker.stop()


async def next_commit(engine):
    while not (results := await engine.commits.get()):
        pass
    return results


@pytest.mark.parametrize("is_urgent", [False, True])
def test_deferred_writes_join_the_next_document_write_in_order(is_urgent):
    async def run():
        engine = RecordingEngine()
        async with deferring(engine) as worker:
            first = worker.submit(lambda: "checkpoint", Phase.WRITE, NEED, is_deferred=True)
            worker.submit(lambda: "end", Phase.WRITE, NEED, is_deferred=True)
            await worker.submit(lambda: "heartbeat", Phase.WRITE)
            assert await next_commit(engine) == ["heartbeat"]
            await worker.submit(lambda: "read", need=NEED)
            assert not first.done()
            await worker.submit(lambda: "turn", Phase.WRITE, NEED, is_urgent=is_urgent)
            assert await next_commit(engine) == ["checkpoint", "end", "turn"]
            assert first.result() == "checkpoint"

    asyncio.run(run())


@pytest.mark.parametrize(("count", "wait_s"), [(2, 0.01), (worker_module.DEFERRED_MAX, ENDLESS_TICK_S)])
def test_deferred_writes_commit_alone_after_a_time_or_when_they_are_many(count, wait_s):
    async def run():
        engine = RecordingEngine()
        async with deferring(engine, wait_s) as worker:
            for _ in range(count):
                worker.submit(lambda: "save", Phase.WRITE, NEED, is_deferred=True)
            assert await next_commit(engine) == ["save"] * count

    asyncio.run(run())


def test_a_stop_commits_the_deferred_writes():
    async def run():
        async with deferring(RecordingEngine()) as worker:
            write = worker.submit(lambda: "save", Phase.WRITE, NEED, is_deferred=True)
            await worker.stop()
            assert await write == "save"

    asyncio.run(run())
