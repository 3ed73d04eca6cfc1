"""Old erasure records shrink to one archive row, and still do everything that they did."""

import tracemalloc
from unittest.mock import Mock

import pytest

from agent.backup import store_reader
from agent.documents.erasure import archive, recent
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Write
from agent.documents.storage.sqlite import FILE_NAME
from agent.documents.stored_names import FlagPrefix
from agent.documents.subjects import external
from pilotfish import Update
from tests.documents.sim.test_collection import run
from tests.documents.sim.test_replication import erase, pending
from tests.documents.sim.world import World
from tests.documents.unit.erasure.stores import request_erasure

KEY = DocumentKey("notes", "tavern")


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr(archive, "PAGE_ROWS", 1)
    with World(tmp_path, shared=("us",), history=1.0) as world:
        for name in ("eu/1", "us/1"):
            world.start(name)
        world.run(1)
        yield world


def row_counts(node):
    """Of the records that are documents, and of the archive."""
    documents = node.database.query("SELECT 1 FROM partition_documents WHERE collection = ?", ERASURES)
    return len(documents), len(node.database.query("SELECT 1 FROM partition_terms WHERE name = ?", archive.NAME))


def records(node):
    key = DocumentKey(ERASURES, "zoe")
    return node.transact(lambda: {number: node.store.replica(number).document(key).entries for number in node.store.owned})


def test_archived_record_reads_the_same_and_can_be_repeated(world):
    eu, us = world.nodes.values()
    for _ in range(2):
        us.write(KEY, Update().set("text", "secret"), subject="zoe")
        erased_at = world.now
        erase(eu, "zoe")
        world.run(1)
        before = records(eu)
        run(world, 1)
        assert row_counts(eu) == row_counts(us) == (1, 1)
        assert records(eu) == records(us) == before
        assert us.read(KEY) == {} and not pending(eu, "zoe")
        assert us.transact(lambda: recent.erased_since(us.replica(KEY), "zoe", 1.0)) == erased_at
    assert eu.database.query("SELECT format FROM replica") == [(602,)]


def test_record_that_changes_in_a_few_partitions_at_a_time_keeps_one_row(world):
    eu, us = world.nodes.values()
    erase(eu, "zoe")
    run(world, 2)
    for partition in (3, 4):
        request_erasure(eu, "zoe", partition)
        world.run(0.6)
        before = records(eu)
        run(world, 2)
        assert row_counts(eu) == row_counts(us) == (1, 1)
        assert records(eu) == records(us) == before


def test_restored_replica_erases_what_only_it_held_and_spares_later_writes(world):
    eu, us = world.nodes.values()
    world.isolate("us/1")
    us.write(KEY, Update().set("old", "secret"), subject="zoe")
    restore = world.take_standby("us")
    for subject in ("ann", "zoe"):
        erase(eu, subject)
    eu.write(KEY, Update().set("new", "welcome back"), subject="zoe")
    run(world, 5)
    assert row_counts(eu) == (2, 2) and not eu.database.query("SELECT 1 FROM partition_changes")
    restore()
    world.heal(12)
    assert eu.read(KEY) == us.read(KEY) == {"new": "welcome back"}
    assert records(eu) == records(us) and not pending(eu, "zoe")


def test_snapshot_unpacks_only_the_records_that_the_peer_lacks(world, monkeypatch):
    eu = world.nodes["eu/1"]
    erase(eu, "ann")
    run(world, 2)
    seen = eu.store.replica(7).clock(ERASURES).seen
    erase(eu, "zoe")
    run(world, 2)
    monkeypatch.setattr(archive, "unpack", Mock(wraps=archive.unpack))
    assert [list(page) for page in archive.pages(eu.database.query, 7, seen)] == [[], ["zoe"]]
    assert archive.unpack.call_count == 1
    assert [list(page) for page in archive.pages(eu.database.query, 7)] == [["ann"], ["zoe"]]


def test_page_keeps_only_its_own_partitions_copy_in_memory(world):
    eu = world.nodes["eu/1"]
    erase(eu, "zoe")
    run(world, 2)
    tracemalloc.start()
    try:
        (page,) = archive.pages(eu.database.query, 7)
        held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, archive.__file__)])
    finally:
        tracemalloc.stop()
    own_bytes = sum(map(len, page["zoe"].entries))
    assert max(trace.size for trace in held.traces) < 2 * own_bytes


def test_owners_read_each_others_rows(world):
    eu, us = world.nodes.values()
    world.start("us/2")
    world.run(1)
    erase(eu, "zoe")
    run(world, 4)
    assert row_counts(us) == (1, 2)
    world.crash("us/2")
    world.run(5)
    assert records(us) == records(eu)


def test_store_archives_without_an_operators_order(world):
    eu = world.nodes["eu/1"]
    eu.transact(lambda: eu.store.clear_flag(FlagPrefix.ARCHIVES_ERASURES))
    erase(eu, "zoe")
    run(world, 2)
    assert row_counts(eu) == (1, 1)


def test_restoring_a_backup_does_not_repeat_an_archived_erasure(world):
    eu = world.nodes["eu/1"]
    erase(eu, "zoe")
    with store_reader.of_file(eu.database.folder / FILE_NAME) as reader:
        listed = reader.installation().erasures
    run(world, 2)
    assert row_counts(eu) == (1, 1)
    later = {erased: at + 0.001 for erased, at in listed.items()}
    with store_reader.of_file(eu.database.folder / FILE_NAME) as reader:
        assert reader.installation().erasures == listed != {}
        assert (reader.lacking(listed), reader.lacking(later)) == ({}, later)


def test_external_store_gets_the_newest_erasure_first_and_then_the_old_ones(world, monkeypatch):
    monkeypatch.setattr(external, "RECORDS_MAX", 1)
    eu = world.nodes["eu/1"]
    for subject in ("ann", "bob", "cy", "zoe"):
        erase(eu, subject)
    scenes = external.Report(external.ExternalStore("scenes", ""), holds_data=True)
    stores = external.ExternalStores(Mock(), None)
    found = []
    for _ in range(12):
        for due in eu.transact(lambda: stores._due(scenes, eu.store.replica(0))):
            found.append(due.subject)
            done = Write(lambda editor, due=due: editor.set(("external", "scenes"), due.requests))
            eu.transact(lambda due=due, done=done: eu.store.replica(0).write(DocumentKey(ERASURES, due.subject), done))
    assert found == ["zoe", "ann", "bob", "cy"]
