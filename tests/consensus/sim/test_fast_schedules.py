"""The fast path under random faults: histories stay linearizable and exactly-once, and no acknowledged command is lost."""

from random import Random
from statistics import median

import pytest

from agent.consensus.machine.outcome import Outcome
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from tests.consensus.sim.fast_mutants import MUTANTS
from tests.harness.budget import sampled
from tests.harness.consensus.fast_swarm import CrashAfterFastCommit, FastService, FastSwarm, fast
from tests.simulators.consensus import machine
from tests.simulators.consensus.clients import ClientsConfig
from tests.simulators.consensus.host import Host, Response
from tests.simulators.consensus.machine import Command
from tests.simulators.consensus.oracle import Violation
from tests.simulators.consensus.run import ConsensusScenario, Run
from tests.simulators.consensus.service import Service
from tests.simulators.consensus.settings import Settings
from tests.simulators.consensus.swarm import ConsensusSwarm
from tests.simulators.disk import DiskConfig
from tests.simulators.engine import Engine
from tests.simulators.network import NetworkConfig

CHUNK = 50
WRITERS = ClientsConfig(count=6, keys=2, counters=0, think_s=0.006, read_shares=(0.1, 0.3, 0.6))


def played(plan: ConsensusScenario, swarm: type[FastSwarm], kind: type[Raft] = Raft) -> int:
    """How many commands were answered before they were committed."""
    run = Run(plan, fast(swarm, kind))
    run.go()
    service = run.swarm.service
    assert isinstance(service, FastService)
    return service.fast


@pytest.mark.parametrize("chunk", sampled(range(2)))
def test_invariants_hold_under_random_faults(chunk: int) -> None:
    plans = [
        ConsensusScenario(seed=seed, clients=ClientsConfig(count=4, keys=3)) for seed in range(1 + chunk * CHUNK, 1 + (chunk + 1) * CHUNK)
    ]
    assert sum(played(plan, FastSwarm) for plan in plans) > 4 * CHUNK


@pytest.mark.slow
def test_invariants_hold_on_power_loss_at_decision_time() -> None:
    """Power fails at the leader, whose log alone may have the command, or everywhere, with the leader staying down."""
    assert sum(played(ConsensusScenario(seed=seed, features=(), clients=WRITERS), CrashAfterFastCommit) for seed in range(40)) > 100


@pytest.mark.slow
@pytest.mark.parametrize("kind", MUTANTS, ids=lambda kind: kind.__name__)
def test_broken_fast_path_is_caught(kind: type[Raft]) -> None:
    for seed in range(200):
        try:
            played(ConsensusScenario(seed=seed, features=(), clients=WRITERS), CrashAfterFastCommit, kind)
        except Violation as error:
            if "linearizable" in str(error):
                return
            raise
    raise AssertionError("not caught in 200 schedules")


def test_put_on_an_expired_session_is_not_acknowledged() -> None:
    """The member was down past the session's expiry, and learns of the leader before catching up."""
    swarm = FastSwarm(Engine(1), fast().factory, Settings(voters=3, zones=1))
    swarm.start()
    leader = elected(swarm)
    away = next(host for host in swarm.hosts if host is not leader)
    short, long = (ask(swarm, leader, Command(0, 0, 0, machine.open_session(ttl_ms))) for ttl_ms in (700, 60_000))
    assert isinstance(short.value, int) and isinstance(long.value, int)
    assert not ask(swarm, away, Command(short.value, 1, 0, machine.put("k", "before"))).error
    swarm.crash(away, power=False)
    assert leader.machine is not None
    request = 0
    while short.value in leader.machine.sessions.table:
        request += 1
        ask(swarm, leader, Command(long.value, request, 0, machine.put("other", "v")))
        swarm.engine.run(swarm.engine.now + 0.05)
    swarm.restart(away)
    while away.core is None or not away.core.leader:
        swarm.engine.run(swarm.engine.now + 0.0002)
    assert away.machine is not None and short.value in away.machine.sessions.table
    assert ask(swarm, away, Command(short.value, 2, 0, machine.put("k", "after"))).error == "session_not_found"


def elected(swarm: ConsensusSwarm) -> Host:
    while (leader := swarm.leader()) is None:
        swarm.engine.run(swarm.engine.now + 0.1)
    swarm.engine.run(swarm.engine.now + 1.0)
    return leader


def ask(swarm: ConsensusSwarm, home: Host, command: Command) -> Outcome:
    answers: list[Response] = []
    swarm.service.propose(home, command, answers.append)
    while not answers:
        swarm.engine.run(swarm.engine.now + 0.0005)
    assert answers[0].status == "ok" and isinstance(answers[0].value, Outcome)
    return answers[0].value


class OneWriter:
    """Sends sequential blind writes to distinct keys at a follower 10 ms from the other replicas."""

    def __init__(self, swarm: type[ConsensusSwarm]) -> None:
        settings = Settings(
            voters=3,
            zones=1,
            network=NetworkConfig(same_zone_s=0.01, same_region_s=0.01, spread=0.0),
            disk=DiskConfig(fsync_s=0.0002),
        )
        core = fast(FastSwarm, config=RaftConfig())
        self.swarm = swarm(Engine(5), core.factory, settings)
        self.swarm.network = type(self.swarm.network)(settings.network, [(0, 0)] * 3, Random(1), [1.0] * 4096)
        if isinstance(self.swarm, FastSwarm):
            self.swarm.entries_late_s = 0.0
        self.swarm.start()
        self.took_s: list[float] = []

    def measure(self, count: int) -> float:
        swarm = self.swarm
        leader = elected(swarm)
        home = next(host for host in swarm.hosts if host is not leader)
        session = ask(swarm, home, Command(0, 0, 0, machine.open_session(60_000))).value
        assert isinstance(session, int)
        for request in range(1, count + 1):
            began = swarm.engine.now
            assert not ask(swarm, home, Command(session, request, 0, machine.put(f"k{request}", "v"))).error
            self.took_s.append(swarm.engine.now - began)
        return median(self.took_s)


def test_a_decision_takes_one_round_trip_and_the_ordered_path_two() -> None:
    """With a 20 ms round trip. The target is at most 0.7 of the ordered path's median."""
    quick = OneWriter(FastSwarm).measure(40)
    ordered = OneWriter(ConsensusSwarm).measure(40)
    print(f"fast {quick * 1e3:.1f} ms, ordered {ordered * 1e3:.1f} ms")
    assert 0.020 <= quick < 0.023
    assert 0.040 <= ordered < 0.045
    assert quick <= 0.7 * ordered
    assert Service.propose is not FastService.propose
