"""Measures throughput and per-agent CPU and memory, from one agent up to this machine's limit."""

import os
import subprocess
import time
from math import inf
from pathlib import Path
from typing import Final

from loadtest.fleet.rig import PAGES, PATIENCE_S, Fleet
from loadtest.harness import wrk
from loadtest.harness.processes import cpu_s, memory
from tests.harness.wait import wait_until

SPARE: Final = 0.15
"""The sweep stops before available memory falls below this fraction."""
BUSY: Final = 0.6
"""The sweep also stops when idle agents use this fraction of the cores."""
IDLE_S: Final = 5.0
SETTLE_S: Final = 120.0
LOAD_S: Final = 5
ASKED_MAX: Final = 8
"""Maximum agents under load at once, each with its own wrk."""


def spare() -> float:
    """Share of the machine's memory that is available."""
    rows = dict(line.split(":", 1) for line in Path("/proc/meminfo").read_text().splitlines())
    return int(rows["MemAvailable"].split()[0]) / int(rows["MemTotal"].split()[0])


def run(most: int) -> int:
    """Print a row for 1, 2, 4, … agents. Return 1 if requests failed."""
    if not wrk.present():
        print(f"wrk: {wrk.HOW_TO_GET}")
        return 1
    failed = 0
    print("| agents | CPU of an idle agent | memory of an agent MiB | requests a second | µs of CPU a request | failed | load average |")
    print("|---|---|---|---|---|---|---|")
    with Fleet() as fleet:
        count = 1
        while count <= most:
            before = len(fleet.agents)
            held = spare()
            fleet.grow(f"agent-{number:04}" for number in range(before, count))
            wait_until(fleet.heard, "a coordinator that hears all agents", PATIENCE_S)
            row, failures, idle = measured(fleet)
            failed += failures
            print(f"| {count} | {row} | {os.getloadavg()[0]:.1f} |", flush=True)
            if idle > BUSY * (os.cpu_count() or 1):
                print(f"{count} idle agents take {idle:.1f} cores: more would only wait for each other")
                break
            left = spare()
            each = max(held - left, 0.0) / (count - before)
            count = min(2 * count, most) if count < most else most + 1
            if left - each * (count - len(fleet.agents)) < SPARE:
                print(f"{len(fleet.agents)} agents leave {left:.0%} of the memory: the next step would not fit")
                break
    return 1 if failed else 0


def settled(pids: list[int]) -> float:
    """Return the idle CPU use in cores, once it stops falling. Agents that have just joined gossip more."""
    last, end = inf, time.monotonic() + SETTLE_S
    while True:
        used, began = sum(map(cpu_s, pids)), time.monotonic()
        time.sleep(IDLE_S)
        idle = (sum(map(cpu_s, pids)) - used) / (time.monotonic() - began)
        is_saturated = idle > BUSY * (os.cpu_count() or 1)  # then it stays level until the backlog is gone
        has_settled = idle > 0.9 * last and not is_saturated
        if has_settled or time.monotonic() >= end:
            return min(idle, last)
        last = idle


def measured(fleet: Fleet) -> tuple[str, int, float]:
    """Return the row's cells, the number of failed requests and the agents' idle CPU use in cores."""
    pids = [fleet.agents[name].pid for name in sorted(fleet.wanted)]
    idle = settled(pids)
    each_mib = sum(memory(pid).pss for pid in pids) / len(pids) / 1024
    used, began = sum(map(cpu_s, pids)), time.monotonic()
    clients = []
    for host, port in fleet.entrances()[:ASKED_MAX]:
        command = [*wrk.command(port, "/", LOAD_S, 4)[:-1], "-H", f"Host: {PAGES}", f"http://{host}:{port}/{PAGES}/1"]
        clients.append(subprocess.Popen(command, **wrk.surroundings()))
    counted = [wrk.counted(*client.communicate()) for client in clients]
    spent = sum(map(cpu_s, pids)) - used - idle * (time.monotonic() - began)
    requests, failures = sum(one.requests for one in counted), sum(sum(one.errors.values()) for one in counted)
    rate = sum(one.requests / one.duration_s for one in counted)
    # A negative value means that idle CPU use had not settled.
    each_us = f"{spent / requests * 1e6:.0f}" if spent > 0 else "?"
    return f"{idle / len(pids):.2%} | {each_mib:.0f} | {rate:,.0f} | {each_us} | {failures}", failures, idle
