"""Continuing the unfinished deletions and erasures."""

from agent.documents.crdt.editor import Editor
from agent.documents.erasure import deletion
from agent.documents.keys import DocumentKey
from agent.documents.partitions.partition import Partition
from agent.documents.replica import Write
from tests.documents.unit.erasure.stores import OWN, append, count_rows, finish, request_erasure, restart, run, step

EVENTS = ["secret"] * 2 * deletion.STEP_EVENTS


def test_deletions_and_erasures_continue_after_a_restart(node):
    deleted = DocumentKey("chats", "bob/1")
    for key in (OWN, deleted):
        append(node, key, EVENTS)
    request_erasure(node)
    run(node, lambda: deletion.delete(node.replica(deleted), deleted, Write(Editor.delete)))
    node = restart(node)
    finish(node)
    assert count_rows(node, "entries") == 0


def test_an_erasure_waits_while_a_snapshot_is_being_installed(node, monkeypatch):
    append(node, OWN, EVENTS)
    request_erasure(node)
    remaining = count_rows(node, "entries")
    with monkeypatch.context() as patch:
        patch.setattr(Partition, "is_merging", True)
        step(node)
    assert count_rows(node, "entries") == remaining > 0
    finish(node)
    assert count_rows(node, "entries") == 0
