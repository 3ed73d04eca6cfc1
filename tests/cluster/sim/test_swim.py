"""Membership guarantees in small simulated clusters. ``python -m tests.simulators swim`` runs larger ones."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from agent.cluster.swim.config import LAN, LOCAL
from agent.cluster.swim.io import UpdateMeta
from tests.simulators.engine import Engine
from tests.simulators.network import NetworkConfig
from tests.simulators.swim.run import GossipScenario, Report, simulate
from tests.simulators.swim.swarm import Swarm

ROOT = Path(__file__).resolve().parents[3]


def run(plan: GossipScenario) -> Report:
    report = simulate(plan)
    print(f"seed {plan.seed}, trace {report.trace}")
    return report


@pytest.mark.parametrize(("nodes", "minutes"), [(10, 4.0), pytest.param(100, 1.0, marks=pytest.mark.slow)])
def test_every_member_detects_each_crash_promptly(nodes: int, minutes: float) -> None:
    report = run(GossipScenario(nodes, minutes, 3, "crash"))
    assert report.crashes >= 4
    assert report.detected == report.crashes
    assert report.suspected_s["p50"] <= 2 * LAN.probe_interval_s + LAN.probe_timeout_s
    assert report.confirmed_s["max"] < 5.0
    assert report.false_positives == 0


def test_unreliable_network_causes_no_missed_or_false_deaths() -> None:
    report = run(GossipScenario(50, 2.0, 5, "loss"))
    assert report.crashes >= 5
    assert report.detected == report.crashes
    assert report.false_positives == 0


@pytest.mark.parametrize("scenario", ["partition", "asymmetric"])
def test_partitions_converge_within_10_s_of_healing(scenario: str) -> None:
    report = run(GossipScenario(60, 1.0, 7, scenario))
    assert report.convergence_s
    assert all(seconds is not None and seconds <= 10.0 for seconds in report.convergence_s), report.convergence_s


def test_indirectly_reachable_members_stay_alive() -> None:
    report = run(GossipScenario(60, 1.0, 9, "partial"))
    assert report.false_positives == 0


def test_clock_skew_has_no_effect() -> None:
    report = run(GossipScenario(30, 1.5, 11, "skew"))
    assert report.crashes >= 3
    assert report.detected == report.crashes
    assert report.false_positives == 0


def test_leaving_member_is_not_declared_dead() -> None:
    report = run(GossipScenario(30, 1.0, 13, "churn"))
    assert report.left >= 3
    assert report.false_positives == 0
    assert report.refutations == 0 or report.false_suspicions == 0


@pytest.mark.slow
def test_same_seed_gives_the_same_history_across_processes() -> None:
    program = "from tests.simulators.swim.run import *;"
    program += "print([simulate(GossipScenario(30, 0.7, 21, s)).trace for s in ('crash', 'loss', 'pause', 'partition')])"
    traces = set()
    for hash_seed in ("0", "1", "4242"):
        done = subprocess.run(
            [sys.executable, "-c", program],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        )
        traces.add(done.stdout)
    assert len(traces) == 1
    assert simulate(GossipScenario(30, 0.7, 22, "crash")).trace not in traces.pop()


def test_failure_names_its_seed() -> None:
    engine = Engine(77)
    engine.after(1.5, lambda: [][0])
    with pytest.raises(IndexError) as caught:
        engine.run(2.0)
    assert "seed 77, at 1.500000 s" in caught.value.__notes__[0]


@pytest.mark.slow
def test_slow_members_cause_false_deaths_only_in_plain_swim() -> None:
    ours, plain = (run(GossipScenario(50, 0.8, 1, "slow", setting=setting)) for setting in ("ours", "plain"))
    assert plain.false_positives >= 50
    assert plain.false_positives_at_healthy >= 1
    assert 50 * ours.false_positives <= plain.false_positives
    assert 50 * ours.false_positives_at_healthy <= plain.false_positives_at_healthy


@pytest.mark.slow
def test_paused_members_cause_false_deaths_only_in_plain_swim() -> None:
    ours, plain = (run(GossipScenario(60, 1.0, 2, "pause", setting=setting)) for setting in ("ours", "plain"))
    assert plain.false_positives >= 50
    assert plain.false_positives_at_healthy >= 1
    assert 50 * ours.false_positives <= plain.false_positives
    assert 50 * ours.false_positives_at_healthy <= plain.false_positives_at_healthy
    assert ours.unwell_declared_dead > 0  # paused members are still detected


@pytest.mark.slow
def test_traffic_grows_with_log_n_only() -> None:
    small, large = (run(GossipScenario(nodes, 0.5, 1, "steady")) for nodes in (10, 100))
    assert small.packets_s == pytest.approx(4 / LAN.probe_interval_s / 2, rel=0.1)
    assert large.packets_s == pytest.approx(small.packets_s, rel=0.1)
    assert large.bytes_s < 1.2 * small.bytes_s
    middle, most = (run(GossipScenario(nodes, 3.0 if nodes == 32 else 6.0, 1, "steady")) for nodes in (32, 96))
    assert most.stream_bytes_s < 1.6 * middle.stream_bytes_s


def agreed_after_s(swarm: Swarm) -> float:
    """Advance time until all members agree on the membership."""
    engine = swarm.engine
    began = engine.now
    while not swarm.converged() and engine.now < began + 30.0:
        engine.run(engine.now + 0.02)
    took_s = engine.now - began
    engine.run(engine.now + 3.0)
    return took_s


@pytest.mark.parametrize("nodes", [5, 20])
def test_local_cluster_detects_a_death_in_two_seconds(nodes: int) -> None:
    for seed in range(1, 11):
        swarm = Swarm(Engine(seed), LOCAL, nodes, NetworkConfig(), zones=1, join=True)
        assert agreed_after_s(swarm) < 0.5, f"joins, seed {seed}"
        swarm.crash(swarm.hosts[nodes // 2])
        assert agreed_after_s(swarm) < 2.5, f"a crash, seed {seed}"
        swarm.leave(swarm.hosts[-1])
        assert agreed_after_s(swarm) < 0.5, f"a leave, seed {seed}"
        swarm.restart(swarm.hosts[nodes // 2], (swarm.hosts[0].place,))
        assert agreed_after_s(swarm) < 0.5, f"a restart, seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 5))
def test_members_agree_after_unbounded_delays(seed: int) -> None:
    swarm = Swarm(Engine(seed), LAN, 12, NetworkConfig(stragglers=0.2))
    for host in swarm.hosts[1:4]:
        swarm.crash(host)
        swarm.engine.run(swarm.engine.now + 10.0)
        swarm.restart(host, (swarm.hosts[0].place,))
    swarm.crash(swarm.hosts[4])
    swarm.engine.run(swarm.engine.now + 10.0)
    swarm.network.stragglers = 0.0
    assert agreed_after_s(swarm) <= 10.0


def test_member_restarted_without_state_rejoins_promptly() -> None:
    """Its first incarnation is no higher than its previous life's, which its seeds do not know."""
    swarm = Swarm(Engine(4), LAN, 12, NetworkConfig(), join=True)
    agreed_after_s(swarm)
    gone = swarm.hosts[5]
    for number in range(60):
        swarm.feed(gone, UpdateMeta(b"%d" % number))
    agreed_after_s(swarm)
    swarm.leave(gone)
    agreed_after_s(swarm)
    swarm.crash(gone)
    fresh = swarm.hosts[6]
    swarm.crash(fresh)
    agreed_after_s(swarm)
    swarm.restart(fresh, (swarm.hosts[0].place,))
    agreed_after_s(swarm)
    assert fresh.core.member(gone.name) is None
    swarm.restart(gone, (fresh.place,))
    assert gone.core.own.incarnation < swarm.hosts[0].core.member(gone.name).incarnation
    assert agreed_after_s(swarm) < 2.0
