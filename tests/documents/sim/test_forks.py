"""A store is rolled back without any sign of it, and reuses its change numbers while it is cut off."""

import pytest

from agent.documents.crdt.editor import Editor
from agent.documents.erasure.records import request_erasure, unconfirmed
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from pilotfish import Update
from tests.documents.sim.world import World
from tests.harness.budget import sampled
from tests.harness.documents.edits import random_edit

CHAT = DocumentKey("c", "ann/chat")
NOTE = DocumentKey("c", "ann/note")


def start(world, *names):
    nodes = [world.start(name) for name in names]
    world.run(2)
    return nodes


def roll_back(world, restore):
    """Restore eu's database while its agent is stopped, and start the agent cut off from the others."""
    world.run(2)
    world.crash("eu/1")
    restore()
    world.run(4)  # its lease ends
    world.cut |= {frozenset(("eu/1", other)) for other in world.nodes}
    eu = world.start("eu/1")
    world.run(1)
    return eu


def assert_equal(world):
    first, *others = (node.rows() for node in world.nodes.values())
    assert others == [first] * len(others)


@pytest.mark.parametrize(("lost", "reused"), [(3, 1), (3, 3), (1, 3), (0, 2), (2, 0)])
def test_both_branches_survive(tmp_path, lost, reused):
    with World(tmp_path, shared=("eu",)) as world:
        eu, us = start(world, "eu/1", "us/1")
        eu.write(CHAT, Update().append("events", "shared"))
        restore = world.take_standby("eu", keeps_timeline=True)
        before = [f"before {number}" for number in range(lost)]
        for text in before:
            eu.write(CHAT, Update().append("events", text))
        eu = roll_back(world, restore)
        after = [f"after {number}" for number in range(reused)]
        for text in after:
            assert eu.write(CHAT, Update().append("events", text))
        world.heal()
        assert eu.read(CHAT) == us.read(CHAT) == {"events": ["shared", *before, *after]}
        assert_equal(world)
        assert world.stats.reissued_changes == 2 * min(lost, reused)

        world.isolate("eu/1")
        world.run(1)
        world.heal()
        eu.write(NOTE, Update().set("text", "later"))
        world.run(1)
        assert us.read(NOTE) == {"text": "later"}
        assert world.stats.reissued_changes == 2 * min(lost, reused), "a repaired fork is not repaired again"


def test_removals_of_both_branches_hold(tmp_path):
    with World(tmp_path, shared=("eu",)) as world:
        eu, us = start(world, "eu/1", "us/1")
        eu.write(CHAT, Update().add("tags", "a").add("tags", "b").add("tags", "c"))
        eu.write(NOTE, Update().set("text", "secret"))
        restore = world.take_standby("eu", keeps_timeline=True)
        eu.write(CHAT, Update().discard("tags", "a"))
        eu.write(NOTE, Editor.delete)
        eu = roll_back(world, restore)
        eu.write(CHAT, Update().discard("tags", "b"))
        eu.write(CHAT, Update().add("tags", "d"))
        world.heal()
        for node in (eu, us):
            assert (node.read(CHAT), node.read(NOTE)) == ({"tags": ["c", "d"]}, {})
        assert_equal(world)


def test_erasures_of_both_branches_are_carried_out(tmp_path):
    partition = partition_of(CHAT.id)
    with World(tmp_path, shared=("eu",)) as world:
        eu, us = start(world, "eu/1", "us/1")

        def erase(subject):
            eu.transact(lambda: request_erasure(eu.store.replica(partition), subject, eu.replicator.roster.active()))

        for subject in ("bob", "cat", "dan"):
            eu.write(CHAT, Update().append("events", subject), subject=subject)
        restore = world.take_standby("eu", keeps_timeline=True)
        erase("bob")
        eu = roll_back(world, restore)
        erase("cat")
        world.heal()
        for node in (eu, us):
            assert node.read(CHAT) == {"events": ["dan"]}
            for subject in ("bob", "cat"):
                assert unconfirmed(node.store.replica(partition), subject, node.replicator.roster.active()) == []


@pytest.mark.parametrize("seed", sampled(range(12)))
def test_three_regions_converge_under_faults(tmp_path, seed):
    keys = [CHAT, NOTE, DocumentKey("c", "bob/chat")]
    with World(tmp_path, seed, shared=("eu",)) as world:
        random = world.random
        start(world, "eu/1", "us/1", "ap/1")
        kept = []

        def write(count):
            for _ in range(count):
                node = world.nodes[random.choice(("eu/1", "eu/1", "us/1", "ap/1"))]
                node.write(random.choice(keys), random_edit(random))
                if node.write(DocumentKey("c", "ann/kept"), Update().append("events", len(kept))):
                    kept.append(len(kept))
                world.run(random.choice((0, 0, 0.2)))

        write(8)
        restore = world.take_standby("eu", keeps_timeline=True)
        write(random.randint(5, 20))
        roll_back(world, restore)
        write(random.randint(5, 20))
        world.cut.clear()
        world.message_faults = 0.1
        world.commit_failures = 0.01
        world.run(3)
        world.heal(8)
        assert world.stats.reissued_changes
        assert_equal(world)
        assert sorted(world.nodes["us/1"].read(DocumentKey("c", "ann/kept"))["events"]) == kept
