"""A new region copies documents that are older than the change log."""

import pytest

from agent.documents.crdt.editor import Editor
from agent.documents.erasure.records import request_erasure
from agent.documents.keys import DocumentKey
from agent.documents.partitions import store
from agent.documents.replication import snapshot_reader
from agent.documents.replication.snapshot_reader import RANGE_DOCUMENTS, stored_entries
from agent.documents.store import JOINING
from pilotfish import Update
from tests.documents.sim.world import World
from tests.harness.budget import sampled

KEYS = [DocumentKey(collection, f"user-{number % 2}/{number}") for collection in ("notes", "saves") for number in range(24)]


@pytest.fixture
def world(tmp_path, request, monkeypatch):
    """One region with aged documents. Ranges and chunks are small, so that a copy takes many steps."""
    monkeypatch.setattr(snapshot_reader, "RANGE_DOCUMENTS", 3)
    monkeypatch.setattr(snapshot_reader, "PAGE_ENTRIES", 4)
    monkeypatch.setattr(snapshot_reader, "CHUNK_BYTES", 300)
    monkeypatch.setattr(store, "INSTALL_ROWS", 8)
    with World(tmp_path, getattr(request, "param", 0), shared=("us",), history=1.0) as world:
        eu = world.start("eu/1")
        for key in KEYS:
            update = Update().increment("count")
            for field in range(world.random.choice((0, 1, 9))):
                update.set(f"field-{field}", "x" * world.random.choice((1, 1, 20_000)))
            eu.write(key, update, subject=world.random.choice(("", "zoe")))
        eu.write(KEYS[0], Editor.delete)
        eu.transact(lambda: [request_erasure(replica, "zoe", []) for replica in eu.store.replicas()])
        world.run(4)
        yield world


def is_installing(node):
    return any(partition.is_installing for partition in node.store.owned.values())


@pytest.mark.parametrize("world", sampled(range(6)), indirect=True)
def test_copy_resumes_after_crashes_and_is_hidden_until_complete(world):
    eu, crashes = world.nodes["eu/1"], 0
    for name in ("us/1", "us/2"):
        world.start(name, joining=True)
    for _ in range(600):
        eu.write(world.random.choice(KEYS), Update().increment("count"))
        world.commit_failures = 0.002
        world.run(0.2)
        world.commit_failures = 0.0
        installing = [node for node in world.nodes.values() if is_installing(node)]
        assert all(JOINING in node.store.flags for node in installing)
        if installing and crashes < 2:
            world.crash(installing[0].name)
            world.start(installing[0].name, joining=True)
            crashes += 1
        if all(node.store.is_open and JOINING not in node.store.flags for node in world.nodes.values()):
            break
    world.heal(5)
    assert crashes == 2 and JOINING not in world.nodes["us/1"].store.flags
    assert world.nodes["us/1"].rows() == eu.rows()
    assert world.nodes["us/1"].database.query("SELECT * FROM partition_snapshot_chunks") == []


def test_sender_reads_no_document_on_the_connection_of_its_requests(world):
    eu = world.nodes["eu/1"]
    eu.database.entries_read = 0
    us = world.start("ap/1", joining=True)
    world.run(20)
    assert eu.database.entries_read == 0
    assert us.rows() == eu.rows()


@pytest.mark.slow
def test_half_installed_replica_sends_no_snapshot(world):
    eu, ap = world.nodes["eu/1"], world.start("ap/1", joining=True)
    while not is_installing(ap):
        world.run(0.2)
    world.start("us/1", joining=True)
    world.cut.add(frozenset(("eu/1", "us/1")))
    world.run(30)
    assert world.nodes["us/1"].rows() == eu.rows()


def test_a_range_of_documents_is_read_without_scanning_the_others(tmp_path):
    with World(tmp_path) as world:
        node = world.start("eu/1")
        names = [f"ann/m{number:03}" for number in range(RANGE_DOCUMENTS)]
        replica = node.replica(DocumentKey("notes", "ann"))

        def steps_after_adding(documents):
            insert = "INSERT INTO partition_entries VALUES (?, 'notes', ?, 'a', 1, 0, 0, NULL, 0, NULL, x'00')"
            for name in documents:
                node.database.execute(insert, replica.number, name)
            steps = []
            node.database._connection.set_progress_handler(lambda: steps.append(1), 100)
            assert len(list(stored_entries(replica, node.database, "notes", names))) == len(names)
            return len(steps)

        alone = steps_after_adding(names)
        assert steps_after_adding(f"ann/{letter}{number}" for letter in "az" for number in range(1000)) <= alone + 2
