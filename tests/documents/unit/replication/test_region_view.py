"""What a region has received, as far as the positions of its partitions show."""

import pytest

from agent.documents.replication.core.messages import SnapshotEnd
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.replication.core.positions import Position, StagedSnapshot
from agent.documents.replication.core.region_view import RegionView
from tests.documents.unit.replication.builders import clock


def notes(sequence):
    return {"notes": clock(a=sequence)}


def staged(before, needs):
    return StagedSnapshot(SnapshotEnd(9, 1, {}, 0, {"notes": needs}), [], 0, before, 0.0)


def view_of(positions):
    view = RegionView()
    view.update(positions)
    return view


def test_new_view_knows_no_position():
    view = RegionView()
    assert [position.number for position in view.positions] == [0] * PARTITIONS
    assert view.ready_snapshots == [0] * PARTITIONS
    assert not view.has_received("notes", {"a.0": 1})
    assert view.heads("notes") == {}


def test_changes_count_as_received_before_they_are_applied():
    view = view_of({3: Position(applied=notes(1), ahead=notes(2))})
    assert view.has_received("notes", {"a.3": 2})
    assert not view.has_received("notes", {"a.3": 3})
    assert not view.has_received("notes", {"a.4": 1})
    assert view.heads("notes") == {"a.3": 2}


@pytest.mark.parametrize(
    ("owner", "server", "is_reassigned"), [("b", 1, False), ("a", 1, True), ("c", 1, True), ("b", 0, True), ("b", 2, True)]
)
def test_another_owner_or_server_is_a_reassignment(owner, server, is_reassigned):
    view = view_of({0: Position(owner="b", server=1)})
    before = view.reassignments
    view.update({0: Position(2, owner, server)})
    assert (view.reassignments > before) == is_reassigned


def test_heads_leave_out_the_partitions_that_have_not_advanced():
    view = view_of({number: Position(applied=notes(1)) for number in range(3)})
    named = view.changes
    assert view.heads("notes", named) == {}
    view.update({0: Position(applied=notes(2)), 1: Position(applied=notes(1))})
    assert view.heads("notes", named) == {"a.0": 2}
    assert view.heads("notes") == {"a.0": 2, "a.1": 1, "a.2": 1}
    view.update({1: Position(applied={"saves": clock(a=1), **notes(1)})})
    assert view.heads("notes", view.changes) == {}


def test_changes_of_the_current_batch_can_be_assumed():
    view = RegionView()
    received = notes(1)
    view.assume_received(0, received)
    assert view.has_received("notes", {"a.0": 1})
    received.update(notes(2))
    view.assume_received(0, received)
    assert view.has_received("notes", {"a.0": 2})


def test_nothing_is_assumed_while_a_snapshot_waits():
    view = view_of({0: Position(snapshots=[staged({}, {"a.1": 1})])})
    view.assume_received(1, notes(1))
    assert not view.has_received("notes", {"a.1": 1})


def test_snapshot_counts_once_its_causes_have_arrived():
    view = view_of({0: Position(ahead=notes(9), snapshots=[staged(notes(2), {"a.1": 1})])})
    assert (view.ready_snapshots[0], view.seen) == (0, {"notes": {"a.0": 2}})
    view.update({1: Position(applied=notes(1))})
    assert (view.ready_snapshots[0], view.seen) == (1, {"notes": {"a.0": 9, "a.1": 1}})


def test_snapshots_that_need_each_other_are_ready_together():
    first = Position(ahead=notes(9), snapshots=[staged({}, {"a.1": 9})])
    second = Position(ahead=notes(9), snapshots=[staged({}, {"a.0": 9})])
    assert view_of({0: first, 1: second}).ready_snapshots[:3] == [1, 1, 0]


def test_blocked_snapshot_blocks_those_that_follow_or_need_it():
    snapshots = [staged(notes(1), {}), staged(notes(2), {"a.5": 1}), staged(notes(3), {})]
    dependent = Position(ahead=notes(9), snapshots=[staged({}, {"a.0": 9})])
    view = view_of({0: Position(ahead=notes(9), snapshots=snapshots), 1: dependent})
    assert view.ready_snapshots[:2] == [1, 0]
    assert view.seen == {"notes": {"a.0": 2}}


def test_writes_beside_a_blocked_snapshot_count():
    before = {"notes": clock(a=2), "chats": clock(a=1)}
    applied = {"notes": clock(a=1, b=1), "saves": clock(b=1)}
    view = view_of({0: Position(applied=applied, snapshots=[staged(before, {"a.5": 1})])})
    assert view.available[0] == {"notes": clock(a=2, b=1), "chats": clock(a=1), "saves": clock(b=1)}
