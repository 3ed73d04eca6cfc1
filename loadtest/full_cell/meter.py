"""Measures each process's share of a core, and the commits, during one phase of a run."""

import time
from statistics import median
from typing import NamedTuple

import psutil

from loadtest.documents.fleet import total_cpu_s
from loadtest.full_cell import clocks
from loadtest.full_cell.fleet import BACKUP, HOME, CellFleet
from loadtest.harness.processes import memory, tree
from loadtest.turn.systems import commits_of

OWNERS = "owners"
DATABASES = {"PostgreSQL": HOME, "backup's PostgreSQL": BACKUP}


class Reading(NamedTuple):
    time_s: float
    real_s: float
    cpu_s: dict[str, dict[str, float]]
    """By kind and process."""
    database_cpu_s: dict[str, float]
    """By kind, with the processes that have exited."""
    commits: dict[str, int]
    """By region."""
    machine_idle_s: float
    machine_stolen_s: float
    """While a virtual machine's host ran others. It makes delays meaningless."""


def _own_cpu_s(pids: list[int]) -> dict[str, float]:
    used = {}
    for pid in pids:
        try:
            times = psutil.Process(pid).cpu_times()
        except psutil.NoSuchProcess:
            continue
        used[f"PID {pid}"] = times.user + times.system
    return used


def _agents_by_kind(fleet: CellFleet) -> dict[str, list[str]]:
    return {"client agents": fleet.client_names, OWNERS: fleet.owners, "backup's owners": fleet.backups}


def read(fleet: CellFleet) -> Reading:
    commits = {region: commits_of(server) for region, server in fleet.databases.items()}
    cpu_s = {kind: {name: fleet.agent_cpu_s(name) for name in names} for kind, names in _agents_by_kind(fleet).items()}
    servers = {kind: fleet.databases[region].process.pid for kind, region in DATABASES.items()}
    cpu_s |= {kind: _own_cpu_s(tree(pid)) for kind, pid in servers.items()}
    database_cpu_s = {kind: total_cpu_s(pid) for kind, pid in servers.items()}
    machine = psutil.cpu_times()
    return Reading(time.monotonic(), clocks.real_s(), cpu_s, database_cpu_s, commits, machine.idle, machine.steal)


def describe(before: Reading, after: Reading, turns: int) -> str:
    """Return a table of the load between two readings. It includes the idle load."""
    seconds = after.time_s - before.time_s
    real_s = after.real_s - before.real_s
    turns = max(turns, 1)
    lines = ["| Processes | Median share of a core | Busiest | Busiest / median | Cores | CPU ms per turn |"]
    total_s = 0.0
    for kind, processes in after.cpu_s.items():
        shares = [(used_s - before.cpu_s[kind].get(name, 0.0)) / seconds for name, used_s in processes.items()]
        if kind in DATABASES:
            used_s = after.database_cpu_s[kind] - before.database_cpu_s[kind]
            spread = f"| {kind} | | {max(shares):.0%} | |"
        else:
            used_s = sum(shares) * seconds
            spread = f"| {len(shares)} {kind} | {median(shares):.0%} | {max(shares):.0%} | {max(shares) / median(shares):.2f} |"
        lines.append(f"{spread} {used_s / seconds:.2f} | {1000 * used_s / turns:.1f} |")
        total_s += used_s
    lines.append(f"| All | | | | {total_s / seconds:.2f} | {1000 * total_s / turns:.1f} |")
    home, backup = ((after.commits[region] - before.commits[region]) / turns for region in (HOME, BACKUP))
    lines.append(f"commits per turn: {home:.2f} at home, {backup:.2f} at the backup")
    machine_s = real_s * (psutil.cpu_count() or 1)
    idle_share = (after.machine_idle_s - before.machine_idle_s) / machine_s
    stolen_share = (after.machine_stolen_s - before.machine_stolen_s) / machine_s
    lines.append(f"{turns / seconds:.1f} turns a second for {seconds:.1f} s, which took {real_s:.0f} real seconds")
    lines.append(f"the machine, which also runs the load generators, was {idle_share:.0%} idle, with {stolen_share:.0%} steal time")
    return "\n".join(lines)


def describe_memory(fleet: CellFleet) -> str:
    largest = {kind: max(memory(fleet.agents[name].pid).rss for name in names) for kind, names in _agents_by_kind(fleet).items()}
    return "largest resident memory, MiB: " + ", ".join(f"{kind} {kib / 1024:.0f}" for kind, kib in largest.items())
