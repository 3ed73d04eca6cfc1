"""A tier node's circuit breaker under any sequence of events."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from agent.cache.redis.breaker import BACKOFF_S, BACKOFF_S_MAX, CALLS_MIN, CLOSED, HALF_OPEN, OPEN, SPAN_S, TRIALS, Breaker
from tests.harness.budget import examples


class AnyHistory(RuleBasedStateMachine):
    """Calls begin and end, time passes, probes are made."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 100.0
        self.draw = 0.5
        self.breaker = Breaker(lambda: self.draw)
        self.out: list[tuple[int, float, int]] = []
        self.changes = 0

    @rule(seconds=st.floats(0, 3))
    def time_passes(self, seconds: float) -> None:
        self.now += seconds

    @rule(draw=st.floats(0, 1, exclude_max=True))
    def luck_changes(self, draw: float) -> None:
        self.draw = draw

    @rule()
    def a_call_begins(self) -> None:
        ticket = self.breaker.admit()
        assert (ticket == 0) == (self.breaker.state == OPEN or (self.breaker.state == HALF_OPEN and self.trials_out() >= TRIALS))
        if ticket:
            self.out.append((ticket, self.now, self.changes))

    def trials_out(self) -> int:
        return sum(1 for _, _, changes in self.out if changes == self.changes)

    @precondition(lambda self: self.out)
    @rule(data=st.data(), result=st.sampled_from(["good", "timeout", "gone", "left"]))
    def a_call_ends(self, data: st.DataObject, result: str) -> None:
        ticket, began, changes = self.out.pop(data.draw(st.integers(0, len(self.out) - 1)))
        before = self.breaker.state, self.breaker.until
        if result == "good":
            changed = self.breaker.record_success(ticket, self.now)
        elif result == "left":
            self.breaker.gave_up(ticket)
            changed = False
        elif result == "gone" and changes == self.changes:
            changed = self.breaker.trip(self.now, "gone")
        else:
            changed = self.breaker.record_failure(ticket, self.now, began, "timeout")
        if changes != self.changes:
            assert not changed and (self.breaker.state, self.breaker.until) == before, "a call of before the last change counts no more"
        if changed:
            assert result != "left"
            self.note(before[0])

    @precondition(lambda self: self.breaker.probe_due(self.now) or self.breaker.needs_probe)
    @rule(good=st.booleans())
    def a_probe(self, good: bool) -> None:
        before = self.breaker.state
        self.breaker.record_probe(self.now, self.now, None if good else "timeout")
        if self.breaker.state != before:
            self.note(before)
        if before != CLOSED and not good:
            assert self.breaker.state == OPEN

    def note(self, before: int) -> None:
        self.changes += 1
        assert (before, self.breaker.state) in {(CLOSED, OPEN), (OPEN, HALF_OPEN), (HALF_OPEN, OPEN), (HALF_OPEN, CLOSED)}
        if self.breaker.state == OPEN:
            pause = self.breaker.until - self.now
            assert pause + 1e-9 >= BACKOFF_S / 2 and pause <= BACKOFF_S_MAX

    @invariant()
    def the_reason_is_there_while_it_is_not_closed(self) -> None:
        assert (self.breaker.why is None) == (self.breaker.state == CLOSED)


TestAnyHistory = AnyHistory.TestCase
TestAnyHistory.settings = settings(max_examples=examples(50))


def closed() -> Breaker:
    return Breaker(lambda: 0.5)


@given(st.floats(0.02, 0.5), st.integers(1, 50), st.floats(0, 0.99))
def test_total_failure_opens_within_a_second(timeout_s: float, at_a_time: int, phase: float) -> None:
    """`at_a_time` calls run concurrently, each replaced as soon as it fails."""
    breaker = closed()
    now = began = 100 + phase
    while breaker.state == CLOSED:
        tickets = [breaker.admit() for _ in range(at_a_time)]
        for ticket in tickets:
            breaker.record_failure(ticket, now + timeout_s, now, "timeout")
        now += timeout_s
    assert now - began <= max(1.0, 2 * timeout_s) and breaker.why == "timeout"


@given(st.integers(2, 200), st.randoms(use_true_random=False))
def test_half_failing_opens_in_any_order(calls_per_s: int, random) -> None:  # type: ignore[no-untyped-def]
    """Within one second of failures, at more than CALLS_MIN calls per second."""
    breaker = closed()
    now = 100.0
    calls = 2 * CALLS_MIN + calls_per_s
    outcomes = [True, False] * (calls // 2)
    random.shuffle(outcomes)
    for good in outcomes:
        now += 1 / calls
        ticket = breaker.admit()
        if not ticket:
            return
        if good:
            breaker.record_success(ticket, now)
        else:
            breaker.record_failure(ticket, now, now - 0.01, "timeout")
    assert breaker.state == OPEN


def test_single_failures_among_many_good_calls_leave_it_closed() -> None:
    breaker = closed()
    for at in range(10_000):
        now = 100 + at / 1000
        if at % 10 == 0:
            breaker.record_failure(breaker.admit(), now, now - 0.05, "timeout")
        else:
            breaker.record_success(breaker.admit(), now)
    assert (breaker.state, breaker.opened) == (CLOSED, 0)


def test_simultaneous_failures_count_once() -> None:
    """One server pause hits a hundred in-flight calls and those that arrive during it."""
    breaker = closed()
    for at in range(1000):
        breaker.record_success(breaker.admit(), 99 + at / 1000)
    tickets = [(breaker.admit(), 100 + at / 2000) for at in range(100)]
    for ticket, began in tickets:
        breaker.record_failure(ticket, began + 0.05, began, "timeout")
    assert breaker.state == CLOSED and breaker.needs_probe
    breaker.record_success(breaker.admit(), 100.2)
    assert not breaker.needs_probe


def test_one_failure_is_suspect_and_two_separate_ones_open() -> None:
    breaker = closed()
    breaker.record_failure(breaker.admit(), 100.05, 100.0, "timeout")
    assert breaker.needs_probe and breaker.state == CLOSED
    breaker.record_failure(breaker.admit(), 100.001 + SPAN_S, 100.6, "timeout")
    assert breaker.state == OPEN and not breaker.needs_probe


@pytest.mark.parametrize("closed_for_s", [0.0, 1.0, 100.0])
def test_backoff_grows_and_resets_after_recovery(closed_for_s: float) -> None:
    breaker = Breaker(lambda: 1 - 1e-12)
    now = 100.0
    pauses = []
    for _ in range(6):
        breaker.trip(now, "gone")
        pauses.append(round(breaker.until - now, 6))
        now = breaker.until
        while breaker.state != CLOSED:
            breaker.record_probe(now, now, None)
        now += closed_for_s
    grows = [0.25, 0.5, 1.0, 2.0, 4.0, 5.0]
    assert pauses == (grows if closed_for_s < BACKOFF_S_MAX else [0.25] * 6)


def test_recovery_is_jittered_across_agents() -> None:
    drawn = iter([at / 100 for at in range(100)])
    until = []
    for _ in range(100):
        breaker = Breaker(lambda: next(drawn))
        breaker.trip(100.0, "gone")
        until.append(breaker.until)
    assert len({round(at, 4) for at in until}) == 100 and max(until) - min(until) > BACKOFF_S / 3
