"""A region that returns after the log has expired merges a snapshot in steps, and serves its users meanwhile."""

import pytest

from agent.documents.engine.jobs import Phase
from agent.documents.erasure.records import request_erasure
from agent.documents.keys import DocumentKey
from agent.documents.partitions import store
from agent.documents.replica import Write
from agent.documents.replication import snapshot_reader
from pilotfish import Update
from tests.documents.sim.test_copying import is_installing
from tests.documents.sim.test_replication import erase
from tests.documents.sim.world import World
from tests.harness.documents.edits import edit_of, random_edit

KEYS = [DocumentKey("notes", f"{user}/{number:02}") for user in ("ann", "bob") for number in range(40)]
LOCAL = DocumentKey("notes", "ann/local")
COUNT = Update().increment("count")


@pytest.fixture
def world(tmp_path, request, monkeypatch):
    """`us` has just begun to merge, one document in each batch."""
    monkeypatch.setattr(snapshot_reader, "CHUNK_BYTES", 500)
    monkeypatch.setattr(store, "MERGE_ROWS", 1)
    monkeypatch.setattr(store, "MERGE_SLICE_S", 0.0)
    with World(tmp_path, getattr(request, "param", 0), history=1.0) as world:
        eu, us, _ = map(world.start, ("eu/1", "us/1", "ap/1"))
        world.run(1)
        world.isolate("us/1")
        us.write(LOCAL, Update().set("text", "secret"), subject="zoe")
        erase(eu, "zoe")
        for key in KEYS:
            eu.write(key, Update().increment("count").set("text", "hello"))
            us.write(key, COUNT)
        world.run(5)
        world.cut.clear()
        while not is_installing(us):
            world.run(0.2)
        yield world


def assert_converged(world):
    world.heal(12)
    eu, us, ap = (world.nodes[name] for name in ("eu/1", "us/1", "ap/1"))
    assert eu.rows() == us.rows() == ap.rows()
    assert "text" not in us.read(LOCAL)


def test_other_documents_are_served_and_no_half_merged_state_is_seen(world):
    us = world.nodes["us/1"]
    writes = 0
    while us.store.has_snapshots_to_install:
        assert all(known.synced("notes") < world.now - 4 for known in us.replicator.roster.active()), "bounded reads must wait"
        assert us.write(LOCAL, COUNT)
        writes += 1
        assert us.read(world.random.choice(KEYS)) in (None, {"count": 2, "text": "hello"})
    assert writes > 10
    assert_converged(world)
    assert us.read(LOCAL) == {"count": writes}


def test_merged_document_stays_held_back_after_a_restart(world):
    us = world.nodes["us/1"]
    while not us.database.query("SELECT 1 FROM partition_entries WHERE document = ? AND instr(data, 'hello')", KEYS[0].id):
        us.transact(lambda: None)
    world.crash("us/1")
    us = world.start("us/1")
    assert us.write(KEYS[0], COUNT) is None
    assert us.transact(lambda: [request_erasure(us.replica(LOCAL), "ann", [])]) is None
    assert us.replica(LOCAL).is_installing
    assert_converged(world)


def test_job_that_meets_the_snapshot_halfway_is_undone_and_can_be_repeated(world):
    us = world.nodes["us/1"]

    def write_both():
        return [us.replica(key).write(key, Write(edit_of(COUNT))) for key in (LOCAL, KEYS[0])]

    assert us.transact(write_both, Phase.WRITE) is None
    assert us.transact(write_both)
    assert_converged(world)
    assert us.read(LOCAL) == {"count": 1}


@pytest.mark.slow
@pytest.mark.parametrize("world", range(4), indirect=True)
def test_writes_and_faults_during_the_merge_lose_nothing(world):
    random = world.random
    world.commit_failures = 0.01
    for step in range(30):
        for node in world.nodes.values():
            node.write(random.choice(KEYS), random_edit(random))
        while not world.nodes["us/1"].write(LOCAL, COUNT, request=str(step)):
            world.nodes["us/1"].tick()
        if random.random() < 0.1:
            world.crash("us/1")
            world.start("us/1")
        world.run(0.2)
    assert_converged(world)
    assert world.nodes["eu/1"].read(LOCAL) == {"count": 30}
