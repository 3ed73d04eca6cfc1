"""Installing a snapshot, at once or in steps."""

import pytest
from msgspec.msgpack import encode

from agent.documents.crdt.entries import Entry, Kind
from agent.documents.keys import DocumentKey
from agent.documents.partitions import snapshots
from agent.documents.partitions.snapshots import StagedDocuments, install
from agent.documents.replica import ERASURES
from agent.documents.replication.core.messages import DocumentState, SnapshotEnd
from tests.documents.unit.replication.builders import clock
from tests.documents.unit.replication.stores import partition, staged_chunks, write

pytestmark = pytest.mark.usefixtures("one_partition")

STREAM = 9


def entry(sequence):
    return Entry(("a", sequence, 0), Kind.SET, ("tags",), str(sequence), encode(sequence), sequence, sequence)


def state(document, collection="notes", *, entries=(), unchanged=()):
    return DocumentState(collection, document, list(entries), list(unchanged))


def stage(node, *chunks):
    """Returns their numbers."""
    for number, states in enumerate(chunks, 1):
        partition(node).execute("INSERT INTO $snapshot_chunks VALUES ({part}?, ?, ?)", STREAM, number, encode(states))
    return list(range(1, len(chunks) + 1))


def end_of(*collections):
    return SnapshotEnd(STREAM, 0, dict.fromkeys(collections, clock(a=7)), 0)


def documents_of(node):
    return [name for (name,) in partition(node).query("SELECT id FROM $documents ORDER BY id")]


@pytest.fixture
def erasure_steps(us, monkeypatch):
    steps = []
    monkeypatch.setattr(partition(us), "on_erasure", lambda subject, before: steps.append(("erase", subject, before)))
    monkeypatch.setattr(snapshots, "scrub_log", lambda replica, subject: steps.append(("scrub", subject)))
    return steps


def test_parts_of_a_document_are_joined(us):
    first = state("a", entries=[entry(3)], unchanged=[entry(1).id])
    second = state("a", entries=[entry(4)], unchanged=[entry(2).id])
    chunks = stage(us, [first], [second, state("a", "saves")])
    whole = state("a", entries=[entry(3), entry(4)], unchanged=[entry(1).id, entry(2).id])
    assert list(StagedDocuments(partition(us), STREAM, chunks, None)) == [whole, state("a", "saves")]


@pytest.mark.parametrize(
    ("last", "following", "may_pause"),
    [
        (state("a"), state("b"), True),
        (state("b"), state("a"), True),
        (state("a"), state("a"), False),
        (state("a", "Archive"), state("b", "Archive"), True),
        (state("a"), state("a", "saves"), True),
        (state("a", ERASURES), state("a", "Archive"), True),
        (state("a", ERASURES), state("a"), True),
        (state("a", ERASURES), state("b", ERASURES), False),
    ],
)
def test_installation_pauses_neither_within_a_document_nor_within_the_erasures(us, last, following, may_pause):
    chunks = stage(us, [state("x", "first"), state("y", "first"), last], [following, state("z", "last")])
    staged = StagedDocuments(partition(us), STREAM, chunks, 3)
    list(staged)
    assert (staged.chunks_read, staged.next_collection) == ((1, following.collection) if may_pause else (1, "last"))


@pytest.mark.parametrize(("limit", "remaining"), [(0, [3, 4]), (1, [3, 4]), (2, [3, 4]), (3, [4]), (4, []), (None, [])])
def test_step_ends_at_the_first_pause_after_its_limit(us, limit, remaining):
    chunks = stage(us, [state("a")], [state("a")], [state("b")], [state("c")])
    assert install(partition(us), end_of("notes"), chunks, limit=limit) == remaining
    assert staged_chunks(us) == [(STREAM, number) for number in remaining]


def test_step_that_ends_within_a_chunk_leaves_only_whole_documents(us):
    chunks = stage(us, [state("a")], [state("a"), state("b")], [state("b")])
    remaining = install(partition(us), end_of("notes"), chunks, limit=1)
    assert list(StagedDocuments(partition(us), STREAM, remaining, None)) == [state("b")]


def test_clock_advances_with_the_last_document_of_its_collection(world, us):
    replica = partition(us)
    end = end_of("chats", "notes", "saves", "unchanged")
    chunks = stage(us, [state("a", "chats"), state("b")], [state("c"), state("d", "saves")])
    remaining = install(replica, end, chunks, limit=2)
    assert documents_of(us) == ["a", "b"]
    assert [replica.clock(name) for name in end.clocks] == [clock(a=7), clock(), clock(), clock()]
    assert (replica.installs, world.stats.snapshots) == (0, 0)
    install(replica, end, remaining, limit=2, began_at=0)
    assert documents_of(us) == ["a", "b", "c", "d"]
    assert replica.clocks == end.clocks
    assert (replica.installs, world.stats.snapshots) == (1, 1)


def test_clock_of_a_finished_collection_advances_whatever_its_name(us):
    chunks = stage(us, [state("a", "saves")], [state("b")])
    install(partition(us), end_of("saves", "notes"), chunks, limit=1)
    assert partition(us).clocks == {"saves": clock(a=7)}


def test_collection_that_has_caught_up_meanwhile_is_skipped(us):
    install(partition(us), end_of("notes"), [])
    chunks = stage(us, [state("a"), state("b", "saves")])
    install(partition(us), end_of("notes", "saves"), chunks)
    assert documents_of(us) == ["b"]


def test_documents_beyond_one_prefetch_are_installed(us, monkeypatch):
    monkeypatch.setattr(snapshots, "PREFETCH_DOCUMENTS", 2)
    chunks = stage(us, [state(name, entries=[entry(1)]) for name in "abc"])
    install(partition(us), end_of("notes"), chunks)
    assert [list(partition(us).document(DocumentKey("notes", name)).entries) for name in "abc"] == [[entry(1).id]] * 3


def test_new_erasures_are_carried_out_and_then_scrubbed_from_the_log(us, erasure_steps):
    write(us, "earlier", collection=ERASURES)
    chunks = stage(us, [state("zoe", ERASURES), state("a", "Archive"), state("b")])
    install(partition(us), end_of(ERASURES, "Archive", "notes"), chunks)
    assert erasure_steps == [("erase", "zoe", {partition(us).origin: 1}), ("scrub", "zoe")]


def test_last_step_scrubs_the_erasures_of_earlier_steps(us, erasure_steps):
    end = end_of(ERASURES, "notes")
    chunks = stage(us, [state("zoe", ERASURES)], [state("a")])
    remaining = install(partition(us), end, chunks, limit=1)
    assert erasure_steps == [("erase", "zoe", {})]
    install(partition(us), end, remaining, began_at=0)
    assert erasure_steps[1:] == [("scrub", "zoe")]
