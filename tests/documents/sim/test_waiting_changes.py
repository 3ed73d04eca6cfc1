"""A change that waits for another owner's partition costs little until it can be applied."""

from functools import partial
from itertools import count

import pytest

from agent.documents.keys import DocumentKey
from agent.documents.partitions.leases import Candidate
from agent.documents.partitions.store import APPLY_BATCH, POLL_MAX_S
from pilotfish import Update
from tests.documents.sim.world import World


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.documents.sim.world.Candidate", partial(Candidate, has_readers=False))
    with World(tmp_path, shared=("us",)) as world:
        for name in ("eu/1", "us/1", "us/2"):
            world.start(name)
        world.run(3)
        yield world


def key_of(node):
    keys = (DocumentKey("notes", f"note-{number}") for number in count())
    return next(key for key in keys if key.partition in node.store.owned)


def owners_of_effect_and_cause(world):
    """The leader owns the effect, so that it stays in touch while the other owner is cut off."""
    return sorted((world.nodes["us/1"], world.nodes["us/2"]), key=lambda node: not node.replicator.active)


def write_effect_of_a_late_cause(world):
    eu = world.nodes["eu/1"]
    waiting, late = owners_of_effect_and_cause(world)
    world.cut.add(frozenset((eu.name, late.name)))
    eu.write(key_of(late), Update().set("n", 1))
    eu.write(key_of(waiting), Update().set("n", 2))
    world.run(0.2)


def test_its_document_is_loaded_once_when_the_cause_has_arrived(world, monkeypatch):
    waiting, _ = owners_of_effect_and_cause(world)
    key = key_of(waiting)
    loaded = []
    read_batch = waiting.database.read_batch

    def note(lookup):
        loaded.extend(document[2] for document in lookup.documents)
        return read_batch(lookup)

    monkeypatch.setattr(waiting.database, "read_batch", note)
    write_effect_of_a_late_cause(world)
    world.run(1)
    assert waiting.replica(key).inbox
    assert loaded == []
    world.heal()
    assert not waiting.replica(key).inbox
    assert loaded == [key.id]
    assert waiting.read(key) == {"n": 2}


def test_a_request_does_not_load_the_documents_of_a_backlog_that_cannot_be_applied(world, monkeypatch):
    waiting, _ = owners_of_effect_and_cause(world)
    key = key_of(waiting)
    write_effect_of_a_late_cause(world)
    for _ in range(APPLY_BATCH):
        world.nodes["eu/1"].write(key, Update().increment("visits", 1))
    world.run(1)
    loaded = []
    read_batch = waiting.database.read_batch

    def note(lookup):
        loaded.extend(document[2] for document in lookup.documents)
        return read_batch(lookup)

    monkeypatch.setattr(waiting.database, "read_batch", note)
    waiting.write(DocumentKey("drafts", f"{key.id}/draft"), Update().set("n", 1))
    assert loaded == [f"{key.id}/draft"]
    world.heal()
    assert waiting.read(key) == {"n": 2, "visits": APPLY_BATCH}


def test_only_a_replica_with_readers_polls_between_its_heartbeats(world):
    waiting, _ = owners_of_effect_and_cause(world)
    write_effect_of_a_late_cause(world)
    waiting.read(key_of(waiting))
    assert waiting.engine.next_poll_s >= POLL_MAX_S
    waiting.replicator.readers_until = float("inf")
    waiting.read(key_of(waiting))
    assert waiting.engine.next_poll_s < POLL_MAX_S
