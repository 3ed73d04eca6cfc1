"""A new replica copies the archive of erasures whole, and ends up with the same records as from snapshots."""

from unittest.mock import Mock

import pytest

from agent.documents.erasure import archive, recent
from agent.documents.replication import archive_copy
from agent.documents.storage.database import StorageError
from agent.documents.store import JOINING
from pilotfish import Update
from tests.documents.sim.test_collection import run
from tests.documents.sim.test_erasure_archive import KEY, records, row_counts
from tests.documents.sim.test_replication import erase, pending
from tests.documents.sim.world import World

SUBJECTS = ("ann", "bob", "cy", "zoe")


@pytest.fixture
def world(tmp_path, monkeypatch):
    """The subjects were erased long ago, and Zoe has returned. `us/1` is cut off, and still has her old data."""
    monkeypatch.setattr(archive, "PAGE_ROWS", 1)
    monkeypatch.setattr(archive, "DELETE_ROWS", 1)
    monkeypatch.setattr(archive_copy, "CHANGES_MIN", 1)
    with World(tmp_path, shared=("ap",), history=1.0) as world:
        eu, us = (start(world, name, joining=False) for name in ("eu/1", "us/1"))
        world.run(1)
        world.cut = {frozenset(("us/1", other)) for other in ("eu/1", "ap/1", "ap/2")}
        us.write(KEY, Update().set("old", "secret"), subject="zoe")
        for subject in SUBJECTS:
            erase(eu, subject)
        eu.write(KEY, Update().set("new", "welcome back"), subject="zoe")
        world.now += 2 * recent.SKEW_S
        run(world, 3)
        world.delay = lambda source, target: 0.1
        yield world


def start(world, name, *, joining=True):
    return world.start(name, joining=joining)


def run_until(world, condition):
    for _ in range(500):
        if condition():
            return
        world.run(0.2)
    raise AssertionError("the condition was never met")


def await_joining(world, node):
    run_until(world, lambda: JOINING not in node.store.flags)


def test_the_copy_passes_erasures_on_and_can_be_changed(world):
    eu, us = world.nodes.values()
    new = start(world, "ap/1")
    await_joining(world, new)
    assert row_counts(new) == (4, 4) and records(new) == records(eu)
    assert new.database.query("SELECT format FROM replica") == [(602,)]
    world.crash("eu/1")
    world.heal(6)
    assert new.read(KEY) == us.read(KEY) == {"new": "welcome back"}
    erase(new, "zoe")
    run(world, 4)
    assert us.read(KEY) == {} and records(new) == records(us) and row_counts(new) == (4, 4)


def test_erasures_just_before_and_during_the_copy_are_acknowledged(world, monkeypatch):
    eu = world.nodes["eu/1"]
    monkeypatch.setattr("agent.documents.replication.partitioned.LogTrimmer.remove_expired", lambda trimmer: None)
    monkeypatch.setattr(archive, "_has_unseen_copy", Mock(wraps=archive._has_unseen_copy))
    new = start(world, "ap/1")
    erase(eu, "zoe")
    eu.write(KEY, Update().set("third", "again"), subject="zoe")
    run_until(world, lambda: row_counts(new)[1])
    erase(eu, "ann")
    await_joining(world, new)
    world.run(2)
    assert pending(eu, "zoe") == pending(eu, "ann") == {"us/1"}
    assert records(new) == records(eu) and new.read(KEY) == {"third": "again"}
    assert not archive._has_unseen_copy.called


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["eu/1", "ap/1", "ap/2"])
def test_a_crash_starts_the_copy_again(world, victim):
    first = start(world, "ap/1")
    start(world, "ap/2")
    run_until(world, lambda: row_counts(first)[1] == 2)
    world.crash(victim)
    start(world, victim, joining=victim != "eu/1")
    new = world.nodes["ap/1"]
    await_joining(world, new)
    assert row_counts(new) == (4, 4)
    assert records(new) | records(world.nodes["ap/2"]) == records(world.nodes["eu/1"])


def test_a_failed_start_does_not_set_off_another_owners_streams(world, monkeypatch):
    failures = [StorageError("conflict"), StorageError("conflict")]
    start_copy = archive_copy.ArchiveCopy._start

    def start_and_fail(copy, source):
        start_copy(copy, source)
        if failures:
            raise failures.pop()

    monkeypatch.setattr(archive_copy.ArchiveCopy, "_start", start_and_fail)
    world.expects_failures = True
    first = start(world, "ap/1")
    start(world, "ap/2")
    await_joining(world, first)
    assert row_counts(first) == (4, 4)


def test_the_rows_of_a_lost_source_are_deleted(world):
    new = start(world, "ap/1")
    run_until(world, lambda: row_counts(new)[1] == 2)
    world.crash("eu/1")
    run_until(world, lambda: archive_copy.FLAG not in new.store.flags)
    assert row_counts(new) == (0, 0)


def test_damage_costs_only_its_own_row(world):
    eu = world.nodes["eu/1"]
    erase(eu, "dan")
    world.expects_failures = True
    eu.database.execute("UPDATE partition_terms SET data = substr(data, 1, 20) WHERE document = 'ann'")
    eu.database.execute("UPDATE partition_entries SET data = substr(data, 1, 20) WHERE document = 'dan' AND part = 7")
    new = start(world, "ap/1")
    await_joining(world, new)
    assert records(new) == records(eu)
    assert new.database.query("SELECT count(*) FROM partition_terms WHERE document = 'dan'") == [(30,)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 4))
def test_lost_messages_and_failed_commits_change_no_record(world, seed):
    world.random.seed(seed)
    owners = [start(world, name) for name in ("ap/1", "ap/2")]
    world.message_faults, world.commit_failures = 0.2, 0.03
    world.run(10)
    world.message_faults = world.commit_failures = 0.0
    await_joining(world, owners[0])
    assert records(owners[0]) | records(owners[1]) == records(world.nodes["eu/1"])
    assert world.owner("ap", KEY).read(KEY) == {"new": "welcome back"}
