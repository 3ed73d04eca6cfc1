"""Large deletions and erasures go in small steps, survive crashes, and spare what is written after them."""

from itertools import pairwise

import pytest

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.partial import Selection
from agent.documents.erasure import deletion, recent, records, scrubbing, sweeper
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from pilotfish import Update
from tests.documents.sim.world import World

OWN = DocumentKey("chats", "ann/1")
SHARED = DocumentKey("chats", "tavern")
LOG = ("messages",)
EVENTS = 800


@pytest.fixture
def world(tmp_path):
    with World(tmp_path) as world:
        for name in ("eu/1", "us/1"):
            world.start(name)
        world.run(1)
        yield world


def fill(node, key, subject):
    for first in range(0, EVENTS, 100):
        names = [f"m{number}" for number in range(first, first + 100)]

        def append(editor, names=names):
            for name in names:
                editor.append(LOG, "secret", name)

        node.write(key, append, subject=subject, selection=Selection().add(LOG, keys=names))


def delete(node, key):
    assert node.transact(lambda: deletion.delete(node.replica(key), key, Write(Editor.delete)))


def erase(node):
    others = node.replicator.roster.active()
    assert node.transact(lambda: [records.request_erasure(replica, "ann", others) for replica in node.store.replicas()])


def is_confirmed(node):
    others = node.replicator.roster.active()
    return not any(replica.erasing or records.unconfirmed(replica, "ann", others) for replica in node.store.replicas())


def secrets_in(node, table):
    return node.database.query(f"SELECT count(*) FROM partition_{table} WHERE instr(data, ?)", b"secret")[0][0]


@pytest.mark.parametrize("remove", [lambda node: delete(node, OWN), erase], ids=["deletion", "erasure"])
def test_no_step_loads_much_of_a_long_log(world, remove):
    eu = world.nodes["eu/1"]
    fill(eu, OWN, "")
    totals = [eu.database.entries_read]
    remove(eu)
    while eu.store.has_removals:
        totals.append(eu.database.entries_read)
        eu.transact(lambda: sweeper.step(eu.store))
    assert secrets_in(eu, "entries") == 0
    assert max(later - earlier for earlier, later in pairwise(totals)) < 3 * deletion.STEP_EVENTS


def test_deletion_shows_at_once_and_ends_without_its_origin(world):
    eu, us = world.nodes.values()
    fill(eu, OWN, "")
    eu.write(OWN, Update().set("title", "secret"))
    world.run(1)
    delete(eu, OWN)
    assert eu.read(OWN) == {}
    world.run(0.2)
    assert secrets_in(us, "entries")
    assert us.read(OWN) == {}
    world.crash("eu/1")
    world.run(3)
    assert secrets_in(us, "entries") == 0
    us.write(OWN, Update().append("messages", "again"))
    eu = world.start("eu/1")
    world.run(4)
    assert eu.read(OWN) == us.read(OWN) == {"messages": ["again"]}
    assert eu.rows() == us.rows()


def test_a_long_log_of_changes_is_scrubbed_in_steps(world, monkeypatch):
    monkeypatch.setattr(scrubbing, "FIND_ROWS", 20)
    eu = world.nodes["eu/1"]
    for number in range(400):
        eu.write(OWN, Update().set("text", f"secret {number}"), subject="ann")
    totals = [eu.database.rows_read]
    erase(eu)
    while eu.store.has_removals:
        totals.append(eu.database.rows_read)
        eu.transact(lambda: sweeper.step(eu.store))
    assert secrets_in(eu, "changes") == 0
    assert max(later - earlier for earlier, later in pairwise(totals)) < 400


def test_recent_erasures_are_found_beyond_those_in_memory(world, monkeypatch):
    monkeypatch.setattr(recent, "SUBJECTS_MAX", 2)
    eu = world.nodes["eu/1"]
    replica = eu.replica(OWN)
    began = world.now

    def erased_since(subject, time):
        return eu.transact(lambda: recent.erased_since(replica, subject, time))

    for subject in ("ann", "bob", "cy"):
        assert erased_since(subject, began) is None
        eu.transact(lambda subject=subject: records.request_erasure(replica, subject, []))
    assert erased_since("ann", began) == erased_since("cy", began) == began
    assert erased_since("cy", began + 1) is None


def test_erasure_continues_through_crashes_and_spares_later_writes(world):
    eu, us = world.nodes.values()
    fill(eu, OWN, "")
    fill(eu, SHARED, "ann")
    eu.write(SHARED, Update().append("messages", "from bob"), subject="bob")
    world.run(1)
    erase(eu)
    last = f"m{EVENTS - 1}"
    eu.write(SHARED, lambda editor: editor.replace_event(editor.document.find_event(LOG, last)[0], "edited secret", "ann"))
    world.run(0.4)
    for key in (OWN, SHARED):
        eu.write(key, Update().append("messages", "later"), subject="ann")
    assert secrets_in(eu, "entries")
    assert not is_confirmed(eu)
    world.crash("eu/1")
    eu = world.start("eu/1")
    world.commit_failures = 0.2
    world.run(2)
    world.heal(10)
    for node in (eu, us):
        assert is_confirmed(node)
        assert node.read(OWN) == {"messages": ["later"]}
        assert node.read(SHARED) == {"messages": ["from bob", "later"]}
        assert secrets_in(node, "changes") == 0
