"""Which jobs the storage thread runs before a tick ends."""

import asyncio
import time
from contextlib import asynccontextmanager
from unittest.mock import Mock, patch

from agent.documents.engine import worker as worker_module
from agent.documents.engine.jobs import Outcome, Phase, State
from agent.documents.engine.worker import Pacer, StorageWorker
from tests.harness.wait import wait_until

ENDLESS_TICK_S = 60.0
ACKNOWLEDGEMENT_BYTES = 1
CHANGE_BYTES = 100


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
