"""Deleting a document, in steps if it has a long log."""

import pytest

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Kind
from agent.documents.erasure import deletion
from agent.documents.erasure.deletion import STEP_BYTES, STEP_EVENTS
from agent.documents.replica import Write
from pilotfish import Update
from tests.documents.unit.erasure.stores import OWN, Index, append, count_rows, damage, finish, put, run, step


def delete(node):
    return run(node, lambda: deletion.delete(node.replica(OWN), OWN, Write(Editor.delete)))


def stored_entries(node):
    return run(node, lambda: list(node.replica(OWN).document(OWN).entries.values()))


@pytest.mark.parametrize("events", [0, 1, STEP_EVENTS])
def test_a_short_document_is_deleted_at_once(node, events):
    put(node, OWN, title="secret")
    append(node, OWN, ["secret"] * events)
    delete(node)
    assert count_rows(node, "entries") == 0
    assert [entry.path for entry in stored_entries(node)] == [()]


def test_a_long_document_disappears_at_once_and_ends_as_one_tombstone(node):
    put(node, OWN, title="secret")
    append(node, OWN, ["secret"] * (3 * STEP_EVENTS + 9))
    append(node, OWN, ["secret"], path=("notes",))
    node.store.documents.clear()
    change = delete(node)
    assert node.read(OWN) == {}
    assert len(change.removes) == STEP_EVENTS
    node.world.now += 5
    removed_per_step = finish(node, lambda: count_rows(node, "entries"))
    assert [removed for removed in removed_per_step if removed] == [STEP_EVENTS, STEP_EVENTS, 11]
    assert [(entry.kind, entry.path, entry.since) for entry in stored_entries(node)] == [(Kind.TOMBSTONE, (), change.stamp)]


@pytest.mark.parametrize(("event_bytes", "per_step"), [(STEP_BYTES // 3 - 1000, 3), (STEP_BYTES + 1000, 1)])
def test_large_events_go_a_few_at_a_time(node, event_bytes, per_step):
    append(node, OWN, ["secret".ljust(event_bytes)] * (2 * per_step + 1))
    assert len(delete(node).removes) == per_step
    assert max(finish(node, lambda: count_rows(node, "entries"))) == per_step
    assert count_rows(node, "entries") == 0


def test_a_deletion_spares_the_events_that_another_region_appends_later(node):
    append(node, OWN, ["secret"] * 4 * STEP_EVENTS)
    delete(node)
    node.world.now += 1
    append(node, OWN, ["later"] * 2 * STEP_EVENTS)
    finish(node)
    assert node.read(OWN) == {"messages": ["later"] * 2 * STEP_EVENTS}


def test_a_second_deletion_covers_what_arrived_during_the_first(node):
    append(node, OWN, ["secret"] * (STEP_EVENTS + 1))
    delete(node)
    put(node, OWN, title="secret")
    delete(node)
    finish(node)
    assert [entry.path for entry in stored_entries(node)] == [()]


def test_an_index_is_dropped_before_the_events(node):
    append(node, OWN, ["secret"] * 2 * STEP_EVENTS)
    delete(node)
    node.store.extensions = [Index(0), Index(2)]
    assert finish(node, lambda: count_rows(node, "entries"))[:3] == [0, 0, STEP_EVENTS]


def test_a_document_with_a_damaged_row_can_be_deleted(node):
    assert node.write(OWN, Update().set("title", "damaged").set("text", "secret"))
    damage(node, "damaged")
    delete(node)
    assert count_rows(node, "entries") == count_rows(node, "entries", "damaged") == 0


def test_a_row_that_is_damaged_during_the_deletion_goes_too(node):
    put(node, OWN, title="damaged")
    append(node, OWN, ["secret"] * 3 * STEP_EVENTS)
    delete(node)
    step(node)
    damage(node, "damaged")
    finish(node)
    assert count_rows(node, "entries") == count_rows(node, "entries", "damaged") == 0
