"""The replica host with a scripted core: inputs, effect order and failures."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any

import msgspec
import pytest
import uvloop

from agent.consensus import applier as applier_module
from agent.consensus import host as host_module
from agent.consensus.host import Host
from agent.consensus.interfaces import Job
from agent.consensus.machine.commands import Put, SessionOpen
from agent.consensus.machine.envelope import encode_command, seal, unseal
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine_time import MachineTime
from agent.consensus.modes.core.epoch import FAST
from agent.consensus.reader import Reader
from agent.consensus.replica.io import (
    Applied,
    Changed,
    Deliver,
    Effect,
    EpochStarted,
    Input,
    Persist,
    Propose,
    Proposed,
    Read,
    ReadReady,
    Refused,
    Send,
    Stored,
)
from agent.consensus.replica.log import Entry, Members
from agent.runtime.log import Logger

COMMAND = encode_command(Put(b"k", b"v"))


class Script:
    """A core that gives each proposal the next index and delivers it once stored. `before` intercepts inputs."""

    def __init__(self) -> None:
        self.leader = 1
        self.commit = 0
        self.inputs: list[Input] = []
        self.index = 0
        self.term = 1
        self.waiting: list[tuple[Entry, ...]] = []
        self.before: Callable[[Input], tuple[Effect, ...] | None] = lambda event: None

    def step(self, now: float, event: Input) -> tuple[Effect, ...]:
        self.inputs.append(event)
        found = self.before(event)
        if found is not None:
            return found
        if isinstance(event, Propose):
            out: list[Effect] = []
            entries = []
            for ticket, data in event.items:
                self.index += 1
                entries.append(Entry(self.term, self.index, 0, data))
                out.append(Proposed(ticket, self.index, self.term))
            self.waiting.append(tuple(entries))
            return (*out, Persist(self.index, None, tuple(entries)), Send(2, "append"))
        if isinstance(event, Stored):
            batches, self.waiting = self.waiting, []
            return tuple(Deliver(batch) for batch in batches)
        if isinstance(event, Read):
            return (ReadReady(event.ticket, self.index),)
        return ()

    def next_wake(self) -> float:
        return inf


class Store:
    def __init__(self) -> None:
        self.batches: list[Persist] = []

    def persist(self, batch: Persist) -> None:
        self.batches.append(batch)

    def compact(self, index: int) -> None:
        """Nothing is kept."""


class RecordingCallback(Job):
    __slots__ = ("told",)

    def __init__(self) -> None:
        super().__init__(COMMAND, 0, 0, 0, False, 0.0)
        self.told: list[Any] = []

    def finish(self, outcome: Outcome) -> None:
        self.told.append(outcome)

    def fail(self, reason: str, leader: int) -> None:
        self.told.append(reason)


class Rig:
    def __init__(self) -> None:
        self.core = Script()
        self.store = Store()
        self.machine = Machine()
        self.host = Host(1, self.core, self.store, self.machine, Logger("error"))
        self.did: list[str] = []
        self.host.send = lambda to, message: self.did.append(f"send {to}")
        self.host.flush = lambda: self.did.append("flush")

    async def turn(self) -> None:
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    def stored(self) -> None:
        self.host.feed(Stored(self.store.batches[-1].number))


def run(work: Callable[[Rig], Awaitable[None]]) -> None:
    async def inside() -> None:
        await work(Rig())

    uvloop.run(inside())


def test_one_iteration_batches_one_proposal_write_and_flush() -> None:
    async def work(rig: Rig) -> None:
        jobs = [RecordingCallback() for _ in range(50)]
        for job in jobs:
            rig.host.submit(job)
        await rig.turn()
        proposals = [event for event in rig.core.inputs if isinstance(event, Propose)]
        assert [len(one.items) for one in proposals] == [50]
        assert len(rig.store.batches) == 1
        assert rig.did[:2] == ["send 2", "flush"]
        assert all(not job.told for job in jobs)
        rig.stored()
        await rig.turn()
        assert [job.told[0].revision for job in jobs] == list(range(1, 51))
        assert rig.host.applier.index == 50 and Applied(50) in rig.core.inputs
        assert rig.host.stats.commit_s.count == 50 and rig.host.in_flight == 0

    run(work)


def test_command_overwritten_by_another_term_is_lost() -> None:
    async def work(rig: Rig) -> None:
        job = RecordingCallback()
        rig.host.submit(job)
        await rig.turn()
        other = Entry(2, 1, 0, rig.core.waiting[0][0].data)
        rig.core.waiting = [(other,)]
        rig.stored()
        await rig.turn()
        assert job.told == ["lost"]

    run(work)


def test_rejection_is_reported_asynchronously() -> None:
    async def work(rig: Rig) -> None:
        rig.core.before = lambda event: (Refused(event.items[0][0], "not_leader", 3),) if isinstance(event, Propose) else None
        job = RecordingCallback()
        rig.host.submit(job)
        assert job.told == []
        await rig.turn()
        assert job.told == ["not_leader"] and rig.host.in_flight == 0

    run(work)


def test_commands_over_the_limit_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_module, "TICKETS_MAX", 2)

    async def work(rig: Rig) -> None:
        jobs = [RecordingCallback() for _ in range(3)]
        for job in jobs:
            rig.host.submit(job)
        await rig.turn()
        assert [job.told for job in jobs] == [[], [], ["busy"]]

    run(work)


def test_queued_reads_share_the_next_read_index() -> None:
    async def work(rig: Rig) -> None:
        heard: list[str] = []
        held = True

        def answer_late(event: Input) -> tuple[Effect, ...] | None:
            if isinstance(event, Applied):
                return (ReadReady(1, 0),)
            return () if isinstance(event, Read) and held else None

        rig.core.before = answer_late
        rig.host.read(lambda reason, index: heard.append("first"))
        await rig.turn()
        for name in ("second", "third"):
            rig.host.read(lambda reason, index, name=name: heard.append(name))
        rig.host.feed(Applied(0))
        held = False
        await rig.turn()
        assert heard == ["first", "second", "third"]
        assert len([event for event in rig.core.inputs if isinstance(event, Read)]) == 2

    run(work)


def test_lost_read_index_does_not_block_reads() -> None:
    async def work(rig: Rig) -> None:
        rig.core.before = lambda event: () if event == Read(1) else None
        heard: list[str] = []
        rig.host.read(lambda reason, index: heard.append("lost"))
        await rig.turn()
        rig.host.read(lambda reason, index: heard.append("next"))
        async with asyncio.timeout(60):
            while not heard:  # noqa: ASYNC110 - what is waited for has no event
                await asyncio.sleep(0.001)
        assert heard == ["next"]

    run(work)


def test_batched_reads_share_a_read_index_and_wait_for_apply() -> None:
    async def work(rig: Rig) -> None:
        rig.host.submit(RecordingCallback())
        await rig.turn()
        heard: list[tuple[str, int]] = []
        for _ in range(10):
            rig.host.read(lambda reason, index: heard.append((reason, index)))
        rig.host.read(lambda reason, index: heard.append((reason, index)), lease=True)
        await rig.turn()
        reads = [event for event in rig.core.inputs if isinstance(event, Read)]
        assert [one.lease for one in reads] == [False, True]
        assert heard == [], "index 1 is not applied yet"
        rig.stored()
        await rig.turn()
        assert heard == [("", 1)] * 11

    run(work)


def test_large_apply_yields_to_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applier_module, "SLICE_S", 0.0)

    async def work(rig: Rig) -> None:
        slices: list[int] = []
        rig.host.applier.watchers.append(slices.append)
        jobs = [RecordingCallback() for _ in range(100)]
        for job in jobs:
            rig.host.submit(job)
        await rig.turn()
        rig.stored()
        async with asyncio.timeout(60):
            while not jobs[-1].told:  # noqa: ASYNC110 - the loop's turns are what is tried
                await asyncio.sleep(0)
        assert slices == [16, 32, 48, 64, 80, 96, 100]

    run(work)


def test_newer_command_stops_the_member_with_advice() -> None:
    async def work(rig: Rig) -> None:
        job = RecordingCallback()
        job.command = msgspec.msgpack.encode(["later.thing", 1])
        rig.host.submit(job)
        await rig.turn()
        rig.stored()
        await rig.turn()
        assert rig.host.broken == "entry 1: command 'later.thing' is unknown to this build; install the version that knows it"

    run(work)


def test_core_exception_stops_the_host_and_notifies_callers() -> None:
    async def work(rig: Rig) -> None:
        jobs = [RecordingCallback(), RecordingCallback()]
        heard: list[str] = []
        rig.host.submit(jobs[0])
        await rig.turn()

        def broken(event: Input) -> tuple[Effect, ...] | None:
            raise AssertionError("cannot be")

        rig.core.before = broken
        rig.host.read(lambda reason, index: heard.append(reason))
        rig.host.submit(jobs[1])
        await rig.turn()
        assert "cannot be" in rig.host.broken
        assert jobs[0].told == ["unknown"], "it has its place, and may yet be committed"
        assert jobs[1].told in (["stopped"], ["unknown"]) and heard == ["stopped"]
        late = RecordingCallback()
        rig.host.submit(late)
        await rig.turn()
        assert late.told == ["stopped"]

    run(work)


def test_failing_callback_is_counted_and_isolated() -> None:
    class Raises(RecordingCallback):
        def finish(self, outcome: Outcome) -> None:
            raise ValueError("not well")

    def raises(*_: Any) -> None:
        raise ValueError("not well")

    async def work(rig: Rig) -> None:
        good = RecordingCallback()
        rig.host.applier.watchers.append(raises)
        rig.host.submit(Raises())
        rig.host.submit(good)
        await rig.turn()
        rig.host.read(raises)
        rig.stored()
        await rig.turn()
        assert len(good.told) == 1 and not rig.host.broken
        assert rig.host.stats.faults == 3

    run(work)


def test_machine_time_continues_on_a_new_leader() -> None:
    async def work(rig: Rig) -> None:
        now = 100.0
        rig.host.time = MachineTime(rig.machine, lambda: now)
        rig.machine.shared.time_ms = 5_000
        rig.core.before = lambda event: (Changed("leader", 1, 1, Members()),) if not isinstance(event, Propose) else None
        rig.host.start()
        await rig.turn()
        assert rig.host.leads
        assert rig.host.machine_ms() == 5_000
        now += 0.25
        rig.host.submit(RecordingCallback())
        await rig.turn()
        assert unseal(rig.core.waiting[0][0].data).time_ms == 5_250

    run(work)


def test_fresh_enough_stale_read_is_immediate() -> None:
    async def work(rig: Rig) -> None:
        reader = Reader(lambda: rig.host)
        heard: list[tuple[str, int]] = []
        reader.read("stale", lambda reason, index: heard.append((reason, index)), 1.0, 60.0)
        assert heard == [], "nothing is known of how fresh it is: the leader is asked"
        await rig.turn()
        assert heard == [("", 0)]
        reader.read("stale", lambda reason, index: heard.append((reason, index)), 1.0, 60.0)
        assert len(heard) == 2 and reader.age_s() < 60.0
        rig.core.before = lambda event: (Refused(event.ticket, "not_leader"),) if isinstance(event, Read) else None
        reader.read("linearizable", lambda reason, index: heard.append((reason, index)), 0.1)
        async with asyncio.timeout(60):
            while len(heard) < 3:  # noqa: ASYNC110 - what is waited for is other code's
                await asyncio.sleep(0.01)
        assert heard[2] == ("timeout", 0)
        reader.read("stale", lambda reason, index: heard.append((reason, index)), 1.0)
        assert len(heard) == 4, "any age will do"
        reader.stop()

    run(work)


def test_fast_path_requires_a_known_live_session() -> None:
    """The state machine may lag. A command is ordered within half a second, when half of the session's TTL must remain."""

    async def work(rig: Rig) -> None:
        host = rig.host
        host.fast, host.members = True, Members(voters=(1, 2, 3))
        opened = rig.machine.apply(Entry(1, 1, 0, seal(1, 0, 0, 0, encode_command(SessionOpen(60_000, 2_048)))))
        assert opened is not None and isinstance(opened.value, int)
        job = RecordingCallback()
        job.session, job.request = opened.value, 1
        assert not host.submit_fast(job)
        now = time.monotonic()
        host.renewed(job.session, now - 30.0, 0)
        assert not host.submit_fast(job)
        host.renewed(job.session, now, 1)
        assert not host.submit_fast(job), "its state machine has yet to hear of that command"
        rig.machine.apply(Entry(1, 2, 0, seal(1, 0, 0, 0, COMMAND)))
        host.renewed(job.session, now - 40.0, 1)  # its answer was late
        assert host.submit_fast(job)
        host._on_epoch_started(EpochStarted(3, FAST, 1, True, False, ""))
        assert not host.submit_fast(job)

    run(work)
