"""Expired documents leave no rows, unless an old copy of them could then return."""

import pytest

from agent.documents.crdt import expiry
from agent.documents.crdt.editor import Editor
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import FORMER_EPHEMERAL_PREFIX
from pilotfish import Update
from tests.documents.sim.world import World
from tests.harness.documents.edits import edit_of

KEY = DocumentKey("sessions", "ann")


@pytest.fixture
def world(tmp_path, request):
    with World(tmp_path, getattr(request, "param", 0), history=1.0) as world:
        for name in ("eu/1", "us/1"):
            world.start(name)
        world.run(1)
        yield world


def count_up(node, key=KEY, ttl_s=None):
    def edit(editor):
        edit_of(Update().increment("count"))(editor)
        if ttl_s is not None:
            editor.expire_at(node.world.now + ttl_s if ttl_s else None)

    node.write(key, edit)


def run(world, seconds):
    for _ in range(round(seconds / 0.4)):
        world.run(0.4)
        for node in world.nodes.values():
            node.transact(lambda node=node: node.store.delete_expired())
            node.transact(node.engine.collect)


def stored(world):
    return [[name for (name,) in node.database.query("SELECT id FROM partition_documents ORDER BY id")] for node in world.nodes.values()]


def test_only_documents_that_always_had_a_time_to_live_vanish(world):
    eu = world.nodes["eu/1"]
    writes = {"always": (1, None), "extended": (1, 2), "later": (None, 1), "lifted": (1, 0, 1), "shortened": (600, 1)}
    for name, ttls in writes.items():
        for ttl_s in ttls:
            count_up(eu, DocumentKey("sessions", name), ttl_s)
    for name, first_ttl_s in (("reused", 1), ("reborn", None)):
        key = DocumentKey("sessions", name)
        count_up(eu, key, first_ttl_s)
        eu.write(key, Editor.delete)
        count_up(eu, key, 1)
    run(world, 6)
    assert stored(world) == [["later", "lifted", "reborn", "shortened"]] * 2
    assert eu.rows() == world.nodes["us/1"].rows()


def test_tombstones_of_version_0_4_vanish(world, monkeypatch):
    with monkeypatch.context() as former:
        former.setattr(expiry.ephemeral_mark, "__defaults__", (FORMER_EPHEMERAL_PREFIX,))
        count_up(world.nodes["eu/1"], ttl_s=1)
        world.nodes["eu/1"].write(KEY, Editor.delete)
    assert stored(world)[0] == ["ann"]
    run(world, 6)
    assert stored(world) == [[], []]


def test_tombstone_waits_for_a_replica_that_is_cut_off(world):
    eu, us = world.nodes.values()
    count_up(eu, ttl_s=600)
    run(world, 1)
    world.isolate("us/1")
    count_up(us)
    eu.write(KEY, Editor.delete)
    world.now += 600
    for _ in range(10):
        world.run(0.4)
        eu.transact(eu.engine.collect)
    assert stored(world)[0] == ["ann"]
    world.heal(2)
    run(world, 5)
    assert stored(world) == [[], []]


def test_document_that_is_written_again_keeps_its_new_value(world):
    eu, us = world.nodes.values()
    count_up(eu, ttl_s=0.5)
    run(world, 1.2)
    count_up(us)
    run(world, 4)
    assert eu.read(KEY) == us.read(KEY) == {"count": 1}
    assert eu.database.query("SELECT subject FROM partition_entries WHERE subject IS NOT NULL") == []


@pytest.mark.slow
@pytest.mark.parametrize("world", range(6), indirect=True)
def test_replicas_agree_and_end_empty_after_partitions(world):
    world.start("ap/1")
    run(world, 1)
    random, nodes = world.random, list(world.nodes.values())
    for _ in range(25):
        if random.random() < 0.3:
            world.cut = {frozenset(random.sample(list(world.nodes), 2)) for _ in range(random.randrange(4))}
        for _ in range(3):
            count_up(random.choice(nodes), DocumentKey("sessions", random.choice("abcdef")), random.choice((0.3, 1, 3)))
        run(world, 0.4)
    world.cut.clear()
    run(world, 10)
    assert [node.rows() for node in nodes] == [[]] * 3
