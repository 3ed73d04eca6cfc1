"""A receiver takes a stream's messages in order, and refuses any after a gap."""

import zlib

import pytest

from agent.documents.keys import DocumentKey
from agent.documents.replication.core.messages import Changes, DocumentState, SnapshotChunk, SnapshotEnd, Subscribe
from agent.documents.replication.receiver import Receiver
from tests.documents.unit.replication.builders import change, clock
from tests.documents.unit.replication.stores import first_changes, partition, staged_chunks, write

pytestmark = pytest.mark.usefixtures("one_partition")


@pytest.fixture
def receiver(us):
    return Receiver(partition(us))


def chunk(receiver, number, document="a"):
    return SnapshotChunk(receiver.stream, number, [DocumentState("notes", document, [], [])])


def end(receiver, number):
    return SnapshotEnd(receiver.stream, number, {"notes": clock(a=7)}, 0)


def test_subscription_names_what_the_region_has_and_what_it_must_not_store(us, receiver):
    write(us)
    assert receiver.subscription() == Subscribe(receiver.stream, {"notes": {partition(us).origin: 1}}, ["private"])


@pytest.mark.parametrize("draw", [min, max])
def test_stream_id_fits_the_database_and_differs_from_that_of_no_stream(world, us, monkeypatch, draw):
    monkeypatch.setattr(world.random, "getrandbits", lambda bits: draw(0, 2**bits - 1))
    assert 0 < Receiver(partition(us)).stream < 2**63


def test_changes_are_applied_and_credited_to_the_peer(eu, us, receiver):
    changes = [write(eu, value=1), write(eu, value=2)]
    assert receiver.receive(first_changes(receiver.stream, changes))
    assert us.read(DocumentKey("notes", "a")) == {"value": 2}
    assert receiver.delivered == {"notes": {partition(eu).origin: 2}}
    assert receiver.receive(SnapshotChunk(receiver.stream, 2, []))
    assert receiver.delivered == {}


def test_only_the_next_message_is_accepted(receiver):
    assert receiver.receive(chunk(receiver, 1))
    assert receiver.receive(chunk(receiver, 2))
    assert not any(receiver.receive(chunk(receiver, number)) for number in (1, 2, 4))
    assert receiver.number == 2


def test_changes_that_arrived_by_another_route_are_skipped(us, receiver):
    changes = [change("a", sequence) for sequence in (1, 2, 1, 2, 3)]
    assert receiver.receive(first_changes(receiver.stream, changes))
    assert (partition(us).received, partition(us).log_end) == ({"notes": clock(a=3)}, 3)


@pytest.mark.parametrize("early", [change("a", 2), change("a", 1, {"b": 1})])
def test_change_without_its_causes_ends_the_stream(us, receiver, early):
    assert not receiver.receive(first_changes(receiver.stream, [early]))
    assert partition(us).received == {}


@pytest.mark.parametrize("data", [b"not zlib", zlib.compress(b"\xc1"), zlib.compress(b"\x91\x01"), zlib.compress(b"\x91\x91\xa1\xff")])
def test_malformed_changes_end_the_stream(receiver, data):
    assert not receiver.receive(Changes(receiver.stream, 1, data))


def test_snapshot_is_staged_until_it_is_complete(us, receiver):
    for message in (chunk(receiver, 1), SnapshotChunk(receiver.stream, 2, []), chunk(receiver, 3, "b")):
        assert receiver.receive(message)
    assert staged_chunks(us) == [(receiver.stream, 1), (receiver.stream, 3)]
    assert partition(us).received == {}
    assert receiver.receive(end(receiver, 4))
    us.store.commit()
    us.tick()
    assert staged_chunks(us) == []
    assert partition(us).clocks == {"notes": clock(a=7)}
    assert receiver.delivered == {"notes": {"a": 7}}


def test_snapshot_may_have_no_documents(us, receiver):
    assert receiver.receive(end(receiver, 1))
    assert partition(us).received == {"notes": clock(a=7)}


def test_snapshot_that_has_lost_a_chunk_is_not_installed(us, receiver):
    receiver.receive(chunk(receiver, 1))
    receiver.receive(chunk(receiver, 2, "b"))
    partition(us).execute("DELETE FROM $snapshot_chunks WHERE number = 1")
    assert not receiver.receive(end(receiver, 3))
    assert partition(us).received == {}


def test_discarding_a_snapshot_spares_those_of_other_peers(us, receiver):
    other = Receiver(partition(us))
    other.receive(chunk(other, 1))
    for number in (1, 2, 3):
        receiver.receive(chunk(receiver, number))
    receiver.discard_staged()
    assert staged_chunks(us) == [(other.stream, 1)]
