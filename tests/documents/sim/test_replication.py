"""Replication under seeded faults, and the life cycle of replicas."""

import shutil

import pytest

from agent.documents.config import DocumentCollection
from agent.documents.crdt.editor import Editor
from agent.documents.erasure import records as erasure
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES
from agent.documents.replication import sender
from agent.documents.storage import sqlite
from pilotfish import Update
from tests.documents.sim.world import World
from tests.harness.budget import examples, sampled
from tests.harness.documents.edits import random_edit

LEDGER = DocumentKey("public", "ledger")
NAMES = ("eu/1", "eu/2", "us/1", "ap/1")


def erase(node, subject):
    others = node.replicator.roster.active()
    assert node.transact(lambda: [erasure.request_erasure(replica, subject, others) for replica in node.store.replicas()])


def pending(node, subject):
    others = node.replicator.roster.active()
    return {known.label() for replica in node.store.replicas() for known in erasure.unconfirmed(replica, subject, others)}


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
        world.stragglers = 0.02
        for number in range(50):
            inject_fault(world)
            world.run(0.2)
            node = world.nodes[random.choice(NAMES)]
            node.write(
                DocumentKey("public" if node.name == "ap/1" else random.choice(("public", "private")), random.choice("ab")),
                random_edit(random),
            )
            if (ledger := node.read(LEDGER)) is None:
                continue
            events = ledger.get("events", [])
            assert ledger.get("count", 0) == len(events), "updates are atomic"
            assert all(causes[event] <= set(events[:index]) for index, event in enumerate(events)), "causes come first"
            assert last_read.get(node.name, set()) <= set(events), "reads are monotonic"
            synced = {known.label(): known.synced("public") for known in node.replicator.roster.active()}
            assert all(event in events for event, (at, by) in acknowledged.items() if at < synced.get(by, 0)), "staleness is sound"
            causes[number] = last_read[node.name] = set(events)
            while not node.write(LEDGER, Update().append("events", number).increment("count"), request=str(number)):
                node.tick()
            acknowledged[number] = world.now, node.name
        world.heal()
        rows = world.nodes["eu/1"].rows()
        for name, node in world.nodes.items():
            assert sorted(node.read(LEDGER)["events"]) == sorted(acknowledged)
            assert {known.progress.replica for known in node.replicator.roster.active()} == {
                other.store.id for other in world.nodes.values() if other is not node
            }
            assert node.rows() == [row for row in rows if name != "ap/1" or row[0] == "public"]


@pytest.mark.parametrize("seed", sampled(range(6)))
def test_erasure_under_faults_spares_later_writes(tmp_path, seed):
    with World(tmp_path, seed, history=1.0) as world:
        for name in NAMES:
            world.start(name)
        world.run(1)
        world.message_faults, later = 0.03, 0
        world.stragglers = 0.02
        for step in range(70):
            inject_fault(world)
            world.run(0.2)
            node = world.nodes[world.random.choice(NAMES)]
            if step == 30:
                erase(node, "zoe")
            informed = bool(node.transact(lambda node=node: node.replica(LEDGER).document(DocumentKey(ERASURES, "zoe")).exists))
            node.write(LEDGER, Update().append("events", "later" if informed else "secret").increment("count"), subject="zoe")
            later += informed
        world.heal()
        for node in world.nodes.values():
            assert node.read(LEDGER) == {"events": ["later"] * later, "count": later}
            assert pending(node, "zoe") == set()


@pytest.fixture
def world(tmp_path):
    with World(tmp_path, history=1.0, retire_after=2.0) as world:
        world.start("eu/1")
        world.start("us/1")
        world.run(1)
        yield world


def test_deleted_data_stays_deleted_after_a_long_absence(world):
    eu, us = world.nodes.values()
    us.write(LEDGER, Update().add("tags", "old").add("tags", "kept"))
    us.write(DocumentKey("public", "gone"), Update().set("text", "old").increment("count", 5))
    world.run(1)
    world.isolate("us/1")
    eu.write(LEDGER, Update().discard("tags", "old"))
    eu.write(DocumentKey("public", "gone"), Editor.delete)
    us.write(LEDGER, Update().add("tags", "new"))
    us.write(DocumentKey("public", "gone"), Update().increment("count"))
    world.run(1)
    world.now += 365 * 86_400
    world.heal()
    assert world.stats.snapshots >= 2
    for node in (eu, us):
        assert (node.read(LEDGER), node.read(DocumentKey("public", "gone"))) == ({"tags": ["kept", "new"]}, {})


def test_snapshot_sends_only_what_changed(world):
    eu, us = world.nodes.values()
    for number in range(300):
        eu.write(DocumentKey("public", str(number)), Update().set("text", "x" * 1000))
    world.run(3)
    world.isolate("us/1")
    eu.write(DocumentKey("public", "7"), Update().set("text", "changed"))
    world.run(3)
    world.sent_bytes = 0
    world.heal()
    assert us.rows() == eu.rows() and world.stats.snapshots == 1
    catching_up, world.sent_bytes = world.sent_bytes, 0
    world.heal()
    assert catching_up - world.sent_bytes < 20_000


def test_metadata_stays_bounded_as_pods_come_and_go(world):
    for number in range(examples(20)):
        pod = world.start(f"eu/pod-{number}")
        world.run(1)
        change = pod.write(LEDGER, Update().set("last", number))
        world.run(0.4)
        world.crash(pod.name)
    world.run(6)
    assert len(change.parents) == 1
    for node in world.nodes.values():
        assert node.read(LEDGER) == {"last": number}
        assert len(node.rows()) == len(node.replica(LEDGER).version(LEDGER)) == len(node.replicator.roster.replicas) == 1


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
    assert [known.progress.replica for known in us.replicator.roster.active()] == [restored.store.id] != [eu.store.id]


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
    node = world.nodes["eu/1"]
    node.database.query("UPDATE replica SET format = 3")
    with pytest.raises(OSError, match="has format 3"):
        node.store.open()


def test_copy_of_a_store_carries_out_an_erasure_itself(world):
    eu, us = world.nodes.values()
    sqlite.backup(world.directory / "eu/1", world.directory / "backup")
    sqlite.restore(world.directory / "backup", world.directory / "eu/2")
    copy = world.start("eu/2")
    world.run(1)
    world.isolate("eu/2")
    copy.write(LEDGER, Update().set("text", "secret"), subject="zoe")
    erase(us, "zoe")
    world.run(1.6)
    assert "eu/2" in pending(us, "zoe")
    world.run(3)  # the copy now needs a snapshot, which includes the original's acknowledgement
    world.heal()
    assert [node.read(LEDGER) for node in (eu, us, copy)] == [{}] * 3 and pending(us, "zoe") == set()


@pytest.mark.parametrize("regions", [("eu", "us"), ("eu", "us", "ap")])
def test_request_retried_in_other_regions_has_one_effect(tmp_path, regions):
    update = Update().increment("gold", 100).increment("mood", 0.7, max=1).append("log", "paid").splice_text("story", insert="Paid😀 ")
    with World(tmp_path) as world:
        nodes = [world.start(f"{region}/1") for region in regions]
        nodes[0].write(LEDGER, Update().increment("mood", 0.7, max=1).splice_text("story", insert="Once. "))
        world.run(2)
        for node in nodes:
            world.isolate(node.name)
        for node in nodes:
            node.write(LEDGER, update.splice_list("items", insert=[1]) if node is nodes[0] else update, request="order-1")
            node.write(LEDGER, Update().increment("gold", 1))
        world.heal()
        nodes[0].write(LEDGER, Update().increment("mood", -0.1, max=1))
        world.run(1)
        expected = {"gold": 100 + len(nodes), "mood": 0.9, "log": ["paid"], "story": "Once. Paid😀 ", "items": [1]}
        assert [node.read(LEDGER) for node in nodes] == [expected] * len(nodes)


RETRIED = {"set": Update().set("motto", "old"), "remove": Update().remove("motto"), "delete": Editor.delete}


@pytest.mark.parametrize("retried", RETRIED)
@pytest.mark.parametrize("writer", ["eu/1", "us/1"])
@pytest.mark.parametrize("later", [Update().set("motto", "new").increment("likes"), Editor.delete], ids=["write", "deletion"])
def test_a_retry_at_another_replica_undoes_no_later_write(world, retried, writer, later):
    eu, us = world.nodes.values()
    eu.write(LEDGER, Update().set("motto", "first"))
    world.run(1)
    world.isolate("us/1")
    for node, edit, request in ((eu, RETRIED[retried], "key"), (world.nodes[writer], later, "other"), (us, RETRIED[retried], "key")):
        assert node.write(LEDGER, edit, request=request)
        world.now += 0.05
    world.heal()
    assert eu.read(LEDGER) == us.read(LEDGER) == ({} if later is Editor.delete else {"motto": "new", "likes": 1})
    assert eu.rows() == us.rows()


@pytest.mark.parametrize("retried", RETRIED)
@pytest.mark.parametrize("last", [Update().set("motto", "last"), Editor.delete], ids=["write", "deletion"])
def test_reversing_a_retry_spares_what_was_written_after_it(world, retried, last):
    eu, us = world.nodes.values()
    world.run(1)
    world.isolate("us/1")
    for node, edit, request in ((eu, RETRIED[retried], "key"), (us, Update().set("motto", "new"), ""), (us, RETRIED[retried], "key")):
        assert node.write(LEDGER, edit, request=request)
        world.now += 0.05
    assert us.write(LEDGER, last)
    world.heal()
    assert eu.read(LEDGER) == us.read(LEDGER) == ({} if last is Editor.delete else {"motto": "last"})


def test_late_expiry_spares_what_was_written_after_it(world):
    eu, us = world.nodes.values()
    eu.write(LEDGER, lambda editor: (editor.set(("old",), 1), editor.expire_at(world.now + 2)))
    world.run(1)
    world.isolate("us/1")
    world.run(2)
    us.write(LEDGER, Update().set("new", 1))
    world.run(1)
    eu.transact(eu.store.delete_expired)
    assert eu.read(LEDGER) == {}
    world.heal()
    assert eu.read(LEDGER) == us.read(LEDGER) == {"new": 1}


def test_fast_clock_cannot_make_an_earlier_delete_win(world):
    eu, us = world.nodes.values()
    us.skew = 86_400
    us.write(LEDGER, Update().set("level", 1))
    us.skew = 0
    world.run(1)
    world.isolate("us/1")
    for _ in range(3):
        eu.write(LEDGER, Editor.delete)
    world.run(1)
    us.write(LEDGER, Update().set("level", 2))
    world.heal()
    assert eu.read(LEDGER) == us.read(LEDGER) == {"level": 2}
    assert world.stats.skew == ("this agent", pytest.approx(86_400, abs=1))
