"""Replayed erasures keep their time and scope at every replica, and damaged rows stop no new replica."""

import pytest

from agent.documents.erasure.records import Extent, extents_of, replay_erasure, request_erasure
from agent.documents.keys import DocumentKey
from agent.documents.partitions import store
from agent.documents.store import JOINING
from agent.documents.stored_names import FlagPrefix
from pilotfish import Update
from tests.documents.sim.test_collection import run
from tests.documents.sim.test_replication import erase, pending
from tests.documents.sim.world import World

KEY = DocumentKey("notes", "tavern")


@pytest.fixture
def world(tmp_path):
    with World(tmp_path, history=1.0) as world:
        for name in ("eu/1", "us/1"):
            world.start(name)
        world.run(1)
        yield world


def test_a_replay_removes_only_older_writes_also_where_it_arrives_later(world):
    eu, us = world.nodes.values()
    world.isolate("us/1")
    us.write(KEY, Update().set("old", "secret"), subject="zoe")
    us.write(KEY, Update().increment("gold", 1), subject="bob")
    extent = Extent(world.now, user_only=True)
    world.run(0.2)
    us.write(KEY, Update().set("new", "back").increment("gold", 10), subject="zoe")
    eu.transact(lambda: replay_erasure(eu.replica(KEY), "zoe", extent))
    world.heal(2)
    assert eu.read(KEY) == us.read(KEY) == {"new": "back", "gold": 11}
    assert not eu.database.query("SELECT 1 FROM partition_changes WHERE instr(data, ?)", b"secret")
    assert us.transact(lambda: extents_of(us.replica(KEY), "zoe")) == [extent]


@pytest.mark.parametrize(("is_restored", "expected"), [(True, {"new": "back"}), (False, {})])
def test_an_erasure_from_before_a_restore_spares_what_was_written_since(world, is_restored, expected):
    eu, us = world.nodes.values()
    world.isolate("us/1")
    us.write(KEY, Update().set("old", "secret"), subject="zoe")
    erase(eu, "zoe")
    world.run(0.2)
    if is_restored:
        us.transact(lambda: us.store.set_flag(FlagPrefix.RESTORED, repr(world.now)))
    us.write(KEY, Update().set("new", "back"), subject="zoe")
    world.heal(2)
    assert eu.read(KEY) == us.read(KEY) == expected
    assert not pending(eu, "zoe")


def test_a_restored_store_serves_only_once_a_survivor_has_erased_too(world):
    eu, us = world.nodes.values()
    world.isolate("us/1")
    for number in range(200):  # more than one step erases
        us.write(DocumentKey("notes", f"zoe/{number}"), Update().set("text", "secret"))
    home = DocumentKey("notes", "zoe")
    eu.transact(lambda: replay_erasure(eu.replica(home), "zoe", Extent(world.now, user_only=True)))
    eu.transact(lambda: [eu.store.set_flag(FlagPrefix.RESTORED, repr(world.now)), eu.store.set_flag(JOINING)])
    for _ in range(100):
        world.heal(0.2)
        if JOINING not in eu.store.flags:
            break
    assert JOINING not in eu.store.flags and eu.rows() == []


def test_a_narrower_erasure_remembers_the_wider_one(world):
    eu = world.nodes["eu/1"]
    first, second = Extent(world.now, user_only=False), Extent(world.now + 1, user_only=True)
    for one in (first, second):
        eu.transact(lambda one=one: request_erasure(eu.replica(KEY), "zoe", [], time=one.time, user_only=one.user_only))
    assert eu.transact(lambda: extents_of(eu.replica(KEY), "zoe")) == [second, first]


def test_a_new_replica_gets_everything_but_the_damaged_rows(world, monkeypatch):
    monkeypatch.setattr(store, "INSTALL_ROWS", 8)
    eu = world.nodes["eu/1"]
    eu.write(KEY, Update().set("good", "kept").set("bad", "garbled"))
    for subject in ("ann", "bob", "cy", "zoe"):
        erase(eu, subject)
    run(world, 5)
    world.crash("us/1")
    world.expects_failures = True
    eu.database.query("UPDATE partition_entries SET data = substr(data, 1, 20) WHERE instr(data, ?)", b"garbled")
    eu.database.query("UPDATE partition_terms SET data = substr(data, 1, 200) WHERE document = 'zoe'")
    new = world.start("ap/1", joining=True)
    world.run(12)
    assert JOINING not in new.store.flags and new.read(KEY) == {"good": "kept"}
    assert all(new.transact(lambda: [extents_of(new.replica(KEY), subject) for subject in ("ann", "bob", "cy")]))
    failures = str(world.stats.failures.describe())
    assert "notes/tavern" in failures and "_erasures/zoe" in failures
    erase(eu, "zoe")
    assert eu.transact(lambda: extents_of(eu.replica(KEY), "zoe"))
