"""Replication under seeded faults, and the life cycle of replicas."""

import shutil

import pytest

from agent.core.crdt.editor import Editor
from agent.documents import erasure
from agent.documents.config import DocumentCollection
from agent.documents.replication import sender
from agent.documents.storage import sqlite
from pilotfish import Update
from tests.harness.budget import sampled
from tests.harness.documents.edits import random_edit
from tests.sim.documents.world import World

LEDGER = ("public", "ledger")
NAMES = ("eu/1", "eu/2", "us/1", "ap/1")


def inject_fault(world):
    random, name = world.random, world.random.choice(NAMES)
    match random.randrange(25):
        case 0:
            world.isolate(name)
        case 1:
            world.cut.add(frozenset(random.sample(NAMES, 2)))
        case 2 | 3:
            world.cut.clear()
        case 4:
            world.crash(name)
            world.start(name)
        case 5:
            world.nodes[name].skew = random.uniform(-3600, 3600)


@pytest.mark.parametrize("seed", sampled(range(16)))
def test_faults_lose_no_acknowledged_write(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(sender, "BATCH_BYTES", 2000)
    with World(tmp_path, seed, history=2.0, collections={"private": DocumentCollection(regions=("eu", "us"))}) as world:
        random, acknowledged, causes, last_read = world.random, {}, {}, {}
        for name in NAMES:
            world.start(name)
        world.message_faults, world.commit_failures = 0.03, 0.01
        for number in range(120):
            inject_fault(world)
            world.run(0.2)
            node = world.nodes[random.choice(NAMES)]
            node.write(
                ("public" if node.name == "ap/1" else random.choice(("public", "private")), random.choice("ab")), random_edit(random)
            )
            if (ledger := node.read(LEDGER)) is None:
                continue
            events = ledger.get("events", [])
            assert ledger.get("count", 0) == len(events), "updates are atomic"
            assert all(causes[event] <= set(events[:index]) for index, event in enumerate(events)), "causes come first"
            assert last_read.get(node.name, set()) <= set(events), "reads are monotonic"
            synced = {known.progress.name: known.synced("public") for known in node.replicator.roster.active()}
            assert all(event in events for event, (at, by) in acknowledged.items() if at < synced.get(by, 0)), "staleness is sound"
            causes[number] = last_read[node.name] = set(events)
            while not node.write(LEDGER, Update().append("events", number).increment("count"), request=str(number)):
                pass
            acknowledged[number] = world.now, node.name
        world.heal()
        rows = world.nodes["eu/1"].rows()
        for name, node in world.nodes.items():
            assert sorted(node.read(LEDGER)["events"]) == sorted(acknowledged)
            assert {known.progress.replica for known in node.replicator.roster.active()} == {
                other.replica.id for other in world.nodes.values() if other is not node
            }
            assert node.rows() == [row for row in rows if name != "ap/1" or row[0] == "public"]


@pytest.mark.parametrize("seed", sampled(range(6)))
def test_erasure_under_faults_spares_later_writes(tmp_path, seed):
    with World(tmp_path, seed, history=1.0) as world:
        for name in NAMES:
            world.start(name)
        world.run(1)
        world.message_faults, later = 0.03, 0
        for step in range(70):
            inject_fault(world)
            world.run(0.2)
            node = world.nodes[world.random.choice(NAMES)]
            if step == 30:
                node.transact(lambda node=node: erasure.request_erasure(node.replica, "zoe", node.replicator.roster.active()))
            informed = bool(node.read((erasure.ERASURES, "zoe")))
            node.write(LEDGER, Update().append("events", "later" if informed else "secret").increment("count"), subject="zoe")
            later += informed
        world.heal()
        for node in world.nodes.values():
            assert node.read(LEDGER) == {"events": ["later"] * later, "count": later}
            assert erasure.unconfirmed(node.replica, "zoe", node.replicator.roster.active()) == []


@pytest.fixture
def world(tmp_path):
    with World(tmp_path, history=1.0, retire_after=2.0) as world:
        world.start("eu/1")
        world.start("us/1")
        yield world


def test_deleted_data_stays_deleted_after_a_long_absence(world):
    eu, us = world.nodes.values()
    us.write(LEDGER, Update().add("tags", "old").add("tags", "kept"))
    us.write(("public", "gone"), Update().set("text", "old").increment("count", 5))
    world.run(1)
    world.isolate("us/1")
    eu.write(LEDGER, Update().discard("tags", "old"))
    eu.write(("public", "gone"), Editor.delete)
    us.write(LEDGER, Update().add("tags", "new"))
    us.write(("public", "gone"), Update().increment("count"))
    world.run(1)
    world.now += 365 * 86_400
    world.heal()
    assert world.stats.snapshots == 2
    for node in (eu, us):
        assert (node.read(LEDGER), node.read(("public", "gone"))) == ({"tags": ["kept", "new"]}, {})


def test_snapshot_sends_only_what_changed(world):
    eu, us = world.nodes.values()
    for number in range(300):
        eu.write(("public", str(number)), Update().set("text", "x" * 1000))
    world.run(3)
    world.isolate("us/1")
    eu.write(("public", "7"), Update().set("text", "changed"))
    world.run(3)
    world.sent_bytes = 0
    world.heal()
    assert us.rows() == eu.rows() and world.stats.snapshots == 1
    assert world.sent_bytes < 20_000


def test_metadata_stays_bounded_as_pods_come_and_go(world):
    for number in range(20):
        pod = world.start(f"eu/pod-{number}")
        world.run(1)
        change = pod.write(LEDGER, Update().set("last", number))
        world.run(0.4)
        world.crash(pod.name)
    world.run(6)
    assert len(change.parents) == 1
    for node in world.nodes.values():
        assert node.read(LEDGER) == {"last": 19}
        assert len(node.rows()) == len(node.replica.version(LEDGER)) == len(node.replicator.roster.replicas) == 1


def test_restored_backup_is_a_new_replica(world):
    eu, us = world.nodes.values()
    eu.write(LEDGER, Update().increment("count", 1))
    sqlite.backup(world.directory / "eu/1", world.directory / "backup")
    eu.write(LEDGER, Update().increment("count", 10))
    world.run(1)
    world.crash("eu/1")
    shutil.rmtree(world.directory / "eu/1")
    sqlite.restore(world.directory / "backup", world.directory / "eu/1")
    restored = world.start("eu/1")
    restored.write(LEDGER, Update().increment("count", 100))
    world.heal()
    assert restored.read(LEDGER) == us.read(LEDGER) == {"count": 111}
    assert [known.progress.replica for known in us.replicator.roster.active()] == [restored.replica.id] != [eu.replica.id]


@pytest.mark.parametrize("wait_s", [0, 1])
def test_rolled_back_volume_loses_no_write(world, wait_s):
    file = world.directory / "eu/1" / sqlite.FILE_NAME
    world.run(1)
    world.crash("eu/1")
    old = file.read_bytes()
    eu = world.start("eu/1")
    world.run(1)
    eu.write(LEDGER, Update().increment("count", 1))
    world.run(1)
    world.crash("eu/1")
    file.write_bytes(old)
    eu = world.start("eu/1")
    world.run(wait_s)
    eu.write(LEDGER, Update().increment("count", 10))
    world.heal()
    assert [node.read(LEDGER) for node in world.nodes.values()] == [{"count": 11}] * 2


def test_restart_keeps_the_replica_id(world):
    world.run(1)
    before = world.nodes["eu/1"].write(LEDGER, Update().increment("count"))
    world.crash("eu/1")
    restarted = world.start("eu/1")
    world.run(1)
    assert restarted.write(LEDGER, Update().increment("count")).origin == before.origin


def test_newer_format_is_refused(world):
    replica = world.nodes["eu/1"].replica
    replica.database.query("UPDATE replica SET format = 2")
    with pytest.raises(OSError, match="has format 2"):
        replica.open()
