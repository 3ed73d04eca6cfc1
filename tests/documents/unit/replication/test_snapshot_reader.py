"""A snapshot holds what the peer lacks, in chunks of bounded size."""

from unittest.mock import Mock

import pytest
from msgspec.msgpack import decode

from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES
from agent.documents.replication import snapshot_reader
from agent.documents.replication.core.messages import DocumentState
from agent.documents.replication.snapshot_reader import ENTRY_ID_BYTES, SnapshotReader
from pilotfish import Update
from tests.documents.unit.replication.stores import partition, write

pytestmark = pytest.mark.usefixtures("one_partition")


def read(node, seen=None, excluded=()):
    """The cut and the chunks."""
    cut, *chunks = SnapshotReader(partition(node), seen or {}, frozenset(excluded)).read()
    return cut, [decode(chunk, type=list[DocumentState]) for chunk in chunks]


def names(chunks):
    return [[state.document for state in chunk] for chunk in chunks]


def write_fields(node, document, count):
    update = Update()
    for number in range(count):
        update.set(f"field-{number}", number)
    return node.write(DocumentKey("notes", document), update)


def test_snapshot_leaves_out_collections_that_are_current_or_excluded(eu):
    for collection in ("notes", "private", "saves"):
        write(eu, collection=collection)
    cut, chunks = read(eu, {"saves": {partition(eu).origin: 1}}, ["private"])
    assert cut.clocks == {"notes": partition(eu).clocks["notes"]}
    assert [state.collection for chunk in chunks for state in chunk] == ["notes"]


def test_erasures_go_first(eu):
    for collection in ("notes", ERASURES, "Archive"):
        write(eu, collection=collection)
    _, chunks = read(eu)
    assert [chunk[0].collection for chunk in chunks] == [ERASURES, "Archive", "notes"]


def test_freed_memory_is_returned_once_for_a_whole_snapshot(eu, monkeypatch):
    monkeypatch.setattr(snapshot_reader, "trim_heap", Mock())
    for collection in ("notes", "saves"):
        write(eu, collection=collection)
    read(eu)
    snapshot_reader.trim_heap.assert_called_once_with()


def test_nothing_is_read_without_a_cut(eu, monkeypatch):
    write(eu)
    monkeypatch.setattr(partition(eu), "cut", lambda reader: None)
    assert list(SnapshotReader(partition(eu), {}, frozenset()).read()) == []


def test_entries_that_the_peer_has_are_only_named(eu):
    write(eu, "unchanged")
    old = [write(eu, field=field).adds[0].id for field in ("first", "second")]
    new = write(eu, field="third")
    other = write(eu, "A")
    _, chunks = read(eu, {"notes": {partition(eu).origin: 3}})
    assert chunks == [[DocumentState("notes", "A", other.adds, []), DocumentState("notes", "a", new.adds, old)]]


def test_large_entries_are_sent_whole_and_share_a_chunk(eu):
    changes = [write(eu, name, name * 20_000) for name in "ab"]
    _, chunks = read(eu)
    assert chunks == [[DocumentState("notes", item.document, item.adds, []) for item in changes]]


def test_ranges_cover_every_document_once(eu, monkeypatch):
    monkeypatch.setattr(snapshot_reader, "RANGE_DOCUMENTS", 3)
    for name in "gfedcba":
        write(eu, name)
    assert names(read(eu)[1]) == [["a", "b", "c"], ["d", "e", "f"], ["g"]]


@pytest.mark.parametrize("page_entries", [1, 2, 3, 4, 9, 10])
def test_pages_cover_every_entry_once(eu, monkeypatch, page_entries):
    monkeypatch.setattr(snapshot_reader, "PAGE_ENTRIES", page_entries)
    changes = [write_fields(eu, name, count) for name, count in (("a", 1), ("b", 5), ("c", 1), ("d", 2))]
    _, chunks = read(eu)
    assert chunks == [[DocumentState("notes", item.document, item.adds, []) for item in changes]]


def test_document_without_entries_is_sent_so_that_the_peer_removes_its_own(eu):
    changes = [write(eu, name) for name in "abc"]
    partition(eu).execute("DELETE FROM $entries WHERE document = 'b'")
    eu.store.commit()
    (chunk,) = read(eu)[1]
    assert [(state.document, state.entries) for state in chunk] == [("a", changes[0].adds), ("b", []), ("c", changes[2].adds)]


def test_large_document_continues_in_the_next_chunk(eu, monkeypatch):
    monkeypatch.setattr(snapshot_reader, "CHUNK_BYTES", 1)
    written = write_fields(eu, "a", 3)
    assert read(eu)[1] == [[DocumentState("notes", "a", [entry], [])] for entry in written.adds]


@pytest.mark.parametrize(("spare", "counts"), [(0, [2, 2, 1]), (1, [3, 2])])
def test_named_entries_count_towards_the_size_of_a_chunk(eu, monkeypatch, spare, counts):
    monkeypatch.setattr(snapshot_reader, "CHUNK_BYTES", 2 * ENTRY_ID_BYTES + spare)
    write_fields(eu, "a", 5)
    write(eu)
    _, chunks = read(eu, {"notes": {partition(eu).origin: 1}})
    assert [len(state.unchanged) for (state,) in chunks] == counts


def test_document_with_more_entries_than_a_page_is_sent_completely(eu):
    def set_fields(editor):
        for number in range(snapshot_reader.PAGE_ENTRIES + 1):
            editor.set((f"field-{number}",), number)

    written = eu.write(DocumentKey("notes", "a"), set_fields)
    _, chunks = read(eu)
    assert [entry for (state,) in chunks for entry in state.entries] == written.adds
