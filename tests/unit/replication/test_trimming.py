"""Changes leave the log once they have expired, in bounded steps."""

from agent.documents.replication import trimming
from agent.documents.replication.trimming import LogTrimmer
from tests.unit.replication.stores import write


def log_of(node):
    return [position for (position,) in node.store.whole.query("SELECT revision FROM $changes ORDER BY revision")]


def write_many(node, count):
    for number in range(count):
        write(node, value=number)


def test_empty_log_is_due_after_a_whole_history(world, eu):
    trimmer = LogTrimmer(eu.store.whole)
    assert trimmer.due <= world.now
    trimmer.step()
    assert (trimmer.stepped_at, trimmer.due) == (world.now, world.now + 100.0)


def test_change_is_kept_for_the_whole_history(world, eu):
    start = world.now
    write(eu)
    world.now += 10.0
    write(eu)
    trimmer = LogTrimmer(eu.store.whole)
    for age_s, log in [(50.0, [1, 2]), (100.0, [1, 2]), (110.0, [2])]:
        world.now = start + age_s
        trimmer.step()
        assert (log_of(eu), trimmer.due) == (log, start + 100.0)
    trimmer.step()
    assert trimmer.due == start + 110.0


def test_step_removes_more_than_the_log_has_gained(world, eu):
    write_many(eu, 12)
    trimmer = LogTrimmer(eu.store.whole)
    world.now += 101.0
    write_many(eu, 3)
    trimmer.step(rows_min=1)
    assert log_of(eu)[0] == 8
    trimmer.step(rows_min=1)
    assert log_of(eu)[0] == 9


def test_step_is_bounded_however_much_the_log_has_gained(world, eu, monkeypatch):
    monkeypatch.setattr(trimming, "ROWS_MAX", 2)
    trimmer = LogTrimmer(eu.store.whole)
    write_many(eu, 4)
    world.now += 101.0
    trimmer.step()
    assert log_of(eu) == [3, 4]


def test_changes_that_wait_for_their_causes_are_kept(world, eu, monkeypatch):
    write_many(eu, 4)
    monkeypatch.setattr(type(eu.store.whole), "waiting_from", 3)
    world.now += 101.0
    LogTrimmer(eu.store.whole).step()
    assert log_of(eu) == [3, 4]


def test_step_writes_nothing_before_a_change_has_expired(world, eu):
    write(eu)
    mutations = eu.store.mutations
    for _ in range(2):
        world.now += 50.0
        LogTrimmer(eu.store.whole).step()
    assert eu.store.mutations == mutations


def expire_steadily(world, node, seconds):
    """A trimmer of a log in which one change expires each second, starting now."""
    for _ in range(seconds):
        write(node)
        world.now += 1.0
    world.now += 100.5 - seconds
    return LogTrimmer(node.store.whole)


def test_changes_gather_between_steps(world, eu):
    trimmer = expire_steadily(world, eu, 40)
    steps = 0
    for _ in range(50):
        if trimmer.is_due(world.now):
            trimmer.step()
            steps += 1
        world.now += 1.0
    assert log_of(eu) == [] and steps <= 11  # a twentieth of the history is five seconds


def test_a_backlog_or_a_busy_log_is_trimmed_without_a_pause(world, eu, monkeypatch):
    monkeypatch.setattr(trimming, "ROWS_MIN", 3)
    trimmer = expire_steadily(world, eu, 20)
    trimmer.step()
    assert not trimmer.is_due(world.now)
    write_many(eu, 3)
    assert trimmer.is_due(world.now)
    world.now += 30.0
    trimmer.step(rows_min=1)
    assert trimmer.is_due(world.now)
