"""Stripping removed and overwritten values from the change log."""

from unittest.mock import Mock

import pytest
from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Kind
from agent.documents.erasure import scrubbing
from agent.documents.erasure.removal import STEP_COST
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Write, decode_change
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.ownership import indexing_conversation
from pilotfish import Update
from tests.documents.unit.erasure.stores import HOME, LOG, OWN, TAVERN, count_rows, put, put_each, run, setting


def scrub(node, subject="ann"):
    """The cost of each piece of work."""
    return run(node, lambda: list(scrubbing.scrub_subject(node.store.replica(HOME), subject)))


def logged(node, key):
    replica = node.store.replica(HOME)
    select = "SELECT data FROM $changes WHERE {scope} AND collection = ? AND document = ? ORDER BY revision"
    return [decode_change(data) for (data,) in run(node, lambda: replica.query(select, *key))]


def values_of(change):
    return [entry.value for entry in change.adds]


def overwrite(node, keys, subject="", value="secret"):
    put_each(node, keys, subject, value)
    put_each(node, keys, "", "current")


def test_only_the_subjects_former_values_are_scrubbed(node):
    overwrite(node, [DocumentKey("chats", "ann"), OWN])
    overwrite(node, [TAVERN], "ann")
    overwrite(node, [DocumentKey("notes", TAVERN.id)], "bob", "kept")
    scrub(node)
    assert [count_rows(node, "changes", text) for text in ("secret", "current", "kept")] == [0, 4, 1]


def test_a_change_with_several_subjects_keeps_its_live_entries(node):
    def edit(editor):
        for subject in ("ann", "bob", "cy"):
            editor.append(LOG, subject, subject, subject)

    assert node.write(TAVERN, edit)
    assert node.write(TAVERN, lambda editor: editor.drop(editor.document.find_event(LOG, "ann")))
    scrub(node)
    assert values_of(logged(node, TAVERN)[0]) == [b'"bob"', b'"cy"']


def test_the_effects_of_a_request_go_with_its_values(node):
    assert node.write(OWN, Update().increment("gold", 7), request="key").effects
    assert node.write(OWN, Editor.delete)
    scrub(node)
    increment, _ = logged(node, OWN)
    assert (increment.adds, increment.effects) == ([], [])


def test_a_replaced_tombstone_stays_for_the_replicas_that_are_behind(node):
    for _ in range(2):
        assert node.write(OWN, Update().increment("gold", 7))
        assert node.write(OWN, Editor.delete)
    scrub(node)
    assert [[entry.kind for entry in change.adds] for change in logged(node, OWN)] == [[], [Kind.TOMBSTONE]] * 2


def test_a_change_with_nothing_to_strip_is_not_rewritten(node, monkeypatch):
    for _ in range(2):
        assert node.write(OWN, Editor.delete)
    put(node, OWN, text="current")
    monkeypatch.setattr(node.store.replica(HOME), "rewrite_change", None)
    assert scrub(node)


@pytest.mark.parametrize(("collection", "remaining"), [(ERASURES, 1), ("Chats", 0), ("chats", 0)])
def test_only_the_record_of_erasures_keeps_its_history(node, collection, remaining):
    overwrite(node, [DocumentKey(collection, "ann")])
    scrub(node)
    assert count_rows(node, "changes") == remaining


@pytest.mark.parametrize(("origin", "ahead", "remaining"), [("", 0, 0), ("", 1, 1), ("unknown", -1, 1)])
def test_a_change_that_is_not_applied_yet_keeps_its_values(node, origin, ahead, remaining):
    overwrite(node, [OWN])
    first, last = logged(node, OWN)
    sequence = last.sequence + ahead
    change = replace(first, origin=origin or first.origin, sequence=sequence, adds=[replace(first.adds[0], id=("other", 9, 9))])
    run(node, lambda: node.store.replica(HOME).rewrite_change(1, encode(change)))
    scrub(node)
    assert count_rows(node, "changes") == remaining


def test_every_conversation_of_the_subject_is_scrubbed(node):
    keys = [ids.spread(ids.conversation_id("inn", f"ann/{number}"), "ann") for number in range(2 * scrubbing.GROUP_DOCUMENTS + 1)]
    replica = node.store.replica(HOME)

    def write_secrets():
        for key in keys:
            replica.write(key, Write(indexing_conversation(key, setting("text", "secret"))))

    run(node, write_secrets)
    put_each(node, keys, value="current")
    scrub(node)
    assert count_rows(node, "changes") == 0


@pytest.mark.parametrize("changes", [4, 5, 6, 11, 12, 13])
def test_every_change_is_found_when_they_exceed_one_statement(node, monkeypatch, changes):
    monkeypatch.setattr(scrubbing, "FIND_ROWS", 5)
    put_each(node, [TAVERN], value="first")
    put_each(node, [TAVERN] * changes, "ann")
    node.database.query("DELETE FROM partition_entries")
    node.store.documents.clear()
    scrub(node)
    assert count_rows(node, "changes") == 0


def scrubbed_per_step(node):
    """Group the pieces of work as an erasure does."""
    replica = node.store.replica(HOME)
    rewritten = []
    replica.rewrite_change = lambda position, data: rewritten.append(position)

    def run_steps():
        steps = []
        spent = 0
        for cost in scrubbing.scrub_subject(replica, "ann"):
            spent += cost
            if spent >= STEP_COST:
                steps.append(len(rewritten) - sum(steps))
                spent = 0
        return [*steps, len(rewritten) - sum(steps)]

    return run(node, run_steps)


def test_many_changes_are_scrubbed_once_each_and_some_at_a_time(node):
    put_each(node, [OWN] * 101, "ann")
    steps = scrubbed_per_step(node)
    assert sum(steps) == 100
    assert max(steps) <= scrubbing.GROUP_CHANGES
    assert len(steps) <= 10


def test_a_handful_of_changes_are_scrubbed_in_one_step(node):
    put_each(node, [OWN] * 8, "ann")
    assert scrubbed_per_step(node) == [7]


def test_a_handful_of_conversations_are_scrubbed_in_one_step(node):
    put_each(node, [DocumentKey("personas", ids.conversation_id("inn", f"ann/{number}")) for number in range(8)])
    assert len(scrubbed_per_step(node)) == 1


def test_a_search_through_other_users_changes_is_divided_into_steps(node, monkeypatch):
    monkeypatch.setattr(scrubbing, "FIND_ROWS", 2)
    put_each(node, [TAVERN] * 2, "ann")
    put_each(node, [DocumentKey("notes", TAVERN.id)] * 100, "bob")
    assert len(scrubbed_per_step(node)) > 2


def test_a_subject_with_few_changes_needs_no_search_through_the_log(node, monkeypatch):
    monkeypatch.setattr(scrubbing, "FIND_ROWS", 3)
    put_each(node, [TAVERN] * 2, "ann")
    put_each(node, [DocumentKey("notes", TAVERN.id)] * 100, "bob")
    assert scrubbed_per_step(node) == [1]


def test_live_changes_need_no_statement_of_their_own(node):
    put_each(node, [DocumentKey("chats", f"ann/{number}") for number in range(40)])
    replica = node.store.replica(HOME)
    replica.query = Mock(wraps=replica.query)
    scrub(node)
    assert replica.query.call_count < 20


def test_large_changes_are_scrubbed_a_few_at_a_time(node):
    put_each(node, [OWN] * 10, "ann", "x" * (scrubbing.GROUP_BYTES // 3))
    assert [count for count in scrubbed_per_step(node) if count] == [3, 3, 3]


def test_one_document_can_be_scrubbed_alone(node):
    overwrite(node, [OWN])
    overwrite(node, [TAVERN], value="kept")
    run(node, lambda: scrubbing.scrub_document(node.store.replica(HOME), OWN.id))
    assert (count_rows(node, "changes"), count_rows(node, "changes", "kept")) == (0, 1)
