"""A crowded owner batches its log for a region without readers, and for no other."""

import pytest

from agent.documents.keys import DocumentKey
from agent.documents.partitions.leases import Candidate
from agent.documents.replication.outbox import HELD_BYTES_MAX
from pilotfish import Update
from tests.documents.sim.world import World

NOTE = DocumentKey("notes", "ann")
OTHER = DocumentKey("notes", "bob")


@pytest.fixture
def world(tmp_path):
    with World(tmp_path) as world:
        yield world


def linked(world, *names):
    """The first is crowded."""
    nodes = [world.start(name) for name in names]
    nodes[0].replicator.is_crowded = True
    world.run(3)
    return nodes


def is_sent_at_once(world, node, key=NOTE, value=1):
    before = world.sent_bytes
    node.write(key, Update().set("n", value))
    return world.sent_bytes > before


def test_changes_travel_with_the_next_heartbeat(world):
    eu, us = linked(world, "eu/1", "us/1")
    assert not any(is_sent_at_once(world, eu, key) for key in (NOTE, OTHER))
    world.run(0.2)
    assert us.read(NOTE) == us.read(OTHER) == {"n": 1}


def test_an_owner_without_a_crowd_sends_at_once(world):
    eu, _ = linked(world, "eu/1", "us/1")
    eu.replicator.is_crowded = False
    assert is_sent_at_once(world, eu)


def test_a_replica_of_the_same_region_gets_changes_at_once(world):
    eu, _ = linked(world, "eu/1", "eu/2")
    assert is_sent_at_once(world, eu)


def test_a_replica_that_may_have_to_relay_gets_changes_at_once(world):
    eu, _, _ = linked(world, "eu/1", "us/1", "asia/1")
    assert not is_sent_at_once(world, eu)
    world.cut.add(frozenset(("eu/1", "asia/1")))
    world.run(0.2)
    assert is_sent_at_once(world, eu)


def test_the_first_reader_gets_the_held_changes_without_a_heartbeat(world):
    eu, us = linked(world, "eu/1", "us/1")
    assert not is_sent_at_once(world, eu)
    eu.tick = us.tick = lambda: None
    us.replicator.readers_until = float("inf")
    assert us.read(NOTE) == {}
    world.run(0.2)
    assert us.read(NOTE) == {"n": 1}
    assert is_sent_at_once(world, eu, OTHER)


def test_a_reader_at_one_owner_counts_for_the_whole_region(tmp_path, monkeypatch):
    readers = set()

    def candidate(name, *fields):
        return Candidate(name, *fields, has_readers=name in readers)

    monkeypatch.setattr("tests.documents.sim.world.Candidate", candidate)
    with World(tmp_path, shared=("us",)) as world:
        eu, _, second = linked(world, "eu/1", "us/1", "us/2")
        assert eu.replicator.batched_peers == {"us/1", "us/2"}
        readers.add("us/2")
        second.replicator.readers_until = float("inf")
        world.run(0.6)
        assert not eu.replicator.batched_peers


def test_a_strong_write_takes_along_the_other_partitions_changes(world):
    eu, us = linked(world, "eu/1", "us/1")
    assert NOTE.partition != OTHER.partition
    assert not any(is_sent_at_once(world, eu, key) for key in (OTHER, NOTE))
    eu.tick = us.tick = lambda: None
    request = eu.transact(lambda: eu.replicator.request_copy(NOTE.partition, NOTE.collection))
    world.run(0.2)
    assert request.is_confirmed
    assert us.read(NOTE) == us.read(OTHER) == {"n": 1}


def test_much_data_is_sent_at_once(world):
    eu, _ = linked(world, "eu/1", "us/1")
    assert is_sent_at_once(world, eu, value=world.random.randbytes(2 * HELD_BYTES_MAX).hex())


def test_a_partition_that_is_handed_over_leaves_nothing_behind(tmp_path):
    with World(tmp_path, shared=("eu",)) as world:
        first, second, us = linked(world, "eu/1", "eu/2", "us/1")
        key = next(key for number in range(100) if world.owner("eu", key := DocumentKey("notes", str(number))) is first)
        assert not is_sent_at_once(world, first, key)
        first.accepts = False
        first.transact(lambda: first.replicator.use_leases(first._renew()))
        assert not first.store.owned
        first.tick = second.tick = us.tick = lambda: None
        world.run(0.2)
        assert us.read(key) == {"n": 1}
