"""Simulated hierarchical consensus: ordering, partitioned regions and mutants."""

import gc
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from agent.consensus.hierarchy.core.representative import Representative
from agent.consensus.replica.io import Changed, Persist, Stored
from agent.consensus.replica.log import Entry, HardState
from tests.harness.budget import sampled
from tests.simulators.consensus.clients import Clients
from tests.simulators.consensus.cores import RAFT_FAST, raft
from tests.simulators.consensus.hierarchy import World
from tests.simulators.consensus.hierarchy_run import GLOBAL_CLIENTS, GLOBAL_FAST, LOCAL_CLIENTS, HierarchyPlan, simulate_hierarchy
from tests.simulators.consensus.host import Host, Response
from tests.simulators.consensus.machine import Command, Query, put
from tests.simulators.consensus.regions import Region, part_of
from tests.simulators.consensus.service import STALE
from tests.simulators.engine import Engine

SEEDS_MAX = 40


@pytest.fixture(autouse=True)
def no_cycles() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("chunk", sampled(range(4)))
def test_invariants_hold_within_and_across_regions(chunk: int) -> None:
    """Besides regional invariants: one global order, one leader per term, one vote per region and term, linearizable global and local
    histories, and eventual recovery.
    """
    reports = [simulate_hierarchy(HierarchyPlan(seed)) for seed in range(1 + 15 * chunk, 16 + 15 * chunk)]
    assert sum(report.global_committed for report in reports) > 600
    assert sum(report.acting_changes for report in reports) > 60
    assert sum(report.global_operations for report in reports) > 250
    assert sum(report.local_operations for report in reports) > 1200
    assert sum(report.global_snapshots for report in reports) > 0


@pytest.mark.slow
def test_invariants_hold_with_unbounded_delays() -> None:
    reports = [simulate_hierarchy(HierarchyPlan(seed, stragglers=0.002)) for seed in range(1, 11)]
    assert sum(report.global_committed for report in reports) > 100


class RecordingCallback:
    """Records the result of one request."""

    def __init__(self) -> None:
        self.answers: list[Response] = []

    def __call__(self, answer: Response) -> None:
        self.answers.append(answer)

    @property
    def ok(self) -> bool:
        return any(answer.status == "ok" for answer in self.answers)


def world_of(seed: int) -> World:
    world = World(Engine(seed), raft(RAFT_FAST).factory, raft(GLOBAL_FAST).factory)
    world.start()
    world.engine.run(4.0)
    return world


def leader_of(region: Region) -> Host:
    leader = region.leader()
    assert leader is not None
    return leader


def globally(world: World, region: Region, key: str, value: str) -> RecordingCallback:
    asked = RecordingCallback()
    world.service.propose(leader_of(region), Command(0, 0, 0, put(key, value)), asked)
    return asked


@pytest.mark.parametrize("seed", sampled(range(1, 7)))
def test_partitioned_region_keeps_serving_local_state(seed: int) -> None:
    world = world_of(seed)
    engine, lonely = world.engine, world.regions[2]
    elsewhere = world.regions[0]
    assert globally(world, lonely, "k", "before")
    engine.run(engine.now + 1.0)
    local = Clients(lonely, world.oracles[2], LOCAL_CLIENTS, Random(seed))
    world.cut_off(2)
    cut = engine.now
    engine.run(cut + 3.0)

    here, there = globally(world, lonely, "k", "here"), globally(world, elsewhere, "k", "there")
    engine.run(engine.now + 2.0)
    assert there.ok and not here.ok
    mine = len([one for one in local.recorder.operations if one.start > cut + 1.0 and one.known])
    assert mine > 10

    leader = leader_of(lonely)
    replica = world.replica_of(leader)
    assert replica is not None
    staleness = replica.acting.staleness(world.now(leader))
    assert engine.now - cut - 0.1 <= staleness <= engine.now - cut + 1.0
    bounded, unbounded = RecordingCallback(), RecordingCallback()
    world.service.read(leader, Query("k"), STALE, bounded, 1.0)
    world.service.read(leader, Query("k"), STALE, unbounded, 60.0)
    assert [answer.status for answer in bounded.answers] == ["stale"]
    assert [answer.value for answer in unbounded.answers] == ["before"]

    world.across.heal()
    engine.run(engine.now + 4.0)
    replica = world.replica_of(leader_of(lonely))
    assert replica is not None and replica.acting.staleness(world.now(leader_of(lonely))) < 1.0
    fresh = RecordingCallback()
    world.service.read(leader_of(lonely), Query("k"), STALE, fresh, 1.0)
    assert fresh.answers[0].value in ("there", "here")
    assert {part_of(host).machine.digest() for host in world.hosts if part_of(host).applied == world.oracle.last_committed}


@pytest.mark.parametrize("seed", sampled(range(1, 5)))
def test_new_region_leader_continues_as_the_same_member(seed: int) -> None:
    """Also for the leading region, which keeps its term, vote and log."""
    world = world_of(seed)
    engine = world.engine
    clients = Clients(world, world.oracle, GLOBAL_CLIENTS, Random(seed))
    engine.run(engine.now + 1.0)
    number = max(world.oracle.leaders.items())[1]
    region = world.regions[number]
    first = leader_of(region)
    before = part_of(first)
    region.crash(first, power=True)
    engine.run(engine.now + 1.5)
    second = leader_of(region)
    assert second is not first
    after = part_of(second)
    assert after.me == before.me and after.hard.term >= before.hard.term and after.applied >= before.applied
    answered = len(clients.latencies)
    engine.run(engine.now + 2.0)
    assert len(clients.latencies) > answered


# -- broken on purpose


class SaysStoredEarly(Representative):
    """Reports state as stored once the region's leader has it, before the region commits it."""

    def _keep(self, batch: Persist, inputs: Any) -> None:
        super()._keep(batch, inputs)
        inputs.append(Stored(batch.number))


class EarlyWorld(World):
    acting = SaysStoredEarly


class ForgetfulWorld(World):
    """A new leader of a region begins without the member's vote."""

    def recovered(self, host: Host) -> Any:
        found = super().recovered(host)
        return replace(found, hard=HardState(found.hard.term, 0, found.hard.commit))


class HastyWorld(World):
    """A new region leader acts before applying its predecessors' writes."""

    def changed(self, host: Host, effect: Changed) -> None:
        super().changed(host, effect)
        host.role, host.term = effect.role, effect.term
        if effect.role == "leader" and part_of(host).me:
            self.begin(host)


class UnendingWorld(World):
    """A deposed region leader keeps acting, and persists through the new leader."""

    hops = 0

    def changed(self, host: Host, effect: Changed) -> None:
        """Never step down."""


class DisorderlyWorld(World):
    """Applies global commands on receipt instead of in the region's log order."""

    def applied(self, host: Host, entry: Entry, value: object) -> None:
        super().applied(host, entry, value)
        part = part_of(host)
        if host.role == "leader" and part.last > part.applied:
            part._apply(part.last)


@pytest.mark.slow
@pytest.mark.parametrize("world", [EarlyWorld, ForgetfulWorld, HastyWorld, UnendingWorld, DisorderlyWorld])
def test_a_broken_hierarchy_is_caught(world: type[World]) -> None:
    features = ("leader_crash", "transfer", "partial_across") if world is HastyWorld else ("leader_crash", "isolate", "transfer", "cut_off")
    for seed in range(26, 26 + SEEDS_MAX):
        try:
            simulate_hierarchy(HierarchyPlan(seed, features=features), world)
        except Exception as error:
            print(f"seed {seed}: {type(error).__name__}: {error}")
            return
    pytest.fail(f"{world.__name__} was not caught")
