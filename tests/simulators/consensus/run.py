"""Runs one seeded schedule with a group, clients and faults, then verifies recovery and reports."""

from collections.abc import Callable
from random import Random
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from agent.consensus.replica.log import SnapshotMeta
from tests.simulators.consensus.clients import Clients, ClientsConfig
from tests.simulators.consensus.driver import Factory
from tests.simulators.consensus.host import Host
from tests.simulators.consensus.nemesis import Nemesis, draw_features
from tests.simulators.consensus.oracle import Oracle, Violation
from tests.simulators.consensus.settings import Settings
from tests.simulators.consensus.swarm import ConsensusSwarm
from tests.simulators.consensus.watch import Watcher
from tests.simulators.disk import DiskConfig
from tests.simulators.engine import Engine
from tests.simulators.history.linearizable import check
from tests.simulators.history.models import Counter, Model, Register
from tests.simulators.history.operation import Operation
from tests.simulators.history.report import explain
from tests.simulators.network import NetworkConfig

HEAL_S = 12.0
"""Simulated seconds after the last fault within which all requests must complete and replicas converge. With the simulation's timings, it
allows several failed elections, a membership change and a snapshot.
"""
STEP_S = 0.05


class Core(Struct, frozen=True):
    """A consensus core under test."""

    name: str
    factory: Factory
    encode: Callable[[Any], bytes] | None = None
    decode: Callable[[bytes], Any] | None = None
    swarm: type[ConsensusSwarm] = ConsensusSwarm
    """Mutants of the host are subclasses."""


class ConsensusScenario(Struct, frozen=True):
    seed: int = 1
    seconds: float = 2.0
    """Simulated seconds of faults."""
    voters: int = 0
    """0 draws 3 or 5 from the seed."""
    spares: int = -1
    """-1 draws 0 to 2 from the seed."""
    features: tuple[str, ...] | None = None
    """Fault types (`nemesis.FEATURES`). None draws them from the seed."""
    clients: ClientsConfig = ClientsConfig()
    clock_spread: float = 0.02
    """Maximum clock rate error. Two clocks can differ by 4%, within the 5% that leases tolerate."""
    stragglers: float = 0.0
    """Fraction of packets that are delayed without bound."""


class Report(Struct, frozen=True):
    plan: ConsensusScenario
    trace: str
    features: tuple[str, ...]
    hosts: int
    events: int
    checks: int
    simulated_s: float
    committed: int
    terms: int
    operations: int
    unknown: int
    stale_reads: int
    snapshots_installed: int
    crashes: int
    healed_s: float
    """Recovery time after the last fault."""
    injected_faults: dict[str, int]


def simulate(plan: ConsensusScenario, core: Core) -> Report:
    """Run a plan. Raises Violation or any exception from a core, annotated with the seed and the time."""
    run = Run(plan, core)
    try:
        return run.go()
    except Exception as error:
        error.add_note(f"seed {plan.seed}, features: {', '.join(run.features) or 'none'}, {len(run.swarm.hosts)} machines")
        error.add_note("what came before:\n" + "\n".join(f"  {line}" for line in run.swarm.notes))
        raise


class Counts(Watcher):
    def __init__(self) -> None:
        self.installs = 0
        self.crashes = 0

    def installed(self, host: Host, meta: SnapshotMeta) -> None:
        self.installs += 1

    def crashed(self, host: Host, power: bool) -> None:
        self.crashes += 1


class Run:
    """One run. The engine, clients and nemesis have separate random streams, so changing one does not affect the others."""

    def __init__(self, plan: ConsensusScenario, core: Core) -> None:
        self.plan = plan
        random = Random(f"{plan.seed}/plan")
        self.features = draw_features(random) if plan.features is None else plan.features
        voters = plan.voters or random.choice((3, 3, 3, 5))
        spares = plan.spares if plan.spares >= 0 else random.choice((0, 1, 2)) if {"members", "wipe"} & set(self.features) else 0
        engine = Engine(plan.seed)
        codec = random.random() < 0.25
        self.swarm = core.swarm(
            engine,
            core.factory,
            settings_for(self.features, voters, spares, random, plan.stragglers),
            encode=core.encode if codec else None,
            decode=core.decode if codec else None,
        )
        self.oracle = Oracle(self.swarm)
        self.swarm.watch(self.oracle)
        self.counts = Counts()
        self.swarm.watch(self.counts)
        self.swarm.start()
        # In some runs, sessions expire during the schedule.
        config = replace(plan.clients, session_ttl_ms=random.choice((60_000, 60_000, 700)))
        self.clients = Clients(self.swarm, self.oracle, config, Random(f"{plan.seed}/clients"))
        self.nemesis = Nemesis(self.swarm, self.features, Random(f"{plan.seed}/nemesis"), voters, plan.clock_spread)

    def go(self) -> Report:
        engine = self.swarm.engine
        engine.run(self.plan.seconds)
        self.nemesis.heal()
        healed = engine.now
        self.clients.stop()
        while not self.has_converged():
            if engine.now > healed + HEAL_S:
                raise self.liveness_violation()
            engine.run(engine.now + STEP_S)
        for host in self.swarm.hosts:
            self.oracle.same_state(host)
        check_histories(self.clients.recorder.operations)
        return self.report(engine.now - healed)

    def has_converged(self) -> bool:
        """Whether all requests have completed, membership is at its target, and every commit is applied everywhere."""
        if self.clients.waiting():
            return False
        leader = self.swarm.leader()
        if leader is None or leader.members.outgoing or self.nemesis.lost_voters(leader):
            return False
        ids = {*leader.members.voters, *leader.members.learners}
        applied = [host.applied for host in self.swarm.hosts if host.peer in ids]
        return min(applied) == max(applied) >= self.oracle.last_committed

    def liveness_violation(self) -> Violation:
        hosts = [
            f"{host.name} {host.role} term {host.term} applied {host.applied} commit {host.core.commit if host.core else '-'} "
            f"voters {self.swarm.names(host.members)}"
            for host in self.swarm.hosts
        ]
        return Violation(
            f"liveness: {HEAL_S:g} s after the last fault {self.clients.waiting()} clients wait, "
            f"committed {self.oracle.last_committed}; " + "; ".join(hosts)
        )

    def report(self, healed_s: float) -> Report:
        swarm, oracle = self.swarm, self.oracle
        operations = self.clients.recorder.operations
        return Report(
            plan=self.plan,
            trace=f"{swarm.engine.trace:016x}",
            features=self.features,
            hosts=len(swarm.hosts),
            events=swarm.engine.events,
            checks=oracle.checks,
            simulated_s=swarm.engine.now,
            committed=oracle.last_committed,
            terms=len(oracle.leaders),
            operations=len(operations),
            unknown=sum(not one.known for one in operations),
            stale_reads=self.clients.stale_reads,
            snapshots_installed=self.counts.installs,
            crashes=self.counts.crashes,
            healed_s=healed_s,
            injected_faults=self.nemesis.counts,
        )


def check_histories(operations: list[Operation]) -> None:
    """Raise Violation with an explanation if the history is not linearizable."""
    models: list[tuple[Model, str]] = [(Register(), "k"), (Counter(), "c")]
    for model, first in models:
        verdicts = check((one for one in operations if one.key[0] == first), model)
        if any(verdict.linearizable is False for verdict in verdicts):
            raise Violation(explain(verdicts))


def settings_for(features: tuple[str, ...], voters: int, spares: int, random: Random, stragglers: float = 0.0) -> Settings:
    network = NetworkConfig(
        same_zone_s=0.0005,
        same_region_s=random.choice((0.0005, 0.002, 0.01)),
        loss=random.choice((0.01, 0.05, 0.2)) if "loss" in features else 0.0,
        duplication=random.choice((0.05, 0.3)) if "disorder" in features else 0.0,
        reordering=0.1 if "disorder" in features else 0.0,
        stragglers=stragglers,
    )
    return Settings(
        voters=voters,
        spares=spares,
        network=network,
        disk=DiskConfig(fsync_s=random.choice((0.0005, 0.002, 0.01))),
        snapshot_every=random.choice((5, 20, 60)) if "snapshots" in features else 10_000,
        in_order="disorder" not in features,
        priorities=random.choice(((1,), (1,), (1, 2, 3))),
        ticks=True,
    )
