"""Reading a subject's part of each document, in short jobs."""

import json
from unittest.mock import Mock

import pytest
from pycrdt import Doc, Text

from agent.documents.api.subject_export import Exporter
from agent.documents.erasure.deletion import STEP_EVENTS
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import PARTITIONS
from agent.features.documents.extensions import EXTENSIONS
from agent.roleplay.rooms.storage.entries import write_update
from pilotfish import Update
from tests.documents.unit.erasure.stores import OWN, TAVERN, append, name_in, put, put_each, run


def exported(agent, subject="ann", cursor=""):
    """Each document's label and value, in order."""

    async def collect():
        exporter = Exporter(agent.service, agent.scanner, EXTENSIONS)
        return [document async for document in exporter.documents(list(agent.service.partitions), subject, cursor)]

    if hasattr(agent.node.store, "documents"):
        agent.node.store.documents.clear()
    documents = agent.run(collect())
    assert not any(document.etag for document in documents)
    return [(f"{document.collection}/{document.id}", json.loads(document.value)) for document in documents]


def test_an_export_has_own_values_and_the_unowned_ones_of_own_documents(serve, node):
    for subject in ("", "abe", "ann", "bob"):
        for key in (OWN, TAVERN):
            put(node, key, subject, **{f"by_{subject}": 1})
    put(node, DocumentKey("chats", "ann2"), text="another user's")
    assert exported(serve(node)) == [(OWN.label, {"by_": 1, "by_ann": 1}), (TAVERN.label, {"by_ann": 1})]


def test_a_deleted_document_is_not_exported(agent, node):
    put(node, OWN, text="secret")
    assert node.write(OWN, lambda editor: editor.delete())
    assert exported(agent) == []


def test_an_export_continues_after_a_cursor_whose_id_has_slashes(agent, node):
    put_each(node, [DocumentKey(collection, f"ann/{name}") for collection in "ab" for name in "123"])
    assert [label for label, _ in exported(agent, cursor="a/ann/2")] == ["a/ann/3", "b/ann/1", "b/ann/2", "b/ann/3"]


def test_own_documents_are_found_in_every_partition(agent, node):
    keys = sorted(DocumentKey("personas", f"{name_in(partition)}/conversations/ann/1") for partition in range(PARTITIONS))
    put_each(node, keys)
    assert [label for label, _ in exported(agent)] == [key.label for key in keys]


@pytest.mark.parametrize("events", [STEP_EVENTS + 1, 2 * STEP_EVENTS, 4 * STEP_EVENTS + 5])
def test_long_logs_are_exported_whole_and_in_order_by_short_jobs(agent, node, events):
    append(node, OWN, range(events))
    append(node, OWN, ["a", "b"], path=("notes",))
    assert node.write(OWN, Update().set("title", "Diary").splice_text("draft", insert="Dear"))
    put(node, TAVERN, "ann", seat=3)
    diary = {"messages": list(range(events)), "notes": ["a", "b"], "title": "Diary", "draft": "Dear"}
    assert exported(agent) == [(OWN.label, diary), (TAVERN.label, {"seat": 3})]
    assert max(agent.service.worker.entries_read) < 2 * STEP_EVENTS


def test_only_the_subjects_events_of_a_long_shared_log_are_exported(agent, node):
    append(node, TAVERN, ["first"], "ann")
    append(node, TAVERN, range(3 * STEP_EVENTS), "bob")
    append(node, TAVERN, ["last"], "ann")
    assert exported(agent) == [(TAVERN.label, {"messages": ["first", "last"]})]


def test_the_logs_of_documents_in_different_partitions_are_exported(agent, node):
    keys = sorted(DocumentKey("chats", name_in(partition)) for partition in range(3))
    for key in keys:
        append(node, key, [key.id], "ann")
    assert exported(agent) == [(key.label, {"messages": [key.id]}) for key in keys]


def test_small_documents_share_a_job(agent, node):
    put_each(node, [DocumentKey("chats", f"ann/{number}") for number in range(100)])
    assert len(exported(agent)) == 100
    assert len(agent.service.worker.entries_read) < 30


def test_an_export_leaves_the_threads_for_quick_scans_alone(agent, node, monkeypatch):
    put(node, TAVERN, "ann", seat=3)
    scan = Mock(wraps=agent.scanner.run)
    monkeypatch.setattr(agent.scanner, "run", scan)
    assert exported(agent) == [(TAVERN.label, {"seat": 3})]
    assert [call.kwargs["slow"] for call in scan.call_args_list] == [True]


def test_a_room_is_exported_with_readable_content(agent, node):
    key = DocumentKey("rooms", "ann/board")
    board = Doc()
    board["title"] = Text("Plans")
    run(node, lambda: write_update(node.replica(key), key, board.get_update()))
    put(node, key, name="Board")
    ((_, value),) = exported(agent)
    assert (value["content"], value["name"]) == ({"title": "Plans"}, "Board")
