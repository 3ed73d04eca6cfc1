"""Runs one seeded schedule of faults within and between regions, then verifies recovery."""

from collections.abc import Callable
from random import Random
from typing import Final

from msgspec import Struct

from agent.consensus.raft.config import RaftConfig
from tests.simulators.consensus.clients import Clients, ClientsConfig
from tests.simulators.consensus.cores import RAFT_FAST, raft
from tests.simulators.consensus.hierarchy import World
from tests.simulators.consensus.nemesis import Nemesis
from tests.simulators.consensus.oracle import Violation
from tests.simulators.consensus.regions import part_of
from tests.simulators.consensus.run import check_histories, settings_for
from tests.simulators.engine import Engine

GLOBAL_FAST: Final = RaftConfig(
    heartbeat_s=0.1, election_s=0.7, snapshot_retry_s=0.5, snapshot_chunk_bytes=1024, margin_entries=8, max_batch_bytes=2048, max_inflight=4
)
"""Timings of the global group. A response takes a cross-region round trip and two regional commits."""
INSIDE: Final = ("kill", "power", "leader_crash", "pause", "freeze", "partition", "isolate", "loss", "slow_disk", "snapshots", "transfer")
ACROSS: Final = ("cut_off", "one_way_across", "partial_across", "dark", "lossy")
"""Cross-region faults. cut_off isolates a region; one_way_across does so in one direction; partial_across separates two regions; dark cuts
a region's power; lossy drops cross-region packets from the start.
"""
MEAN_S: Final = 1.5
HEAL_S: Final = 30.0
STEP_S: Final = 0.1
GLOBAL_CLIENTS: Final = ClientsConfig(
    count=4, timeout_s=0.8, give_up_s=60.0, think_s=0.05, read_shares=(0.1, 0.5), stale_share=0.3, staleness_s=1.0
)
LOCAL_CLIENTS: Final = ClientsConfig(count=1, think_s=0.08, give_up_s=60.0)


class HierarchyPlan(Struct, frozen=True):
    seed: int = 1
    seconds: float = 7.0
    regions: int = 3
    features: tuple[str, ...] | None = None
    """Faults from `INSIDE` and `ACROSS`. None draws them from the seed."""
    stragglers: float = 0.0
    """Fraction of packets and disk operations that are delayed without bound."""


class HierarchyReport(Struct, frozen=True):
    plan: HierarchyPlan
    trace: str
    features: tuple[str, ...]
    events: int
    global_committed: int
    global_terms: int
    global_operations: int
    local_operations: int
    stale_reads: int
    acting_changes: int
    """Number of changes of a region's representative."""
    global_snapshots: int
    """Snapshots installed from another region."""
    healed_s: float


def simulate_hierarchy(plan: HierarchyPlan, world: Callable[..., World] = World) -> HierarchyReport:
    """Run a plan. Raises Violation or any exception from a core, annotated with the seed and recent events."""
    run = HierarchyRun(plan, world)
    try:
        return run.go()
    except Exception as error:
        error.add_note(f"seed {plan.seed}, features: {', '.join(run.features) or 'none'}")
        for region in run.world.regions:
            error.add_note(f"region {region.number + 1}:\n" + "\n".join(f"  {line}" for line in list(region.notes)[-25:]))
        raise


class HierarchyRun:
    def __init__(self, plan: HierarchyPlan, world: Callable[..., World] = World) -> None:
        self.plan = plan
        random = Random(f"{plan.seed}/plan")
        drawn = tuple(feature for feature in (*INSIDE, *ACROSS) if random.random() < 0.35)
        self.features = drawn if plan.features is None else plan.features
        inside = tuple(feature for feature in self.features if feature in INSIDE)
        self.engine = Engine(plan.seed)
        settings = settings_for(inside, random.choice((1, 3, 3)), 0, random, plan.stragglers)
        core = raft(RAFT_FAST)
        loss = 0.05 if "lossy" in self.features else 0.0
        self.world = world(
            self.engine, core.factory, raft(GLOBAL_FAST).factory, plan.regions, settings, random.choice((0.005, 0.02, 0.05)), loss
        )
        self.world.across.stragglers = plan.stragglers
        self.world.start()
        self.clients = Clients(self.world, self.world.oracle, GLOBAL_CLIENTS, Random(f"{plan.seed}/clients"))
        self.local = [
            Clients(region, oracle, LOCAL_CLIENTS, Random(f"{plan.seed}/clients/{region.number}"))
            for region, oracle in zip(self.world.regions, self.world.oracles, strict=True)
        ]
        self.nemeses = [
            Nemesis(region, inside, Random(f"{plan.seed}/nemesis/{region.number}"), settings.voters, 0.02, MEAN_S)
            for region in self.world.regions
        ]
        self.random = Random(f"{plan.seed}/nemesis")
        self.across = [feature for feature in self.features if feature in ACROSS and feature != "lossy"]
        self.healed = False
        if self.across:
            self.engine.after(self.random.expovariate(1.0 / MEAN_S), self._act)

    def _act(self) -> None:
        if self.healed:
            return
        feature = self.across[self.random.randrange(len(self.across))]
        self.engine.mark_text(feature)
        number = self.random.randrange(self.plan.regions)
        region = self.world.regions[number]
        region.note(f"fault: {feature}")
        network = self.world.across
        if feature == "dark":
            for host in region.hosts:
                self.nemeses[number].crash(host, power=True)
        else:
            network.heal()
            if feature == "cut_off":
                self.world.cut_off(number)
            elif feature == "one_way_across":
                sides = [[number], [one for one in range(self.plan.regions) if one != number]]
                network.partition(sides if self.random.random() < 0.5 else sides[::-1], one_way=True)
            else:
                other = (number + 1) % self.plan.regions
                network.cut(number, other)
                network.cut(other, number)
            self.engine.after(0.2 + self.random.expovariate(1.0 / 1.5), network.heal)
        self.engine.after(self.random.expovariate(1.0 / MEAN_S), self._act)

    def go(self) -> HierarchyReport:
        engine = self.engine
        engine.run(self.plan.seconds)
        self.heal()
        healed = engine.now
        while not self.has_converged():
            if engine.now > healed + HEAL_S:
                raise self.liveness_violation()
            engine.run(engine.now + STEP_S)
        for region, oracle in zip(self.world.regions, self.world.oracles, strict=True):
            for host in region.hosts:
                oracle.same_state(host)
                self.world.oracle.same_state(part_of(host))
        for clients in (self.clients, *self.local):
            check_histories(clients.recorder.operations)
        return self.report(engine.now - healed)

    def heal(self) -> None:
        self.healed = True
        self.world.across.heal()
        self.world.across.loss = self.world.across.stragglers = 0.0
        for nemesis in self.nemeses:
            nemesis.heal()
        for clients in (self.clients, *self.local):
            clients.stop()

    def has_converged(self) -> bool:
        """Whether all clients have responses and every replica has applied the committed global log."""
        if self.clients.waiting() or any(clients.waiting() for clients in self.local):
            return False
        applied = [part_of(host).applied for host in self.world.hosts]
        same = all(len({host.applied for host in region.hosts}) == 1 for region in self.world.regions)
        return same and min(applied) == max(applied) >= self.world.oracle.last_committed

    def liveness_violation(self) -> Violation:
        texts = []
        for region in self.world.regions:
            parts = ", ".join(f"{host.role} {host.applied}/{part_of(host).applied}" for host in region.hosts)
            texts.append(f"region {region.number + 1}: {parts}")
        waiting = f"{self.clients.waiting()} clients wait for the global group, {[one.waiting() for one in self.local]} for their regions"
        return Violation(f"liveness: {HEAL_S:g} s after the last fault {waiting}; " + "; ".join(texts))

    def report(self, healed_s: float) -> HierarchyReport:
        world = self.world
        return HierarchyReport(
            plan=self.plan,
            trace=f"{self.engine.trace:016x}",
            features=self.features,
            events=self.engine.events,
            global_committed=world.oracle.last_committed,
            global_terms=len(world.oracle.leaders),
            global_operations=len(self.clients.recorder.operations),
            local_operations=sum(len(clients.recorder.operations) for clients in self.local),
            stale_reads=self.clients.stale_reads,
            acting_changes=world.acting_changes,
            global_snapshots=world.global_snapshots,
            healed_s=healed_s,
        )
