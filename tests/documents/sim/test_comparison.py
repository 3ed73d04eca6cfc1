"""Replicas find and repair rows that were lost, damaged or put back behind their backs, and report nothing else."""

import pytest

from agent.documents.config import DocumentCollection
from agent.documents.crdt.editor import Editor
from agent.documents.keys import DocumentKey
from agent.documents.replication.comparison import checksums, findings
from pilotfish import Update
from tests.documents.sim.test_collection import count_up
from tests.documents.sim.test_replication import erase
from tests.documents.sim.world import World
from tests.harness.budget import sampled
from tests.harness.documents.edits import random_edit

KEYS = [DocumentKey(collection, f"ann/{number}") for collection in ("notes", "saves") for number in range(2)]
KEY = KEYS[-1]
ROWS = "collection = 'saves' AND document = 'ann/1'"
DAMAGE_VERSION = "UPDATE partition_documents SET version = x'c1'"
VALUE = {"events": ["one", "two"], "count": 3}


@pytest.fixture
def world(tmp_path, request, monkeypatch):
    monkeypatch.setattr(checksums, "PAGE_DOCUMENTS", 3)
    settings = {"history": 1.0, "compare_interval": 0.1, "collections": {"private": DocumentCollection(regions=("eu",))}}
    with World(tmp_path, getattr(request, "param", 0), **settings) as world:
        eu = world.start("eu/1")
        world.start("us/1")
        for key in (*KEYS, DocumentKey("private", "ann")):
            eu.write(key, Update().append("events", "one").append("events", "two").increment("count", 3))
        world.run(1)
        yield world


def tamper(node, statement, *parameters):
    node.transact(lambda: node.store.execute(statement, *parameters))
    node.store.documents.clear()


def differences(node):
    return [(found.key, found.only_here, found.only_there) for found in findings.read(node.store)]


def run_until(world, *expected):
    for _ in range(100):
        world.run(0.2)
        found = tuple(map(differences, world.nodes.values()))
        if found == expected:
            break
    assert found == expected


def repair(node, how="send"):
    return findings.count_repairable(node.transact(lambda: findings.request_repair(node.store, how)))


def put_back(node, rows):
    for row in rows:
        tamper(node, f"INSERT INTO partition_entries VALUES ({', '.join('?' * len(row))})", *row)


@pytest.mark.parametrize(
    ("damage", "only_there"),
    [("DELETE FROM partition_entries", 0), ("UPDATE partition_entries SET data = x'c1'", 1)],
    ids=["lost", "damaged"],
)
def test_intact_replica_repairs_a_row(world, damage, only_there):
    eu, us = world.nodes.values()
    world.expects_failures = bool(only_there)
    tamper(us, f"{damage} WHERE {ROWS} AND item = 1")
    run_until(world, [(KEY, 1, only_there)], [(KEY, only_there, 1)])
    assert repair(us) == 0
    world.run(2)
    assert eu.read(KEY) == VALUE, "a repair at the wrong replica loses nothing"
    assert repair(eu) == 1
    run_until(world, [], [])
    assert us.read(KEY) == eu.read(KEY) == VALUE
    assert us.database.query("SELECT DISTINCT events FROM partition_documents") == [(2,)]


def test_lost_document_is_repaired_after_a_restart(world):
    us = world.nodes["us/1"]
    tamper(us, f"DELETE FROM partition_entries WHERE {ROWS}")
    tamper(us, "DELETE FROM partition_documents WHERE collection = ? AND id = ?", *KEY)
    run_until(world, [(KEY, 3, 0)], [(KEY, 0, 3)])
    world.crash("eu/1")
    assert repair(world.start("eu/1")) == 1
    run_until(world, [], [])
    assert us.read(KEY) == VALUE


def test_intact_replica_repairs_what_only_its_peer_has_found(world, monkeypatch):
    eu, us = world.nodes.values()
    beyond = DocumentKey("saves", "z")
    read_cursor = findings.read_cursor
    monkeypatch.setattr(findings, "read_cursor", lambda store, *place: beyond if store is eu.store else read_cursor(store, *place))
    world.run(1)
    tamper(us, f"DELETE FROM partition_entries WHERE {ROWS} AND item = 1")
    run_until(world, [(KEY, 1, 0)], [(KEY, 0, 1)])
    assert repair(eu) == 1
    run_until(world, [], [])
    assert us.read(KEY) == VALUE


@pytest.mark.parametrize("damage", ["DELETE FROM partition_documents", DAMAGE_VERSION], ids=["lost", "damaged"])
def test_document_row_is_repaired_and_hides_no_other_difference(world, damage):
    eu, us = world.nodes.values()
    other = KEYS[-2]
    tamper(us, f"{damage} WHERE collection = ? AND id = ?", *other)
    tamper(us, f"DELETE FROM partition_entries WHERE {ROWS} AND item = 1")
    run_until(world, [(other, 3, 0), (KEY, 1, 0)], [(other, 0, 3), (KEY, 0, 1)])
    assert repair(eu) == 2
    run_until(world, [], [])
    assert us.read(other) == us.read(KEY) == VALUE


def test_damaged_version_does_not_stop_a_snapshot(world):
    world.crash("us/1")
    tamper(world.nodes["eu/1"], f"{DAMAGE_VERSION} WHERE collection = ? AND id = ?", *KEY)
    world.run(25)
    assert world.nodes["eu/1"].database.query("SELECT count(*) FROM partition_changes") == [(0,)]
    new = world.start("ap/1")
    world.run(3)
    assert [new.read(key) for key in KEYS] == [VALUE] * len(KEYS)


def test_repair_keeps_the_order_of_events_from_one_change(world):
    eu, us = world.nodes.values()
    tamper(us, f"DELETE FROM partition_entries WHERE {ROWS} AND item = 0")
    run_until(world, [(KEY, 1, 0)], [(KEY, 0, 1)])
    repair(eu)
    run_until(world, [], [])
    assert us.read(KEY) == eu.read(KEY) == VALUE


@pytest.mark.parametrize("is_erased", [True, False])
def test_removed_rows_that_return_are_not_spread(world, is_erased):
    eu, us = world.nodes.values()
    rows = us.database.query(f"SELECT * FROM partition_entries WHERE {ROWS} AND item < 2")
    if is_erased:
        erase(eu, "ann")
    else:
        eu.write(KEY, Update().remove("events"))
    world.run(1)
    put_back(us, rows)
    run_until(world, [(KEY, 0, 2)], [(KEY, 2, 0)])
    if is_erased:
        assert repair(us) == 0
        world.run(3)
        assert eu.read(KEY) == {}
    repair(us, "discard")
    run_until(world, [], [])
    assert us.read(KEY) == eu.read(KEY) == ({} if is_erased else {"count": 3})


@pytest.mark.parametrize("world", sampled(range(6)), indirect=True)
def test_traffic_and_faults_cause_no_report(world):
    world.start("ap/1")
    random, nodes = world.random, list(world.nodes.values())
    world.message_faults = 0.02
    for step in range(120):
        if step % 15 == 0:
            world.cut = {frozenset(random.sample(list(world.nodes), 2)) for _ in range(random.randrange(3))}
        if step == 50:
            erase(nodes[0], "ann")
        node = random.choice(nodes)
        node.write(random.choice(KEYS), Editor.delete if step % 17 == 0 else random_edit(random))
        if step % 10 == 0:
            count_up(node, DocumentKey("sessions", f"ann/{step}"), ttl_s=0.5)
        node.transact(node.store.delete_expired)
        nodes[0].transact(nodes[0].engine.collect)
        world.run(0.2)
        assert not any(map(differences, nodes))


def test_progress_of_a_comparison_goes_with_its_replica(world):
    eu = world.nodes["eu/1"]
    (known,) = eu.replicator.roster.active()
    peers = (known.label(), "ap/gone for good")
    idle = next(number for number in eu.store.owned if not eu.store.owned[number].clocks)
    eu.transact(lambda: [findings.save_cursor(eu.store, idle, peer, KEY) for peer in peers])
    world.run(2)
    cursors = eu.transact(lambda: [findings.read_cursor(eu.store, idle, peer) for peer in peers])
    assert cursors == [KEY, findings.START]
