"""The stored progress of partitions."""

import pytest
from msgspec.msgpack import decode, encode

from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.messages import SnapshotEnd
from agent.documents.replication.core.positions import Cut, IndexState, Position, StagedSnapshot, combine
from tests.documents.unit.replication.builders import clock

STAGED = StagedSnapshot(SnapshotEnd(9, 3, {}, 0), [1, 2], 5, {}, 7.0)


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (Position(), [1, "", 0, 0, 0, {}, {}, 0, [], {}, [], {}, 0.0, {}, None]),
        (IndexState("by-name"), ["by-name", 0]),
        (STAGED, [[4, 9, 3, {}, 0, {}], [1, 2], 5, {}, 7.0, False, 0]),
    ],
)
def test_new_value_keeps_its_storage_format(value, stored):
    assert decode(encode(value)) == stored


@pytest.mark.parametrize("value", [Position(), IndexState(""), STAGED, Cut({})])
def test_value_that_threads_share_cannot_be_changed(value):
    with pytest.raises(AttributeError, match="immutable"):
        setattr(value, value.__struct_fields__[0], None)


def test_received_clocks_are_the_applied_ones_except_where_changes_wait():
    applied = {"notes": clock(a=1), "saves": clock(a=2)}
    assert Position(applied=applied).received() == applied
    assert Position(applied=applied, ahead={"notes": clock(a=3)}).received() == {"notes": clock(a=3), "saves": clock(a=2)}


def test_combined_clocks_keep_the_partitions_apart():
    first = {"notes": CausalClock({"a": 1, "b": 2}, {"b": 2})}
    second = {"notes": clock(a=3), "saves": clock(a=4)}
    assert combine([first, second]) == {
        "notes": CausalClock({"a.0": 1, "b.0": 2, "a.1": 3}, {"b.0": 2, "a.1": 3}),
        "saves": CausalClock({"a.1": 4}, {"a.1": 4}),
    }
