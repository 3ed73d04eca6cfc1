"""Subscriptions, acknowledgements and the repair of broken streams."""

import pytest

from agent.documents.replication import sender as sender_module
from agent.documents.replication import streams as streams_module
from agent.documents.replication.core.messages import Changes, DocumentState, Heartbeat, SnapshotChunk, Subscribe
from agent.documents.replication.streams import CONGESTED_ACK_S, Streams, peer_name, region_of
from tests.documents.unit.replication.builders import change
from tests.documents.unit.replication.stores import decode_message, drop_from_log, first_changes, partition, staged_chunks, write

pytestmark = pytest.mark.usefixtures("one_partition")

PEER = "us/1"
OUTGOING = 9
"""The stream that the peer requests."""


class Link:
    """A replica's streams, as one peer sees them."""

    def __init__(self, node):
        self.node = node
        self.snapshotting = set()
        self.streams = Streams(partition(node), self.snapshotting)
        self.streams.tick([PEER])
        self.greeting = self.flush()
        self.incoming = self.greeting[0].stream

    def flush(self, **options):
        self.node.store.commit()
        return [decode_message(data) for _, data in self.streams.flush(**options)]

    def deliver(self, message):
        self.streams.receive(PEER, message)
        return self.flush()

    def heartbeat(self):
        self.streams.tick([PEER])
        return self.flush()[-1]

    def chunk(self, number):
        return SnapshotChunk(self.incoming, number, [DocumentState("notes", "a", [], [])])


@pytest.fixture
def link(eu):
    link = Link(eu)
    yield link
    link.streams.close()


def set_window(monkeypatch, size):
    for module in (sender_module, streams_module):
        monkeypatch.setattr(module, "WINDOW_BYTES", size)


def test_peer_name_starts_with_its_region():
    assert peer_name("eu", "a/b") == "eu/a/b"
    assert region_of("eu/a/b") == "eu"


def test_new_peer_gets_one_subscription_and_a_heartbeat_per_tick(link):
    assert link.greeting == [Subscribe(link.incoming, {}, []), Heartbeat((0, 0), (link.incoming, 0), 0, [])]
    assert not link.streams.needs_flush
    assert link.flush() == []
    link.streams.tick([PEER])
    assert link.streams.needs_flush
    assert link.flush() == link.greeting[1:]


def test_peer_that_writes_before_the_first_tick_gets_only_a_subscription(link):
    link.streams.receive("ap/1", Subscribe(OUTGOING, {}, []))
    assert [type(message) for message in link.flush()] == [Subscribe]


def test_heartbeat_reports_both_directions(eu, link):
    write(eu)
    link.deliver(Subscribe(OUTGOING, {}, []))
    link.flush()
    link.deliver(link.chunk(1))
    link.deliver(link.chunk(2))
    link.deliver(Heartbeat((link.incoming, 2), (77, 5), 0, []))
    assert link.heartbeat() == Heartbeat((OUTGOING, 1), (link.incoming, 2), 77, [])


def test_catching_up_can_be_postponed(eu, link):
    write(eu)
    assert not link.streams.has_work
    link.streams.receive(PEER, Subscribe(OUTGOING, {}, []))
    for _ in range(2):
        assert link.flush(catch_up=False) == []
    assert link.streams.has_work
    assert link.streams.is_catching_up
    assert [type(message) for message in link.flush() + link.flush()] == [Changes]
    assert not link.streams.has_work
    assert not link.streams.is_catching_up


def test_change_in_memory_is_sent_without_catching_up(eu, link, monkeypatch):
    monkeypatch.setattr(partition(eu), "has_in_memory", lambda after: True)
    link.deliver(Subscribe(OUTGOING, {}, []))
    write(eu)
    assert [type(message) for message in link.flush(catch_up=False)] == [Changes]


@pytest.mark.parametrize(("stream", "resent"), [(OUTGOING - 1, 1), (OUTGOING, 0), (OUTGOING + 1, 1)])
def test_only_a_new_subscription_restarts_the_stream(eu, link, stream, resent):
    write(eu)
    link.deliver(Subscribe(OUTGOING, {}, []))
    link.flush()
    link.deliver(Subscribe(stream, {}, []))
    assert [(message.stream, message.number) for message in link.flush()] == [(stream, 1)] * resent


@pytest.mark.parametrize(("written", "held", "changes"), [(0, None, 0), (0, 1, 1), (2, None, 0), (2, 1, 0), (2, 2, 0), (2, 3, 1)])
def test_replica_takes_a_new_id_if_the_peer_has_more_of_its_writes(world, eu, link, written, held, changes):
    for value in range(written):
        write(eu, value=value)
    old_id = eu.store.id
    link.deliver(Subscribe(OUTGOING, {"notes": {partition(eu).origin: held} if held else {"other": 5}}, []))
    assert (eu.store.id != old_id, world.stats.identity_changes) == (bool(changes), changes)


def test_region_of_the_peer_decides_what_it_gets(eu, link):
    write(eu, collection="private")
    assert link.deliver(Subscribe(OUTGOING, {}, [])) + link.flush() == []


def test_received_change_is_not_sent_back(link):
    link.deliver(Subscribe(OUTGOING, {}, []))
    assert link.deliver(first_changes(link.incoming, [change("a", 1)])) + link.flush() == []
    assert link.streams.replica.log_end == 1


@pytest.mark.parametrize(
    ("received", "is_open"), [((OUTGOING, 1), True), ((OUTGOING, 0), False), ((OUTGOING - 1, 1), False), ((OUTGOING + 1, 1), False)]
)
def test_only_an_acknowledgement_of_the_current_stream_opens_the_window(eu, link, monkeypatch, received, is_open):
    set_window(monkeypatch, 1)
    link.deliver(Subscribe(OUTGOING, {}, []))
    write(eu)
    link.flush()
    write(eu)
    assert link.flush() == []
    assert bool(link.deliver(Heartbeat((link.incoming, 0), received, 0, []))) == is_open


@pytest.mark.parametrize("offset", [-1, 1])
def test_message_of_another_stream_is_ignored(link, offset):
    assert link.deliver(first_changes(link.incoming + offset, [change("a", 1)])) == []
    assert link.streams.replica.clocks == {}


def test_gap_replaces_the_stream_and_discards_its_chunks(eu, link):
    link.deliver(link.chunk(1))
    (subscription,) = link.deliver(link.chunk(3))
    assert isinstance(subscription, Subscribe)
    assert subscription.stream != link.incoming
    assert staged_chunks(eu) == []


@pytest.mark.parametrize(("sent", "is_broken"), [(0, True), (1, False), (2, True)])
def test_heartbeat_reveals_a_lost_message(link, sent, is_broken):
    link.deliver(link.chunk(1))
    replies = link.deliver(Heartbeat((link.incoming, sent), (0, 0), 0, []))
    assert [type(message) for message in replies] == [Subscribe] * is_broken


@pytest.mark.parametrize(("offset", "is_lost"), [(-1, False), (0, True), (1, False)])
def test_subscription_is_lost_only_if_a_later_heartbeat_has_arrived(link, offset, is_lost):
    replies = link.deliver(Heartbeat((0, 0), (0, 0), link.incoming + offset, []))
    assert [type(message) for message in replies] == [Subscribe] * is_lost


@pytest.mark.parametrize(("spare", "replies"), [(-1, 1), (0, 1), (1, 0)])
@pytest.mark.parametrize("follows_acknowledgement", [False, True])
def test_an_eighth_of_the_window_is_acknowledged_at_once(eu, monkeypatch, spare, replies, follows_acknowledgement):
    streams = Streams(partition(eu), set())
    streams.receive(PEER, Heartbeat((0, 0), (0, 0), 0, []))
    if follows_acknowledgement:
        streams.tick([PEER])
    subscription = decode_message(streams.flush()[0][1])
    message = first_changes(subscription.stream, [change("a", 1)])
    set_window(monkeypatch, 8 * (len(message.data) + spare))
    streams.receive(PEER, message)
    assert len(streams.flush()) == replies


def test_every_chunk_of_a_snapshot_is_acknowledged_at_once(link):
    for number in (1, 2):
        (heartbeat,) = link.deliver(link.chunk(number))
        assert heartbeat.received == (link.incoming, number)


@pytest.mark.parametrize(
    ("congestion", "waited_s", "acknowledged"),
    [(0.5, 0.0, 1), (1.0, 0.0, 1), (1.5, 0.0, 0), (4.0, 4 * CONGESTED_ACK_S, 0), (4.0, 4 * CONGESTED_ACK_S + 0.5, 1)],
)
def test_full_inbox_delays_acknowledgements(world, link, monkeypatch, congestion, waited_s, acknowledged):
    link.deliver(first_changes(link.incoming, [change("a", 1)]))
    monkeypatch.setattr(type(link.streams.replica), "congestion", congestion)
    world.now += waited_s
    assert link.heartbeat().received == (link.incoming, acknowledged)


def test_lost_peer_leaves_no_chunks(eu, link):
    link.deliver(link.chunk(1))
    link.streams.tick([])
    assert (link.streams.peers, staged_chunks(eu)) == ({}, [])


@pytest.mark.parametrize(
    "end",
    [
        Streams.close,
        lambda streams: streams.tick([]),
        lambda streams: streams.receive(PEER, Subscribe(OUTGOING + 1, {}, [])),
    ],
    ids=["closed", "disconnected", "replaced"],
)
def test_end_of_a_stream_ends_its_snapshot(eu, link, end):
    write(eu)
    drop_from_log(eu, 1)
    link.deliver(Subscribe(OUTGOING, {}, []))
    link.flush()
    assert len(link.snapshotting) == 1
    end(link.streams)
    assert link.snapshotting == set()
