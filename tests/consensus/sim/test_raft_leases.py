"""Lease reads in their riskiest case: a partitioned leader while another is elected.

Random schedules rarely hit these few milliseconds, so the faults are scripted. The real core must survive them.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from agent.consensus.replica.io import Changed
from tests.consensus.sim import raft_mutants as mutants
from tests.simulators.consensus.clients import ClientsConfig
from tests.simulators.consensus.cores import RAFT_FAST, raft
from tests.simulators.consensus.host import Host
from tests.simulators.consensus.oracle import Violation
from tests.simulators.consensus.run import ConsensusScenario, Core, Run
from tests.simulators.consensus.watch import Watcher

EAGER = ClientsConfig(count=6, read_shares=(1.0, 0.0), timeout_s=0.05, lease_share=1.0, stale_share=0.0, think_s=0.02)
PLAN = ConsensusScenario(seconds=0.0, spares=0, features=(), clients=EAGER)
SEEDS = range(1, 13)
CUT_S = 0.5


class CutsOffWhoLed(Watcher):
    """Cuts one follower off from the leader, then isolates the leader when that follower campaigns.

    Nothing is written before, so the follower's log is current.
    """

    def __init__(self, run: Run) -> None:
        self.swarm = run.swarm
        self.writers = run.clients.clients[1::2]
        for client in self.writers:
            client.read_share = 1.0
        self.swarm.engine.run(self.swarm.engine.now + 0.1)
        leader = self.swarm.leader()
        assert leader is not None
        self.leader = leader
        self.deaf = next(host for host in self.swarm.hosts if host is not leader)
        self.done = False
        self.swarm.network.cut(leader.index, self.deaf.index)
        self.swarm.network.cut(self.deaf.index, leader.index)
        self.swarm.watch(self)

    def changed(self, host: Host, effect: Changed) -> None:
        if host is self.deaf and effect.role == "candidate" and not self.done:
            self.done = True
            cut_off(self.swarm, self.leader)
            for client in self.writers:
                client.read_share = 0.0


def cut_off(swarm: Any, host: Host) -> None:
    swarm.network.partition([[host.index], [other.index for other in swarm.hosts if other is not host]])


def begun(seed: int, core: Core, voters: int) -> Run:
    run = Run(replace(PLAN, seed=seed, voters=voters), core)
    while run.swarm.leader() is None:
        run.swarm.engine.run(run.swarm.engine.now + 0.1)
    run.swarm.engine.run(run.swarm.engine.now + 0.3)
    return run


def deaf_follower(seed: int, core: Core) -> None:
    run = begun(seed, core, 5)
    CutsOffWhoLed(run)
    run.swarm.engine.run(run.swarm.engine.now + 2 * CUT_S)
    run.go()


def apart_clocks(seed: int, core: Core) -> None:
    """The leader's clock is 20 % slow and the others 20 % fast, which stretches its lease by half."""
    run = begun(seed, core, 3)
    leader = run.swarm.leader()
    assert leader is not None
    for host in run.swarm.hosts:
        run.swarm.skew(host, 0.8 if host is leader else 1.2)
    run.swarm.engine.run(run.swarm.engine.now + 0.2)
    cut_off(run.swarm, leader)
    run.swarm.engine.run(run.swarm.engine.now + CUT_S)
    run.go()


def caught(arranged: Any, core: Core) -> list[str]:
    found = []
    for seed in SEEDS:
        try:
            arranged(seed, core)
        except Violation as violation:
            found.append(str(violation))
    return found


def test_voters_with_a_live_leader_deny_votes() -> None:
    assert caught(deaf_follower, raft()) == []


@pytest.mark.slow
def test_voters_that_ignore_the_lease_are_caught() -> None:
    found = caught(deaf_follower, mutants.core(mutants.BreaksPromises))
    assert any(text.startswith("no read staler than promised") for text in found), found


def test_leases_that_allow_for_drift_are_sound_with_clocks_that_drift() -> None:
    assert caught(apart_clocks, raft(replace(RAFT_FAST, clock_drift=0.4))) == []


@pytest.mark.slow
def test_leases_without_drift_margin_are_caught() -> None:
    found = caught(apart_clocks, raft(replace(RAFT_FAST, clock_drift=0.0)))
    assert any(text.startswith("no read staler than promised") for text in found), found
