"""Calibrates `python -m tests.simulators fleet` on a small real fleet, then compares its predictions with measurements."""

import argparse
import os
import statistics
import time
from collections.abc import Sequence
from typing import Final

import msgspec

from loadtest.fleet.rig import EXCLUSIVE, FRESH_S, PAGES, PLAIN, Fleet
from loadtest.fleet.scenario import progress
from loadtest.fleet.traffic import Clients, Mix
from loadtest.fleet.traffic import RequestResult as Request
from loadtest.harness.processes import cpu_s, memory
from tests.simulators.fleet.assumptions import Assumptions, FleetResult, Workload
from tests.simulators.fleet.world import simulate

WARM_S: Final = 3.0
PHASE_S: Final = 6.0
SKEW: Final = 0.9
KEYS: Final = 200
OCTETS: Final = "pilotfish_coordinator_stream_bytes_total"
TOOK_LONG_S: Final = 1.0
"""A slower shard request is counted as having waited for an owner."""


def run(options: argparse.Namespace) -> int:
    """Measure, predict, measure again, and print both."""
    with Fleet() as fleet:
        fleet.grow(f"agent-{number:03}" for number in range(options.agents))
        fleet.whole_again_s()
        assumed = measured(fleet)
        progress("the assumptions are measured")
        cores = len(os.sched_getaffinity(0))
        workload = Workload(
            agents=options.agents,
            users=options.users,
            think_s=options.think,
            service=options.agents,
            seconds=options.seconds,
            keys=KEYS,
            skew=SKEW,
            fresh_s=FRESH_S,
            agents_per_core=max(options.agents / cores, 1.0),
            scenario="agents",
            share=1 / options.agents,
        )
        found = real(fleet, workload)
    print(f"{options.agents} agents, load average {os.getloadavg()[0]:.1f} on {cores} cores\n\n| assumed | |\n|---|---|")
    for name, value in msgspec.to_builtins(assumed).items():
        print(f"| {name} | {value:.4g} |")
    print(f"\n{beside(simulate(workload, assumed), found)}")
    if options.out:
        options.out.write_bytes(msgspec.json.format(msgspec.json.encode(assumed)) + b"\n")
    return 0


def _cpu_s(fleet: Fleet) -> float:
    return sum(cpu_s(fleet.agents[name].pid) for name in fleet.wanted)


def measured(fleet: Fleet) -> Assumptions:
    """Measure each kind of request separately, with few clients."""
    count = len(fleet.wanted)
    leader = fleet.heads.agents[fleet.heads.leader_name()]
    began, used, lead = time.monotonic(), _cpu_s(fleet), cpu_s(leader.pid)
    time.sleep(PHASE_S)
    passed = time.monotonic() - began
    idle, lead = (_cpu_s(fleet) - used) / passed, (cpu_s(leader.pid) - lead) / passed
    first, size_bytes = time.monotonic(), leader.metric(OCTETS)
    costs = {}
    for service, keys in ((PAGES, 5), (PLAIN, KEYS), (EXCLUSIVE, KEYS)):
        with Clients(fleet.entrances, 2, 0.005, Mix((service,), keys, 0.0, 0.0, 100, 0.0)) as clients:
            time.sleep(WARM_S)
            began, used, before = time.monotonic(), _cpu_s(fleet), len(clients.log)
            time.sleep(PHASE_S)
            spent, log = _cpu_s(fleet) - used - idle * (time.monotonic() - began), clients.log[before:]
        costs[service] = (max(spent, 0.0) / len(log) * 1000, statistics.median(one.took_s for one in log) * 1000)
    size_bytes = leader.metric(OCTETS) - size_bytes
    return Assumptions(
        coordinator_idle_cpu=max(lead - count * Assumptions().coordinator_cpu_ms / 1000, 0.0),
        coordinator_bytes=size_bytes / (time.monotonic() - first) / count,
        hit_cpu_ms=costs[PAGES][0],
        hit_ms=costs[PAGES][1],
        forward_cpu_ms=costs[PLAIN][0],
        forward_ms=costs[PLAIN][1],
        shard_cpu_ms=costs[EXCLUSIVE][0],
        shard_ms=costs[EXCLUSIVE][1],
        idle_cpu=idle / count,
        memory_mib=statistics.mean(memory(fleet.agents[name].pid).pss for name in fleet.wanted) / 1024,
    )


def real(fleet: Fleet, workload: Workload) -> FleetResult:
    """Run the workload on the real fleet, killing an agent and its application a third of the way in."""
    leader = fleet.heads.agents[fleet.heads.leader_name()]
    memory_gib = sum(memory(fleet.agents[name].pid).pss for name in fleet.wanted) / 2**20
    owner = fleet.call("GET", f"/v1/shards/{EXCLUSIVE}")["slices"][0]["owners"][0]
    for agent in fleet.agents.values():
        agent.post("/cache/purge", {"all": True, "cluster": False})
    mix = Mix((PAGES, PLAIN, EXCLUSIVE), workload.keys, workload.skew, 0.0, 10**9, 0.0)
    before = {name: cpu_s(fleet.agents[name].pid) for name in fleet.wanted}
    lead, size_bytes = cpu_s(leader.pid), leader.metric(OCTETS)
    began = time.monotonic()
    with Clients(fleet.entrances, workload.users, workload.think_s, mix) as clients:
        time.sleep(workload.seconds / 3)
        spent = cpu_s(fleet.agents[owner].pid) - before.pop(owner)
        killed = time.monotonic()
        fleet.wanted.discard(owner)
        fleet.agents[owner].kill()
        fleet.owners[owner].kill()
        time.sleep(max(began + workload.seconds - time.monotonic(), 0.0))
        passed = time.monotonic() - began
        spent, lead = spent + _cpu_s(fleet) - sum(before.values()), cpu_s(leader.pid) - lead
        size_bytes = leader.metric(OCTETS) - size_bytes
        log = list(clients.log)
    return _result(log, workload, passed, killed, spent / passed, memory_gib, lead / passed, size_bytes / passed / 1000)


def _result(
    log: Sequence[Request], workload: Workload, passed: float, killed: float, cores: float, memory_gib: float, lead: float, kb_s: float
) -> FleetResult:
    took = sorted(one.took_s for one in log)
    pages = [one.hit for one in log if one.service == PAGES]
    late = [one for one in log if one.service == EXCLUSIVE and one.ended > killed and one.took_s > TOOK_LONG_S]
    return FleetResult(
        requests=len(log),
        requests_per_s=len(log) / passed,
        hit_ratio=sum(pages) / len(pages),
        p50_ms=took[len(took) // 2] * 1000,
        p99_ms=took[len(took) * 99 // 100] * 1000,
        longest_s=took[-1],
        failed=sum(one.status != 200 for one in log),
        waited=len(late),
        whole_s=max((one.ended - killed for one in late), default=0.0),
        agent_cores=cores,
        memory_gib=memory_gib,
        coordinator_cpu=lead,
        coordinator_kb_s=kb_s,
        plans=0,
        keys_moved=0.0,
        replicas=(workload.agents, workload.agents - 1, workload.agents - 1),
    )


def beside(predicted: FleetResult, actual: FleetResult) -> str:
    """Render predictions, measurements and their error as Markdown."""
    rows = (
        ("requests a second", predicted.requests_per_s, actual.requests_per_s),
        ("share answered from caches, of what could be", predicted.hit_ratio, actual.hit_ratio),
        ("p50 ms", predicted.p50_ms, actual.p50_ms),
        ("p99 ms", predicted.p99_ms, actual.p99_ms),
        ("longest s", predicted.longest_s, actual.longest_s),
        ("all shards answered for again after s", predicted.whole_s, actual.whole_s),
        ("failed", predicted.failed, actual.failed),
        ("cores that agents use", predicted.agent_cores, actual.agent_cores),
        ("leading coordinator, share of a core", predicted.coordinator_cpu, actual.coordinator_cpu),
        ("leading coordinator, kB/s", predicted.coordinator_kb_s, actual.coordinator_kb_s),
    )
    lines = ["| | predicted | measured | error |", "|---|---|---|---|"]
    for name, one, other in rows:
        error = f"{(one - other) / other:+.0%}" if other else ""
        lines.append(f"| {name} | {one:.3g} | {other:.3g} | {error} |")
    return "\n".join(lines)
