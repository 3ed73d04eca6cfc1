"""A sender serves a subscription from the log where it can, and otherwise from a snapshot."""

import zlib
from concurrent.futures import Future

import pytest
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from agent.documents.crdt.entries import Change
from agent.documents.replication import sender as sender_module
from agent.documents.replication.core import partitions
from agent.documents.replication.core.messages import Changes, SnapshotChunk, SnapshotEnd, Subscribe
from agent.documents.replication.sender import Sender
from tests.documents.unit.replication.builders import change, clock
from tests.documents.unit.replication.stores import decode_message, drop_from_log, partition, write

pytestmark = pytest.mark.usefixtures("one_partition")

STREAM = 9


def sender_of(node, seen=None, *, region="eu", excluded=(), snapshotting=None):
    request = Subscribe(STREAM, seen or {}, list(excluded))
    return Sender(partition(node), region, request, set() if snapshotting is None else snapshotting)


def drain(sender):
    messages = []
    for _ in range(50):
        if not sender.has_work:
            return messages
        if data := sender.next_message():
            messages.append(decode_message(data))
    pytest.fail("the sender never finishes")


def batches(messages):
    """The changes in each message, from the start of the stream."""
    inflate = zlib.decompressobj(0)
    return [decode(inflate.decompress(message.data), type=list[Change]) for message in messages]


def kinds(messages):
    return [type(message) for message in messages]


def write_many(node, count):
    return [write(node, value=number) for number in range(count)]


def in_snapshot(node, snapshotting):
    """A sender that has just begun to read a snapshot."""
    sender = sender_of(node, snapshotting=snapshotting)
    sender.next_message()
    sender.next_message()
    return sender


@pytest.fixture
def trimmed(eu):
    """Its only change has left the log."""
    write(eu)
    drop_from_log(eu, 1)
    return eu


@pytest.mark.parametrize("held", range(5))
def test_peer_gets_exactly_the_changes_that_it_lacks(eu, held):
    changes = write_many(eu, 5)
    drop_from_log(eu, *range(1, held + 1))
    assert batches(drain(sender_of(eu, {"notes": {partition(eu).origin: held}}))) == [changes[held:]]


@pytest.mark.parametrize("held", [1, 2])
def test_peer_that_is_not_behind_needs_no_log(trimmed, held):
    assert drain(sender_of(trimmed, {"notes": {partition(trimmed).origin: held}})) == []


def test_every_origin_is_checked_for_missing_changes(eu):
    partition(eu).begin()
    for origin in "abc":
        remote = change(origin, 1)
        partition(eu).accept(remote, encode(remote))
    eu.store.commit()
    assert batches(drain(sender_of(eu, {"notes": {"a": 1, "c": 1}}))) == [[change("b", 1)]]


def test_later_writes_continue_the_stream(eu):
    sender = sender_of(eu)
    assert drain(sender) == []
    messages = []
    changes = []
    for value in range(3):
        changes.append([write(eu, value=value)])
        messages.append(decode_message(sender.next_message()))
        assert not sender.has_work
    assert [(message.stream, message.number) for message in messages] == [(STREAM, 1), (STREAM, 2), (STREAM, 3)]
    assert batches(messages) == changes


def test_changes_that_the_peer_has_delivered_are_not_sent_back(eu):
    sender = sender_of(eu)
    drain(sender)
    changes = write_many(eu, 3)
    sender.peer_has("notes", {partition(eu).origin: 2})
    sender.peer_has("notes", {partition(eu).origin: 1})
    assert batches(drain(sender)) == [changes[2:]]


@pytest.mark.parametrize("options", [{"region": "us"}, {"excluded": ["private"]}])
def test_collection_is_withheld_if_either_side_restricts_it(eu, options):
    write(eu, collection="private")
    drop_from_log(eu, 1)
    public = write(eu)
    write(eu, collection="private")
    assert batches(drain(sender_of(eu, **options))) == [[public]]


def test_allowed_region_gets_a_restricted_collection(eu):
    private = write(eu, collection="private")
    assert batches(drain(sender_of(eu))) == [[private]]


def test_large_changes_are_sent_whole_and_share_a_message(eu):
    changes = [write(eu, value=letter * 20_000) for letter in "ab"]
    assert batches(drain(sender_of(eu))) == [changes]


@pytest.mark.parametrize(("spare", "counts"), [(-1, [2, 2, 1]), (0, [2, 2, 1]), (1, [3, 2])])
def test_message_ends_once_it_has_enough_bytes(eu, monkeypatch, spare, counts):
    first = write(eu)
    changes = write_many(eu, 5)
    monkeypatch.setattr(sender_module, "BATCH_BYTES", 2 * len(encode(changes[0])) + spare)
    sent = batches(drain(sender_of(eu, {"notes": {first.origin: 1}})))
    assert [len(batch) for batch in sent] == counts


def test_full_window_stops_the_stream_until_it_is_acknowledged(eu, monkeypatch):
    monkeypatch.setattr(sender_module, "BATCH_ROWS", 1)
    write_many(eu, 4)
    sender = sender_of(eu)
    sender.next_message()
    sizes = [len(sender.next_message()) for _ in range(3)]

    def has_in_flight(in_flight):
        """Whether the sender has exactly this many bytes in flight."""
        outcomes = []
        for window in (in_flight - 1, in_flight, in_flight + 1):
            monkeypatch.setattr(sender_module, "WINDOW_BYTES", window)
            outcomes.append(sender.has_work)
        return outcomes == [False, False, True]

    sender.acknowledge(0)
    assert has_in_flight(sum(sizes))
    sender.acknowledge(2)
    assert has_in_flight(sizes[2])
    sender.acknowledge(3)
    assert has_in_flight(0)


@pytest.mark.parametrize("missing", [2, 3, 4])
def test_any_gap_in_the_log_needs_a_snapshot(eu, missing):
    write_many(eu, 4)
    drop_from_log(eu, missing)
    assert kinds(drain(sender_of(eu, {"notes": {partition(eu).origin: 1}}))) == [SnapshotChunk, SnapshotEnd]


def test_stream_stops_before_a_gap_that_appears_later(eu):
    sender = sender_of(eu)
    drain(sender)
    changes = write_many(eu, 3)
    drop_from_log(eu, 2)
    messages = drain(sender)
    assert kinds(messages) == [Changes, SnapshotChunk, SnapshotEnd]
    assert batches(messages[:1]) == [changes[:1]]
    assert [message.number for message in messages] == [1, 2, 3]


def test_log_takes_over_after_a_snapshot(trimmed):
    snapshotting = set()
    sender = sender_of(trimmed, snapshotting=snapshotting)
    chunk, end = drain(sender)
    assert (chunk.stream, chunk.number, [state.document for state in chunk.documents]) == (STREAM, 1, ["a"])
    assert end == SnapshotEnd(STREAM, 2, partition(trimmed).clocks, 0, {"notes": {partition(trimmed).origin: 1}})
    assert snapshotting == set()
    later = write(trimmed)
    assert batches(drain(sender)) == [[later]]


@pytest.mark.parametrize("later_writes", [0, 1])
def test_snapshot_that_this_replica_installs_is_passed_on(eu, later_writes):
    sender = sender_of(eu)
    drain(sender)
    partition(eu).begin()
    partition(eu).accept_snapshot(SnapshotEnd(1, 1, {"saves": clock(a=7)}, 0), [])
    eu.store.commit()
    eu.tick()
    write_many(eu, later_writes)
    assert drain(sender)[-1].clocks["saves"] == clock(a=7)


def test_snapshot_waits_for_a_free_connection(trimmed, monkeypatch):
    snapshotting = set()
    running = [in_snapshot(trimmed, snapshotting) for _ in range(2)]
    waiting = sender_of(trimmed, snapshotting=snapshotting)
    for limit in (1, 2):
        monkeypatch.setattr(sender_module, "SNAPSHOTS_MAX", limit)
        assert drain(waiting) == []
    running[0].close()
    assert kinds(drain(waiting)) == [SnapshotChunk, SnapshotEnd]
    running[1].close()
    assert snapshotting == set()


def test_half_installed_replica_begins_no_snapshot(trimmed, monkeypatch):
    monkeypatch.setattr(type(partition(trimmed)), "is_installing", True)
    assert drain(sender_of(trimmed)) == []


def test_snapshot_that_cannot_be_read_is_tried_again(trimmed, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(partition(trimmed), "cut", lambda reader: None)
        sender = in_snapshot(trimmed, set())
        assert sender.next_message() is None
    assert kinds(drain(sender)) == [SnapshotChunk, SnapshotEnd]


def test_sender_has_no_work_while_the_background_thread_reads(trimmed, monkeypatch):
    step = Future()
    monkeypatch.setattr(trimmed.store.environment.background, "submit", lambda read: step)
    sender = in_snapshot(trimmed, set())
    assert not sender.has_work
    step.set_result(None)
    assert sender.has_work


@pytest.mark.parametrize("is_in_memory", [False, True])
def test_reading_the_stored_log_is_catching_up(eu, monkeypatch, is_in_memory):
    monkeypatch.setattr(partition(eu), "has_in_memory", lambda after: is_in_memory)
    sender = sender_of(eu)
    assert sender.is_catching_up
    drain(sender)
    write(eu)
    assert sender.is_catching_up is not is_in_memory


def test_sending_a_snapshot_is_not_catching_up(trimmed):
    sender = sender_of(trimmed)
    for _ in range(2):
        sender.next_message()
        assert not sender.is_catching_up
    sender.close()


@pytest.mark.parametrize("applied", [0, 1, 2, 3])
def test_partition_relays_changes_that_still_wait_for_their_causes(world, applied):
    node = world.start("eu/1")
    replica = partition(node)
    for value in range(applied):
        write(node, value=value)
    waiting = replace(change("b", 1), after={"missing": 1})
    replica.begin()
    replica.accept(waiting, encode(waiting))
    node.store.commit()
    sender = Sender(replica, "eu", Subscribe(STREAM, {"notes": {replica.origin: applied}}, []), set())
    assert batches(drain(sender)) == [[waiting]]


def test_snapshot_of_a_partition_names_its_causes_in_the_others(world, monkeypatch):
    monkeypatch.setattr(partitions, "crc32", lambda name: int(name == b"mira"))
    node = world.start("eu/1")
    cause = write(node, "mira")
    written = write(node)
    replica = partition(node)
    replica.execute("DELETE FROM $changes WHERE {scope}")
    node.store.commit()
    _, end = drain(Sender(replica, "eu", Subscribe(STREAM, {}, []), set()))
    assert end == SnapshotEnd(STREAM, 2, replica.clocks, 0, {"notes": {cause.origin: 1, written.origin: 1}})


def test_log_that_is_longer_than_one_batch_is_sent_completely(eu):
    changes = [change("a", sequence) for sequence in range(1, sender_module.BATCH_ROWS + 10)]
    partition(eu).begin()
    for item in changes:
        partition(eu).accept(item, encode(item))
    eu.store.commit()
    first, second = batches(drain(sender_of(eu)))
    assert first + second == changes
