"""Changes leave the log once they have expired, in bounded steps."""

import pytest

from agent.documents.replication import partitioned
from agent.documents.replication.partitioned import LogTrimmer
from tests.documents.unit.replication.stores import partition, write

pytestmark = pytest.mark.usefixtures("one_partition")


def log_of(node):
    return [position for (position,) in partition(node).query("SELECT revision FROM $changes ORDER BY revision")]


def step(trimmer):
    trimmer.find_oldest()
    trimmer.remove_expired()


def write_many(node, count):
    for number in range(count):
        write(node, value=number)


def test_empty_log_is_due_after_a_whole_history(world, eu):
    trimmer = LogTrimmer(partition(eu))
    assert trimmer.due <= world.now
    step(trimmer)
    assert (trimmer.stepped_at, trimmer.due) == (world.now, world.now + 100.0)


def test_change_is_kept_for_the_whole_history(world, eu):
    start = world.now
    write(eu)
    world.now += 10.0
    write(eu)
    trimmer = LogTrimmer(partition(eu))
    for age_s, log in [(50.0, [1, 2]), (100.0, [1, 2]), (110.0, [2])]:
        world.now = start + age_s
        step(trimmer)
        assert (log_of(eu), trimmer.due) == (log, start + 100.0)
    step(trimmer)
    assert trimmer.due == start + 110.0


def test_step_removes_more_than_the_log_has_gained(world, eu, monkeypatch):
    monkeypatch.setattr(partitioned, "ROWS_MIN", 1)
    write_many(eu, 12)
    trimmer = LogTrimmer(partition(eu))
    world.now += 101.0
    write_many(eu, 3)
    step(trimmer)
    assert log_of(eu)[0] == 8
    step(trimmer)
    assert log_of(eu)[0] == 9


def test_step_is_bounded_however_much_the_log_has_gained(world, eu, monkeypatch):
    monkeypatch.setattr(partitioned, "ROWS_MAX", 2)
    trimmer = LogTrimmer(partition(eu))
    write_many(eu, 4)
    world.now += 101.0
    step(trimmer)
    assert log_of(eu) == [3, 4]


def test_changes_that_wait_for_their_causes_are_kept(world, eu, monkeypatch):
    write_many(eu, 4)
    monkeypatch.setattr(type(partition(eu)), "waiting_from", 3)
    world.now += 101.0
    step(LogTrimmer(partition(eu)))
    assert log_of(eu) == [3, 4]


def test_step_writes_nothing_before_a_change_has_expired(world, eu):
    write(eu)
    mutations = eu.store.mutations
    for _ in range(2):
        world.now += 50.0
        step(LogTrimmer(partition(eu)))
    assert eu.store.mutations == mutations


def expire_steadily(world, node, seconds):
    """A trimmer of a log in which one change expires each second, starting now."""
    for _ in range(seconds):
        write(node)
        world.now += 1.0
    world.now += 100.5 - seconds
    return LogTrimmer(partition(node))


def test_changes_gather_between_steps(world, eu):
    trimmer = expire_steadily(world, eu, 40)
    steps = 0
    for _ in range(50):
        if trimmer.is_due(world.now):
            step(trimmer)
            steps += 1
        world.now += 1.0
    assert log_of(eu) == [] and steps <= 11  # a twentieth of the history is five seconds


def test_a_backlog_or_a_busy_log_is_trimmed_without_a_pause(world, eu, monkeypatch):
    monkeypatch.setattr(partitioned, "ROWS_MIN", 3)
    trimmer = expire_steadily(world, eu, 20)
    step(trimmer)
    assert not trimmer.is_due(world.now)
    write_many(eu, 3)
    assert trimmer.is_due(world.now)
    world.now += 30.0
    step(trimmer)
    assert trimmer.is_due(world.now)
