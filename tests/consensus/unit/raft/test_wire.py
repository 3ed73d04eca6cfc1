"""The wire format of Raft messages, and the bounds that a decoder enforces."""

from math import inf, nan

import pytest
from msgspec import msgpack

from agent.consensus.raft import messages as m
from agent.consensus.raft import wire
from agent.consensus.replica.log import COMMAND, EPOCH, MEMBERS, NOOP, Entry, Members, Peer, SnapshotMeta

GROUP = Members(voters=(1,))
META = SnapshotMeta(5, 2, GROUP, size=10)
LAYOUTS = [
    (m.VoteRequest(3, 5, 2), [1, 3, 5, 2, False, False]),
    (m.VoteReply(3, True, held=(m.WitnessedCommand((7,), b"x"),)), [2, 3, True, False, [[[7], b"x"]]]),
    (m.Append(3, 5, 2, 4, (Entry(3, 6, COMMAND, b"x"),)), [3, 3, 5, 2, 4, [[3, 6, 0, b"x"]]]),
    (m.AppendReply(3, 5), [4, 3, 5, True, 0, 0]),
    (m.Heartbeat(3, 5, 7, 1.5), [5, 3, 5, 7, 1.5]),
    (m.HeartbeatReply(3, 7, 1.5), [6, 3, 7, 1.5, 0.0, True]),
    (m.SnapshotChunk(3, META, 4, b"x", False), [7, 3, [5, 2, [[1], [], [], [], False, [], []], 0, 10, b""], 4, b"x", False]),
    (m.SnapshotReply(3, 5, 4), [8, 3, 5, 4]),
    (m.ReadRequest(3, 7), [9, 3, 7, False]),
    (m.ReadReply(3, 7, 5), [10, 3, 7, 5, True]),
    (m.TimeoutNow(3), [11, 3]),
    (m.Gone(3, 5), [12, 3, 5]),
    (m.FastRecord(3, (m.Record(7, (9,), b"x"),)), [13, 3, [[7, [9], b"x"]]]),
    (m.FastReply(3, 1, (m.FastAnswer(7, True),)), [14, 3, 1, [[7, True, 0]]]),
]


def test_messages_keep_their_released_layout():
    for message, layout in LAYOUTS:
        assert wire.encode(message) == msgpack.encode(layout)
        assert wire.decode(msgpack.encode(layout)) == message


def test_messages_are_immutable_because_recipients_share_them():
    for message, _ in LAYOUTS:
        assert hash(wire.decode(wire.encode(message))) == hash(message)


def append(*entries):
    return m.Append(4, 5, 2, 0, entries)


def members_entry(**fields):
    members = Members(**{"voters": (1,), **fields})
    return append(Entry(2, 6, MEMBERS, msgpack.encode(members)))


def peer_entry(**fields):
    return members_entry(peers=(Peer(**{"id": 1, "name": "n", **fields}),))


def offer(**fields):
    return m.SnapshotChunk(1, SnapshotMeta(**{"members": GROUP, **fields}), 0, b"", False)


def record(number=1, keys=()):
    return m.FastRecord(1, (m.Record(number, keys, b""),))


NUMBER = ([0, 2**53], [-1, 2**53 + 1])
TEXT = (["", "x" * 255], ["x" * 256, "x" * 300])
# For each field: a message that holds the value, valid values and invalid values.
BOUNDS = {
    "term": (m.TimeoutNow, *NUMBER),
    "record number": (record, *NUMBER),
    "answer index": (lambda index: m.FastReply(1, 1, (m.FastAnswer(1, True, index),)), *NUMBER),
    "peer id": (lambda value: peer_entry(id=value), *NUMBER),
    "time": (lambda sent: m.Heartbeat(1, 1, 1, sent), [1 - 1e12, 0.0, 1e12 - 1], [nan, inf, -inf, 1e12, -1e12]),
    "key": (lambda key: record(keys=(key,)), [0, 2**40 - 1], [-1, 2**40, 2**41]),
    "key count": (lambda count: m.VoteReply(1, True, held=(m.WitnessedCommand((1,) * count, b""),)), [0, 64], [65, 99]),
    "chunk end": (lambda size: m.SnapshotChunk(1, META, 4, bytes(size), False), [0, 6], [7]),
    "entry index": (lambda index: append(Entry(2, index, COMMAND, b"")), [6], [5, 7]),
    "entry term": (lambda term: append(Entry(term, 6, COMMAND, b"")), [2, 3, 4], [1, 5]),
    "next entry's term": (lambda term: append(Entry(3, 6, COMMAND, b""), Entry(term, 7, COMMAND, b"")), [3, 4], [2]),
    "entry kind": (lambda kind: append(Entry(2, 6, kind, b"")), [COMMAND, NOOP, EPOCH], [-1, 4, 5]),
    "members data": (lambda data: append(Entry(2, 6, MEMBERS, data)), [msgpack.encode(GROUP)], [b"", b"\x01"]),
    "voters": (
        lambda ids: members_entry(voters=ids),
        [(1, 2**53 - 1)],
        [(), (0,), (-1,), (2**53,), (2**54,), (2, 1), (1, 1, 2)],
    ),
    "learner count": (lambda count: members_entry(learners=tuple(range(2, 2 + count))), [1024], [1025]),
    "peer count": (lambda count: members_entry(peers=(Peer(1, "n"),) * count), [2048], [2049]),
    "peer name": (lambda text: peer_entry(name=text), *TEXT),
    "peer zone": (lambda text: peer_entry(zone=text), *TEXT),
    "peer region": (lambda text: peer_entry(region=text), *TEXT),
    "peer key": (lambda size: peer_entry(key=bytes(size)), [0, 64], [65]),
    "digest": (lambda size: offer(digest=bytes(size)), [0, 64], [65]),
}


@pytest.mark.parametrize("field", BOUNDS)
def test_field_decodes_only_within_its_bounds(field):
    build, valid, invalid = BOUNDS[field]
    for value in valid:
        assert wire.decode(wire.encode(build(value))) == build(value)
    for value in invalid:
        with pytest.raises(wire.WireError):
            wire.decode(wire.encode(build(value)))


@pytest.mark.parametrize("data", [b"", b"\xc1", msgpack.encode([99, 1]), msgpack.encode([11, "term"])])
def test_malformed_message_is_rejected(data):
    with pytest.raises(wire.WireError):
        wire.decode(data)


def test_excess_peers_are_reported_with_the_limit():
    with pytest.raises(wire.WireError, match="3000 peers, at most 2048 expected"):
        wire.check(members_entry(peers=(Peer(1, "n"),) * 3000))


def test_message_may_have_up_to_ten_mebibytes():
    limit = 10 * 1024 * 1024
    overhead = len(wire.encode(append(Entry(2, 6, COMMAND, bytes(100_000))))) - 100_000
    largest = append(Entry(2, 6, COMMAND, bytes(limit - overhead)))
    assert wire.decode(wire.encode(largest)) == largest
    with pytest.raises(wire.WireError, match=f"a message of {limit + 1} bytes"):
        wire.decode(bytes(limit + 1))


def test_entry_count_is_checked_before_the_entries():
    entry = Entry(2, 6, COMMAND, b"")
    with pytest.raises(wire.WireError, match="entries, at most 1048576 expected"):
        wire.check(m.Append(4, 5, 2, 0, (entry,) * (2**20 + 1)))
