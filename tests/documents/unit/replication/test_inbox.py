"""Received changes wait for their causes, and for nothing else."""

from agent.documents.replication.core.inbox import Inbox, Waiting
from tests.documents.unit.replication.builders import change, clock


def inbox_of(*changes):
    """They have 10 bytes each, and log positions from 5."""
    inbox = Inbox()
    for position, item in enumerate(changes, 5):
        inbox.add(Waiting(item, position, 10, 0.0))
    return inbox


def ready(inbox, applied=None, blocked=()):
    return list(inbox.ready(applied or {}, lambda waiting: waiting.change not in blocked))


def test_inbox_accounts_for_its_changes_until_they_are_removed():
    first, second, third = change("a", 1), change("b", 1, document="b"), change("a", 2)
    inbox = inbox_of(first, second, third)
    assert (bool(inbox), inbox.start, inbox.size) == (True, 5, 30)
    assert dict(inbox.documents) == {("notes", "a"): 2, ("notes", "b"): 1}
    inbox.remove(first)
    assert (inbox.start, inbox.size) == (6, 20)
    assert dict(inbox.documents) == {("notes", "a"): 1, ("notes", "b"): 1}
    inbox.remove(second)
    inbox.remove(third)
    assert (bool(inbox), inbox.start, inbox.size, dict(inbox.documents)) == (False, 0, 0, {})


def test_changes_are_ready_in_the_order_of_their_arrival():
    changes = [change("b", 1), change("a", 1, {"b": 1}), change("b", 2, {"a": 1}), change("a", 1, collection="saves")]
    assert ready(inbox_of(*changes)) == changes


def test_blocked_change_holds_up_only_the_changes_that_depend_on_it():
    blocked, unrelated = change("a", 1), change("c", 1)
    inbox = inbox_of(blocked, change("a", 2), change("b", 1, {"a": 1}), unrelated)
    assert ready(inbox, blocked=[blocked]) == [unrelated]


def test_change_waits_for_a_gap_in_its_origin():
    assert ready(inbox_of(change("a", 3)), {"notes": clock(a=1)}) == []


def test_changes_that_a_snapshot_has_covered_need_no_causes():
    changes = [change("a", 1), change("a", 2), change("a", 3)]
    applied = {"notes": clock(a=2)}
    assert ready(inbox_of(*changes), applied, blocked=changes[:2]) == changes
    assert applied == {"notes": clock(a=2)}
