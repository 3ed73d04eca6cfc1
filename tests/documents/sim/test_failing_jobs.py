"""A job or a replicated change that raises fails alone, leaves nothing behind, and is named in the status."""

import pytest

from agent.documents.config import DocumentCollection
from agent.documents.crdt.editor import Editor
from agent.documents.engine.jobs import Job, Phase
from agent.documents.erasure import deletion, records
from agent.documents.keys import DocumentKey
from agent.documents.partitions.partition import RETRY_FAILED_S, Partition
from agent.documents.replica import Write
from agent.documents.store import Need, NotOwnerError
from pilotfish import Update
from tests.documents.sim.world import World

ANN = DocumentKey("notes", "ann/1")
NEIGHBOUR = DocumentKey("notes", "ann/2")
BOB = DocumentKey("notes", "bob")


@pytest.fixture
def world(tmp_path):
    collections = {"notes": DocumentCollection(indexes=("count",))}
    with World(tmp_path, collections=collections) as world:
        world.expects_failures = True
        for name in ("eu/1", "us/1"):
            world.start(name)
        world.run(1)
        yield world


def count_up(editor):
    editor.increment(("count",), 1)


def fail(*arguments):
    raise ValueError("a bug")


def fail_in_edit(replica):
    replica.write(ANN, Write(lambda editor: fail(count_up(editor))))


def fail_after_write(replica):
    fail(replica.write(ANN, Write(count_up)))


def fail_in_database(replica):
    replica.write(ANN, Write(count_up))
    replica.execute("INSERT INTO @flags VALUES ('twice', ''), ('twice', '')")


def run_with_retries(engine, jobs):
    """As the forwarder does. Returns the results by the jobs' documents."""
    results = {}
    for _ in range(3):
        for batch in engine.batches([job for job in jobs if job.need.key not in results]):
            for job, result in zip(batch, engine.transact(batch).results, strict=True):
                if not isinstance(result, NotOwnerError):
                    results[job.need.key] = result
    return results


@pytest.mark.parametrize("failing", [fail_in_edit, fail_after_write, fail_in_database])
def test_only_the_failing_job_fails(world, failing):
    eu = world.nodes["eu/1"]
    runs = {
        NEIGHBOUR: lambda: eu.replica(NEIGHBOUR).write(NEIGHBOUR, Write(count_up)),
        ANN: lambda: failing(eu.replica(ANN)),
        BOB: lambda: eu.replica(BOB).write(BOB, Write(count_up)),
    }
    results = run_with_retries(eu.engine, [Job(run, Phase.WRITE, object(), Need(key)) for key, run in runs.items()])
    assert (results[ANN].status, results[ANN].applied) == (500, "no")
    world.run(2)
    for node in world.nodes.values():
        assert [node.read(key) for key in runs] == [{"count": 1}, {}, {"count": 1}]
    assert world.stats.failures.describe()[0].startswith("a request for notes/ann/1: ")


def test_change_that_cannot_be_indexed_still_replicates(world, monkeypatch):
    eu, us = world.nodes.values()
    monkeypatch.setattr(us.store.indexes["notes"], "terms", lambda name, document: fail() if name == ANN.id else [])
    for key in (ANN, NEIGHBOUR):
        eu.write(key, count_up)
    world.run(1)
    assert us.read(ANN) == us.read(NEIGHBOUR) == {"count": 1}
    assert world.stats.failures.describe() == ["indexing notes/ann/1: ValueError"]


def damage_rows(node, key):
    """Returns a function that repairs the document, which must have one row."""
    ((row,),) = node.database.query("SELECT data FROM partition_entries WHERE document = ?", key.id)
    node.database.query("UPDATE partition_entries SET data = x'c1' WHERE document = ?", key.id)
    node.store.documents.clear()
    return lambda: node.database.query("UPDATE partition_entries SET data = ? WHERE data = x'c1'", row)


def test_changes_pass_a_damaged_row_and_survive_its_repair(world):
    eu, us = world.nodes.values()
    eu.write(ANN, count_up)
    world.run(1)
    repair = damage_rows(us, ANN)
    eu.write(ANN, Update().set("title", "Notes"))
    eu.write(NEIGHBOUR, count_up)
    world.run(1)
    assert us.read(NEIGHBOUR) == {"count": 1}
    assert world.stats.failures.describe()[0].startswith("reading a row of notes/ann/1: ")
    assert us.read(ANN) is None
    repair()
    assert us.read(ANN) == {"count": 1, "title": "Notes"}


def delete(node):
    node.transact(lambda: deletion.delete(node.replica(ANN), ANN, Write(Editor.delete)), need=Need(ANN))


def erase(node):
    others = node.replicator.roster.active()
    node.transact(lambda: [records.request_erasure(replica, "ann", others) for replica in node.store.replicas()])


@pytest.mark.parametrize("origin", ["eu/1", "us/1"])
@pytest.mark.parametrize("remove", [delete, erase])
def test_removal_takes_damaged_rows_along(world, remove, origin):
    eu, us = world.nodes.values()
    eu.write(ANN, count_up)
    world.run(1)
    damage_rows(us, ANN)
    remove(world.nodes[origin])
    world.run(2)
    assert us.read(ANN) == {}
    assert us.rows() == eu.rows()


def test_erasure_passes_a_damaged_row_of_another_subject(world):
    eu, us = world.nodes.values()
    eu.write(BOB, count_up, subject="bob")
    world.run(1)
    repair = damage_rows(us, BOB)
    eu.write(BOB, Update().set("visitor", "ann"), subject="ann")
    world.run(1)
    erase(us)
    world.run(2)
    repair()
    assert us.read(BOB) == eu.read(BOB) == {"count": 1}


def test_change_that_hits_a_bug_is_retried(world, monkeypatch):
    eu, us = world.nodes.values()
    for key in (ANN, BOB):
        eu.write(key, count_up)
    with monkeypatch.context() as patch:
        patch.setattr(Partition, "_after_remote", lambda partition, change: change.document == ANN.id and fail())
        world.run(2)
    assert (us.read(ANN), us.read(BOB)) == ({}, {"count": 1})
    assert "to notes/ann/1: " in world.stats.failures.describe()[0]
    world.now += RETRY_FAILED_S
    world.run(2)
    assert us.read(ANN) == {"count": 1}
