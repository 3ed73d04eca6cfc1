"""Pushed news is not acknowledged, so a stream must find out by itself what it has lost."""

import asyncio
from functools import partial
from random import Random
from unittest.mock import Mock

import pytest
from pycrdt import Doc, Text

from agent.documents.changes import subscriptions
from agent.documents.changes.streams import ChangeStreams
from agent.documents.changes.subscriptions import Subscriptions, Topic
from agent.documents.crdt.editor import Editor
from agent.documents.engine.jobs import Phase
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Scanner
from agent.documents.storage.sqlite import SqliteDatabase
from agent.roleplay.rooms.storage.documents import YjsDocuments
from tests.documents.integration.store.test_service import running
from tests.harness.wait import until


class UnreliableForwarder(Forwarder):
    """`fault()` says what happens to the next push: `lost`, `congested` or nothing."""

    def __init__(self, service, fault):
        super().__init__(service, None, service.stats, Mock())
        self.fault = fault
        self.polls = 0

    def notify(self, peer, notification, message):
        if self.fault() != "lost":
            super().notify(peer, notification, message)

    def is_congested(self, peer):
        return self.fault() == "congested"

    async def call(self, partition, operation, query, deadline):
        self.polls += operation.name == "yjs.poll"
        return await super().call(partition, operation, query, deadline)


def with_streams(folder, fault, scenario):
    async def run():
        async with running(SqliteDatabase(folder, "agent")) as service:
            await service.worker.submit(lambda: service.worker.engine.store.clear_flag("joining"), Phase.WRITE)
            forwarder = UnreliableForwarder(service, fault)
            owner = Subscriptions(service, Scanner(service, service.databases), forwarder)
            await scenario(service, forwarder, owner, ChangeStreams(forwarder, Mock()))

    asyncio.run(run())


@pytest.mark.parametrize("fault", ["lost", "congested"])
def test_last_change_is_reported_although_its_push_was_not_sent(tmp_path, monkeypatch, fault):
    monkeypatch.setattr(subscriptions, "HOLD_S", 0.05)
    is_faulty = False

    async def scenario(service, forwarder, owner, streams):
        nonlocal is_faulty
        stream, noticed = streams[partition_of("ann")], []
        for name in ("ann/changed", "ann/unchanged"):
            stream.add(Topic("notes", name, False), lambda partition, notice: noticed.append(notice.topic.name))
            await stream.confirm(Topic("notes", name, False))
        is_faulty = True
        await service.write(DocumentKey("notes", "ann/changed"), Write(partial(Editor.set, path=("level",), value=1)))
        is_faulty = False
        await until(lambda: noticed)
        assert set(noticed) == {"ann/changed"}

    with_streams(tmp_path, lambda: fault if is_faulty else None, scenario)


@pytest.mark.parametrize("share_of_faults", [0.0, 0.2])
def test_room_gets_every_update_and_polls_only_after_a_fault(tmp_path, monkeypatch, share_of_faults):
    monkeypatch.setattr(subscriptions, "HOLD_S", 0.05)
    random = Random(0)

    def fault():
        return random.choice(["lost", "congested"]) if random.random() < share_of_faults else None

    async def scenario(service, forwarder, owner, streams):
        documents = YjsDocuments(service.config, "eu", forwarder, streams, service, Mock())
        written, copy = Doc({"text": Text()}), Doc({"text": Text()})
        writer = documents.follow("rooms", "inn", Mock())
        reader = documents.follow("rooms", "inn", Mock(on_stored=copy.apply_update))
        await reader.load()
        for number in range(50):
            before = written.get_state()
            written["text"] += f"{number} "
            await writer.append(written.get_update(before))
            if number == 0:
                await until(lambda: str(copy["text"]))
        await until(lambda: str(copy["text"]) == str(written["text"]))
        assert share_of_faults or forwarder.polls <= 4

    with_streams(tmp_path, fault, scenario)
