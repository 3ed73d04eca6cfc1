"""A region's global replica: rejected writes are retried and deduplicated, and leader changes make outcomes unknown."""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

from agent.consensus.hierarchy.config import HierarchyTiming
from agent.consensus.hierarchy.core.commands import BootstrapGlobal
from agent.consensus.hierarchy.core.part import GlobalPart, global_part
from agent.consensus.hierarchy.region_replica import BATCH_BYTES_MAX, RegionReplica, batches
from agent.consensus.hierarchy.stats import GlobalStats
from agent.consensus.interfaces import Job
from agent.consensus.machine.commands import Put
from agent.consensus.machine.envelope import encode_command, seal
from agent.consensus.machine.machine import BUILT_IN, Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import Registry
from agent.consensus.replica.log import COMMAND, Entry, Members, Peer
from tests.harness.wait import until

ALONE = Members(voters=(7,), peers=(Peer(7, "eu"),))
TIMING = HierarchyTiming(heartbeat=0.01, election=0.05)


class Region:
    """A regional group that commits proposals on the test's command."""

    def __init__(self) -> None:
        self.machine = Machine(Registry((*BUILT_IN, global_part())))
        self.term = 3
        self.jobs: list[Job] = []
        self.decide(encode_command(BootstrapGlobal(7, ALONE, 1, 1)))

    @property
    def part(self) -> GlobalPart:
        part = self.machine.parts["global"]
        assert isinstance(part, GlobalPart)
        return part

    def submit(self, job: Job) -> None:
        self.jobs.append(job)

    def decide(self, command: bytes) -> Outcome:
        outcome = self.machine.apply(Entry(self.term, self.machine.index + 1, COMMAND, seal(0, 0, 0, 0, command)))
        assert outcome is not None
        return outcome


class RecordingCallback(Job):
    __slots__ = ("told",)

    def __init__(self, command: bytes) -> None:
        super().__init__(command, 0, 0, 0, False, 0.0)
        self.told: list[object] = []

    def finish(self, outcome: Outcome) -> None:
        self.told.append(outcome.value)

    def fail(self, reason: str, leader: int) -> None:
        self.told.append(reason)


def run(test: Callable[[Region, RegionReplica], Awaitable[None]]) -> None:
    async def go() -> None:
        region = Region()
        broken: list[str] = []
        host: Any = SimpleNamespace(term=region.term, submit=region.submit)
        replica = RegionReplica(host, region.part, TIMING, GlobalStats(), lambda member, message: None, lambda changed: None, broken.append)
        replica.start()
        await test(region, replica)
        replica.end()
        assert broken == []

    asyncio.run(go())


async def elected(region: Region, replica: RegionReplica) -> None:
    while not replica.leads or region.jobs:
        await until(lambda: region.jobs or replica.leads)
        jobs, region.jobs = region.jobs, []
        for job in jobs:
            job.finish(region.decide(job.command))
            replica.progress()


def test_response_waits_for_the_region_to_persist_the_commit() -> None:
    async def test(region: Region, replica: RegionReplica) -> None:
        await elected(region, replica)
        asked = RecordingCallback(encode_command(Put(b"k", b"v")))
        replica.submit(asked)
        await elected_after(region, replica, asked)
        assert asked.told == [1] and region.part.machine.kv.records[b"k"].value == b"v"

    run(test)


def test_global_time_continues_after_a_late_apply() -> None:
    async def test(region: Region, replica: RegionReplica) -> None:
        await elected(region, replica)
        region.part.machine.shared.time_ms = 3_600_000
        assert replica.machine_ms() == 3_600_000
        await until(lambda: replica.machine_ms() > 3_600_000, "the time to go on")

    run(test)


async def elected_after(region: Region, replica: RegionReplica, asked: RecordingCallback) -> None:
    """Commit pending writes until the command has its response."""
    while not asked.told:
        await until(lambda: region.jobs or asked.told)
        await elected(region, replica)


def test_rejected_write_is_retried_and_deduplicated() -> None:
    async def test(region: Region, replica: RegionReplica) -> None:
        await elected(region, replica)
        asked = RecordingCallback(encode_command(Put(b"k", b"v")))
        replica.submit(asked)
        await until(lambda: region.jobs)
        first = region.jobs.pop()
        first.fail("lost", 0)
        await until(lambda: region.jobs)
        again = region.jobs.pop()
        assert again.command == first.command
        assert region.decide(first.command).error == ""
        assert region.decide(again.command).error == "conflict"
        replica.progress()
        await elected_after(region, replica, asked)
        assert region.part.machine.kv.records[b"k"].version == 1
        # It is persisted, so nothing is retried.
        again.fail("lost", 0)
        await asyncio.sleep(0.05)
        assert all(job.command != first.command for job in region.jobs)

    run(test)


def test_region_leader_change_makes_outcomes_unknown() -> None:
    async def test(region: Region, replica: RegionReplica) -> None:
        await elected(region, replica)
        asked, late = RecordingCallback(encode_command(Put(b"k", b"v"))), RecordingCallback(encode_command(Put(b"k", b"v")))
        replica.submit(asked)
        await until(lambda: region.jobs)
        replica.end()
        assert asked.told == ["unknown"] and not replica.leads
        replica.submit(late)
        await until(lambda: late.told)
        assert late.told == ["not_leader"]

    run(test)


def test_commands_go_into_the_log_in_batches_of_bounded_size() -> None:
    sizes = [100_000, 100_000, 100_000, 250_000, 10]
    made = batches([(number, b"x" * size) for number, size in enumerate(sizes)])
    assert [[ticket for ticket, _ in batch] for batch in made] == [[0, 1], [2], [3, 4]]
    assert all(sum(len(data) for _, data in batch) <= BATCH_BYTES_MAX for batch in made)
    assert batches([]) == []
