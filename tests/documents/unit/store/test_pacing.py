"""Which writers wait for a tick, in simulated time."""

import heapq
from math import inf
from random import Random

import pytest

from agent.documents.engine.worker import TICK_S, Pacer

COMMIT_S, SECONDS = 0.001, 10


def commits_of(arrivals, think_s=None, write_s=0.0):
    """The size of each commit. With `think_s`, a writer sends its next write that long after the last was committed."""
    pacer, now, sizes = Pacer(), 0.0, []
    while arrivals and now < SECONDS:
        if pacer.tick_ends_at:
            now = pacer.tick_ends_at
            pacer.on_tick_end(max((time for time in arrivals if time <= now), default=0.0))
        now, size = max(now, arrivals[0]), 0
        while arrivals and arrivals[0] <= now:
            heapq.heappop(arrivals)
            size += 1
        began_at = now
        now += COMMIT_S + size * write_s
        pacer.on_commit(began_at, now, now, is_write_waiting=bool(arrivals) and arrivals[0] < now)
        for _ in range(size if think_s else 0):
            heapq.heappush(arrivals, now + think_s())
        sizes.append(size)
    return sizes


def test_independent_writes_share_commits():
    random = Random(0)
    sizes = commits_of(sorted(random.uniform(0, SECONDS) for _ in range(500 * SECONDS)))
    assert sum(sizes) / len(sizes) > 5


def test_ticks_build_no_backlog_at_a_busy_owner():
    """The writes take 90% of the owner's time. A tick after every commit would make each batch span 210 ms."""
    every_millisecond = [number / 1000 for number in range(1000 * SECONDS)]
    assert max(commits_of(every_millisecond, write_s=0.0009)) <= 41


def test_lone_writer_never_waits():
    assert len(commits_of([0.0], lambda: COMMIT_S)) >= SECONDS / (2 * COMMIT_S)


def test_a_single_write_that_meets_a_commit_does_not_wait_for_a_tick():
    pacer = Pacer()
    for second in range(5):
        pacer.on_commit(second, second + COMMIT_S, second + COMMIT_S, is_write_waiting=True)
        assert not pacer.tick_ends_at
        pacer.on_commit(second + COMMIT_S, second + 2 * COMMIT_S, second + 2 * COMMIT_S, is_write_waiting=False)


def test_few_writers_that_await_their_writes_keep_their_rate():
    random = Random(0)
    writes = sum(commits_of([0.0] * 4, lambda: random.uniform(0, COMMIT_S)))
    assert writes > 0.9 * 4 * SECONDS / (2 * COMMIT_S)


@pytest.mark.parametrize(
    ("commit_s", "has_own_writes", "is_early"),
    [(0.002, True, True), (0.008, True, False), (0.008, False, True), (0.0121, False, False)],
)
def test_peers_changes_commit_early_if_that_delays_nothing(commit_s, has_own_writes, is_early):
    """Commits begin every 12.5 ms, and the next tick begins 12 ms from now."""
    pacer = Pacer()
    for number in range(100):
        began_at = number * TICK_S / 2
        pacer.note_commit(began_at, began_at + commit_s)
    now = began_at + commit_s
    pacer.tick_ends_at = now + 0.012
    assert pacer.early_commit_at(now, has_own_writes=has_own_writes) == (now if is_early else inf)
