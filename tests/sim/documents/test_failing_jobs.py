"""A job or a replicated change that raises fails alone, leaves nothing behind, and is named in the status."""

import pytest

from agent.documents.cache import DocumentKey
from agent.documents.config import DocumentCollection
from agent.documents.engine.jobs import Job, Phase
from agent.documents.partitions.partition import RETRY_FAILED_S
from agent.documents.replica import Write
from agent.documents.storage.database import PARTITIONED, UNPARTITIONED
from agent.documents.store import Need, NotOwnerError
from pilotfish import Update
from tests.sim.documents.world import World

ANN = DocumentKey("notes", "ann/1")
NEIGHBOUR = DocumentKey("notes", "ann/2")
BOB = DocumentKey("notes", "bob")


@pytest.fixture
def world(tmp_path, request):
    collections = {"notes": DocumentCollection(indexes=("count",))}
    with World(tmp_path, format=getattr(request, "param", PARTITIONED), collections=collections) as world:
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


@pytest.mark.parametrize("world", [UNPARTITIONED, PARTITIONED], indirect=True)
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


def test_change_to_a_damaged_document_waits_for_its_repair(world):
    eu, us = world.nodes.values()
    eu.write(ANN, count_up)
    world.run(1)
    ((row,),) = us.database.query("SELECT data FROM partition_entries")
    us.database.query("UPDATE partition_entries SET data = x'c1'")
    us.store.documents.clear()
    for key in (ANN, BOB):
        eu.write(key, count_up)
    world.run(2)
    assert us.read(BOB) == {"count": 1}
    assert us.write(NEIGHBOUR, Update().set("local", value=True))
    assert "to notes/ann/1: " in world.stats.failures.describe()[0]
    us.database.query("UPDATE partition_entries SET data = ? WHERE data = x'c1'", row)
    world.now += RETRY_FAILED_S
    world.run(2)
    assert us.read(ANN) == {"count": 2}
