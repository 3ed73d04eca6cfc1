"""The in-memory log: terms, sizes, memberships and durability, across truncation, compaction and snapshots."""

import pytest
from msgspec import msgpack

from agent.consensus.raft.log import RaftLog
from agent.consensus.replica.log import COMMAND, EPOCH, MEMBERS, Entry, Members, Recovered, SnapshotMeta

SIZES = {6: 100, 7: 20, 8: 3, 9: 50, 10: 7, 11: 1}
"""Command sizes by index."""


def command(index, term=2):
    return Entry(term, index, COMMAND, bytes(SIZES[index]))


def new_log():
    return RaftLog(Recovered(snapshot=SnapshotMeta(index=5, term=2), entries=tuple(map(command, SIZES))))


def compacted_log():
    log = new_log()
    log.compact(7)
    return log


def rewritten_log():
    log = new_log()
    log.cut(7)
    log.extend([Entry(2, 8, COMMAND, bytes(999))])
    log.cut(7)
    for index in range(8, 12):
        log.extend([command(index)])
    return log


def total(first, last):
    return sum(SIZES[index] for index in range(first, last + 1))


each_history = pytest.mark.parametrize("make_log", [new_log, compacted_log, rewritten_log])


@each_history
def test_sizes_count_only_the_entries_in_range(make_log):
    log = make_log()
    assert log.bytes_after(11) == 0
    assert log.bytes_after(log.offset - 1) == total(log.offset + 1, 11)
    for first in range(log.offset + 1, 12):
        assert log.bytes_after(first - 1) == total(first, 11)
        for last in range(first, 12):
            assert log.batch_bytes(first, last) == total(first, last)


@each_history
def test_batch_is_the_longest_that_fits_but_never_empty(make_log):
    log = make_log()
    for first in range(log.offset + 1, 12):
        assert log.batch(first, 0) == (command(first),)
        for last in range(first + 1, 12):
            entries = tuple(map(command, range(first, last + 1)))
            assert log.batch(first, total(first, last)) == entries
            assert log.batch(first, total(first, last) - 1) == entries[:-1]
    assert log.batch(12, 100) == log.batch(13, 100) == ()
    with pytest.raises(AssertionError, match="compacted"):
        log.batch(log.offset, 100)


@each_history
def test_compaction_point_keeps_the_smaller_margin(make_log):
    log = make_log()
    for index in range(log.offset, 12):
        assert log.compaction_point(index, 2, 1000) == max(index - 2, log.offset)
        assert log.compaction_point(index, 100, 0) == index
        for point in range(log.offset, index):
            margin = total(point + 1, index)
            assert log.compaction_point(index, 100, margin) == point
            assert log.compaction_point(index, 100, margin + 1) == max(point - 1, log.offset)


def test_empty_commands_fit_in_any_byte_margin():
    entries = tuple(Entry(2, index, COMMAND, b"") for index in (6, 7, 8))
    log = RaftLog(Recovered(snapshot=SnapshotMeta(index=5, term=2), entries=entries))
    assert log.compaction_point(8, 2, 0) == 6


def test_empty_log_has_no_bytes_to_send_or_compact():
    log = RaftLog(Recovered(snapshot=SnapshotMeta(index=5, term=2)))
    assert log.bytes_after(5) == 0
    assert log.batch(6, 100) == ()
    assert log.compaction_point(5, 0, 0) == 5


def test_term_is_zero_outside_the_log():
    log = compacted_log()
    assert [log.term(index) for index in range(5, 15)] == [0, 0, 2, 2, 2, 2, 2, 0, 0, 0]


def test_conflict_search_stops_at_the_compacted_prefix():
    log = compacted_log()
    assert log.conflict(11, 1) == (7, 2)
    assert log.conflict(6, 1) == (6, 0)


@pytest.mark.parametrize("index", [11, 13])
def test_entries_must_follow_the_last_one(index):
    with pytest.raises(AssertionError, match="a gap"):
        new_log().extend([Entry(2, index, COMMAND, b"")])


@pytest.mark.parametrize("index", [5, 6, 7])
def test_compacting_again_changes_nothing(index):
    log = compacted_log()
    log.compact(index)
    assert vars(log) == vars(compacted_log())


def test_last_term_outranks_length_in_an_election():
    log = new_log()
    assert log.is_as_new(1, 3)
    assert log.is_as_new(11, 2)
    assert log.is_as_new(12, 2)
    assert not log.is_as_new(10, 2)
    assert not log.is_as_new(99, 1)


def log_with_memberships():
    """The membership at each of the indices 5, 7 and 9 has that number as its voter."""
    entries = [command(index) for index in SIZES]
    for index in (7, 9):
        entries[index - 6] = Entry(2, index, MEMBERS, msgpack.encode(Members(voters=(index,))))
    return RaftLog(Recovered(snapshot=SnapshotMeta(5, 2, Members(voters=(5,))), entries=tuple(entries)))


@pytest.mark.parametrize(("last", "effective"), [(10, 9), (9, 9), (8, 7), (7, 7), (6, 5)])
def test_truncation_reverts_to_the_previous_membership(last, effective):
    log = log_with_memberships()
    log.cut(last)
    assert log.members_index == effective
    assert log.configs[-1][1].voters == (effective,)


@pytest.mark.parametrize(("point", "kept"), [(6, [5, 7, 9]), (7, [7, 9]), (8, [7, 9]), (9, [9]), (11, [9])])
def test_compaction_drops_only_superseded_memberships(point, kept):
    log = log_with_memberships()
    log.compact(point)
    assert [index for index, _ in log.configs] == kept


def test_epoch_entry_is_not_a_membership():
    log = log_with_memberships()
    log.extend([Entry(2, 12, EPOCH, b"")])
    assert log.members_index == 9


def test_entries_become_durable_write_by_write():
    log = RaftLog(Recovered(snapshot=SnapshotMeta(index=5, term=2)))
    for number, index in enumerate([6, 7, 8], 1):
        log.extend([command(index)])
        log.saved(number)
    log.stored(2)
    assert log.stable == 7


def test_restored_log_ignores_earlier_writes():
    log = new_log()
    log.saved(1)
    log.restore(SnapshotMeta(index=8, term=3))
    log.stored(1)
    assert (log.last, log.last_term, log.stable, log.unsaved) == (8, 3, 8, 9)
