"""A peer's backlog of changes is taken in a little at a time."""

import threading
from functools import partial
from unittest.mock import Mock

import uvloop

from agent.documents.config import DocumentsConfig
from agent.documents.engine.jobs import Phase
from agent.documents.engine.worker import STREAMED_BYTES_MAX
from agent.documents.replication.core.messages import Changes, PartitionMessages, Subscribe
from agent.documents.replication.partitioned import split_by_size
from agent.documents.service import DocumentService
from agent.documents.storage.sqlite import SqliteDatabase
from tests.harness.wait import until


def test_an_envelope_is_split_in_order():
    messages = [(0, Subscribe(1, {}, [])), *((number, Changes(1, number, bytes(60))) for number in range(1, 6))]
    pieces = split_by_size(PartitionMessages(messages), 100)
    assert [(len(piece.messages), size) for piece, size in pieces] == [(3, 121), (2, 121), (1, 61)]
    assert [message for piece, _ in pieces for message in piece.messages] == messages


def test_a_write_does_not_wait_for_the_whole_backlog(tmp_path):
    order = []

    async def run():
        service = DocumentService(DocumentsConfig(), [SqliteDatabase(tmp_path, "agent")], "agent", "eu", Mock(), None)
        worker = service.worker
        is_blocked, may_continue = threading.Event(), threading.Event()
        worker.post(lambda: is_blocked.set() or may_continue.wait(60), Phase.READ)
        await until(is_blocked.is_set, "the storage thread")
        for number in range(5):
            worker.post(partial(order.append, number), Phase.RECEIVE, STREAMED_BYTES_MAX)
        written = worker.submit(partial(order.append, "write"), Phase.WRITE)
        may_continue.set()
        await written
        await until(lambda: len(order) == 6, "the backlog")
        await worker.stop()

    uvloop.run(run())
    assert order == [0, "write", 1, 2, 3, 4]


def test_backlog_waits_for_no_tick(tmp_path):
    """Otherwise a replica would catch up by at most one batch's bytes in each tick."""

    async def scenario():
        service = DocumentService(DocumentsConfig(), [SqliteDatabase(tmp_path, "agent")], "agent", "eu", Mock(), None)
        worker = service.worker
        worker._pacer = Mock(tick_ends_at=0.0)
        is_blocked = threading.Event()
        is_queued = threading.Event()
        paced_commits = []
        try:
            worker.post(lambda: is_blocked.set() or is_queued.wait(60), Phase.READ)
            await until(is_blocked.is_set, "the storage thread")
            for _ in range(5):
                worker.post(lambda: paced_commits.append(worker._pacer.on_commit.call_count), Phase.RECEIVE, STREAMED_BYTES_MAX)
            is_queued.set()
            await until(lambda: len(paced_commits) == 5, "the backlog")
        finally:
            await worker.stop()
        assert paced_commits == [0] * 5

    uvloop.run(scenario())
