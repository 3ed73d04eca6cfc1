"""Reads from the global state's replica: waiting and staleness tracking."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from agent.consensus.hierarchy.reader import MARKS_MAX, GlobalReader
from agent.consensus.machine.outcome import Outcome

Done = Callable[[str, Outcome | None], None]


class Group:
    """Marks are decided when the test says so."""

    def __init__(self) -> None:
        self.at = 5
        self.marks: list[Done] = []

    def applied(self) -> int:
        return self.at

    def submit(self, command: bytes, done: Done, timeout_s: float = 0.0, *, safe: bool = False) -> None:
        assert safe
        self.marks.append(done)

    def decide(self, number: int, index: int) -> None:
        self.marks[number]("", Outcome("", 1, index))


class RecordingCallback(list[tuple[str, int]]):
    def __call__(self, reason: str, index: int) -> None:
        self.append((reason, index))


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The reader's clock, which moves only when the test sets `now`."""
    clock = SimpleNamespace(now=1000.0)
    monkeypatch.setattr("agent.consensus.hierarchy.reader.time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def run(test: Callable[[Group, GlobalReader], Any]) -> None:
    async def go() -> None:
        group = Group()
        await test(group, GlobalReader(group))

    asyncio.run(go())


async def turn() -> None:
    await asyncio.sleep(0)
    await asyncio.sleep(0)


def test_linearizable_read_waits_for_a_later_mark_to_apply() -> None:
    async def test(group: Group, reader: GlobalReader) -> None:
        first, second, third = RecordingCallback(), RecordingCallback(), RecordingCallback()
        reader.read("linearizable", first, 5.0)
        reader.read("lease", second, 5.0)
        await turn()
        assert len(group.marks) == 1  # simultaneous reads share a mark
        reader.read("linearizable", third, 5.0)
        await turn()
        assert len(group.marks) == 2
        group.decide(0, 7)
        assert first == second == []
        group.at = 7
        reader.on_applied()
        assert first == second == [("", 7)] and third == []
        group.decide(1, 7)
        assert third == [("", 7)]
        reader.stop()

    run(test)


def test_in_flight_marks_are_bounded() -> None:
    async def test(group: Group, reader: GlobalReader) -> None:
        told = [RecordingCallback() for _ in range(MARKS_MAX + 3)]
        for one in told:
            reader.read("linearizable", one, 5.0)
            await turn()
        assert len(group.marks) == MARKS_MAX
        group.decide(0, 5)
        await turn()
        assert len(group.marks) == MARKS_MAX + 1
        for number in range(1, MARKS_MAX + 1):
            group.decide(number, 5)
        assert all(one == [("", 5)] for one in told)
        reader.stop()

    run(test)


def test_undecided_reads_fail_within_their_timeout() -> None:
    async def test(group: Group, reader: GlobalReader) -> None:
        refused, late = RecordingCallback(), RecordingCallback()
        reader.read("linearizable", refused, 5.0)
        await turn()
        group.marks[0]("not_leader", None)
        assert refused == [("not_leader", 0)]
        over = asyncio.Event()

        def ready(reason: str, index: int) -> None:
            late(reason, index)
            over.set()

        reader.read("linearizable", ready, 0.01)
        await asyncio.wait_for(over.wait(), 60)
        assert late == [("timeout", 0)]
        group.decide(1, 5)  # too late for it
        assert late == [("timeout", 0)]

    run(test)


def test_stale_replica_is_refreshed_or_reported(clock: SimpleNamespace) -> None:
    async def test(group: Group, reader: GlobalReader) -> None:
        good, bad = RecordingCallback(), RecordingCallback()
        reader.read("stale", good, 5.0, 1.0)
        await turn()
        clock.now += 0.25
        group.decide(0, 5)
        assert good == [("", 5)]
        assert reader.age_s() == 0.25
        reader.read("stale", bad, 5.0, 0.0)
        await turn()
        group.marks[1]("not_leader", None)
        assert bad == [("stale", 0)]

    run(test)


def test_freshness_dates_from_the_last_applied_mark_request(clock: SimpleNamespace) -> None:
    async def test(group: Group, reader: GlobalReader) -> None:
        def stale(bound_s: float) -> RecordingCallback:
            told = RecordingCallback()
            reader.read("stale", told, 5.0, bound_s)
            return told

        assert stale(60.0) == [] and stale(float("inf")) == [("", 5)]
        reader.prove(9, clock.now - 2.0)
        assert stale(60.0) == []  # the replica has not applied it yet
        group.at = 9
        reader.on_applied()
        assert stale(2.0) == [("", 9)]
        assert stale(1.999) == []
        reader.prove(3, clock.now - 30.0)  # older proofs change nothing
        assert reader.age_s() == 2.0
        assert reader.wanted_until > clock.now
        group.at = 0
        assert stale(60.0) == stale(float("inf")) == [("no_copy", 0)]
        reader.stop()

    run(test)
