"""The wire format, which other releases must be able to read and write."""

import pytest
from msgspec import convert, to_builtins
from msgspec.msgpack import decode, encode

from agent.documents.replication.core.messages import (
    PROTOCOL,
    ArchivePage,
    ArchiveRequest,
    Changes,
    DocumentState,
    Fingerprint,
    Heartbeat,
    LogSample,
    Owners,
    PartitionMessages,
    Progress,
    Report,
    SnapshotChunk,
    SnapshotEnd,
    Subscribe,
)
from agent.documents.replication.core.roster import RegionState
from agent.documents.replication.network import Broadcast
from tests.documents.unit.replication.builders import clock, known, progress

OWNERS = Owners(["eu/1"], {"eu/1": ("host", 7)})
OWNERS_SENT = [["eu/1"], {"eu/1": ["host", 7]}]
SHORTEST_PROGRESS = ["a", "agent-a", "ap", "a", 0.0, [1, 0.0], {}, {}, {}, {}]
PROGRESS_SENT = [*SHORTEST_PROGRESS, False, False, False, None, 0, None, [], {}, 0, False, False]
FORMATS = [
    (clock(a=1), [{"a": 1}, {"a": 1}]),
    (progress("a"), PROGRESS_SENT),
    (OWNERS, OWNERS_SENT),
    (DocumentState("notes", "a", [], [("a", 1, 0)]), ["notes", "a", [], [["a", 1, 0]]]),
    (known("a", heard_at=2.0, synced_at=1.0), [PROGRESS_SENT, 0.0, 2.0, 1.0, {}]),
    (Broadcast(1, "notes", "topic", b"data"), [1, "notes", "topic", b"data"]),
    (Subscribe(9, {"notes": {"a": 1}}, ["private"]), [1, 9, {"notes": {"a": 1}}, ["private"], []]),
    (LogSample("notes", "a", {4: Fingerprint(1.5, 7)}), ["notes", "a", {4: [1.5, 7]}, False]),
    (Changes(9, 4, b"data"), [2, 9, 4, b"data"]),
    (SnapshotChunk(9, 4, []), [3, 9, 4, []]),
    (SnapshotEnd(9, 4, {}, 77), [4, 9, 4, {}, 77, {}]),
    (Heartbeat((9, 4), (8, 3), 7, []), [5, [9, 4], [8, 3], 7, [], False, False]),
    (PartitionMessages([(31, Changes(9, 4, b""))]), [6, [[31, [2, 9, 4, b""]]], None, None]),
    (ArchiveRequest(9, 4), [12, 9, 4]),
    (ArchivePage(9, 4, [(b"time", "ann", b"data")]), [13, 9, 4, [[b"time", "ann", b"data"]], None]),
    (Report("a", OWNERS, []), [7, "a", OWNERS_SENT, []]),
    (RegionState(OWNERS, {}, {}), [8, OWNERS_SENT, {}, {}]),
]


@pytest.mark.parametrize(("message", "sent"), FORMATS)
def test_message_keeps_its_wire_format(message, sent):
    assert decode(encode(message)) == sent
    assert decode(encode(sent), type=type(message)) == message


@pytest.mark.parametrize("message", [message for message, _ in FORMATS])
def test_message_that_threads_share_cannot_be_changed(message):
    with pytest.raises(AttributeError, match="immutable"):
        setattr(message, message.__struct_fields__[0], None)


def test_stored_progress_without_the_optional_fields_claims_nothing():
    old = convert(SHORTEST_PROGRESS, Progress)
    assert to_builtins(old)[len(SHORTEST_PROGRESS) :] == [False, False, False, None, 0, None, [], {}, 0, False, False]


def test_protocol_is_the_level_at_which_the_last_release_uses_every_feature():
    assert PROTOCOL == 4
