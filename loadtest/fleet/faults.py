"""Faults injected into the fleet one at a time, under client traffic."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from loadtest.fleet.checks import Step
from loadtest.fleet.rig import EXCLUSIVE, PATIENCE_S, Fleet
from tests.harness.agent import ROOT
from tests.harness.wait import wait_until

CALM_S: Final = 2.0
"""Traffic before and after each fault that counts as part of it."""
ROLL_PATIENCE_S: Final = 1200.0


def pilotfish(fleet: Fleet, *arguments: str) -> str:
    """Run a CLI command and return its output. Raises RuntimeError if it fails."""
    command = [sys.executable, "-m", "agent", *arguments, "--coordinator", ",".join(f"http://{url}" for url in fleet.heads.urls)]
    done = subprocess.run(command, cwd=ROOT, env={**os.environ, "COLUMNS": "200"}, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode:
        raise RuntimeError(f"pilotfish {' '.join(arguments)}: {done.stderr or done.stdout}")
    return done.stdout


def leader_killed(fleet: Fleet) -> float:
    """Kill the leading coordinator, and restart it once the fleet has recovered."""
    leader = fleet.heads.leader_name()
    fleet.heads.agents[leader].kill()
    recovery_s = fleet.whole_again_s()
    fleet.heads.start(leader)
    return recovery_s


def coordinators_cut(fleet: Fleet, seconds: float) -> float:
    """Suspend all coordinators, which resembles a firewall that drops all packets."""
    coordinators = list(fleet.heads.agents.values())
    try:
        for coordinator in coordinators:
            coordinator.signal(signal.SIGSTOP)
        time.sleep(seconds)
    finally:
        for coordinator in coordinators:
            coordinator.signal(signal.SIGCONT)
    return fleet.whole_again_s()


def doubled(fleet: Fleet) -> float:
    """Double the number of agents."""
    number = len(fleet.agents)
    fleet.grow([f"agent-{one:03}" for one in range(number, number + len(fleet.wanted))])
    return fleet.whole_again_s()


def halved(fleet: Fleet) -> float:
    """Drain every other pair of agents, which halves the owners of each shard set."""
    names = sorted(fleet.wanted)
    fleet.shrink(name for index, name in enumerate(names) if index // 2 % 2 and len(names) > 2)
    return fleet.whole_again_s()


def rolled(fleet: Fleet, at_once: str) -> float:
    """Run a rolling restart through the coordinator."""
    before = fleet.restarts
    pilotfish(fleet, "rollout", "restart", "start", "--at-once", at_once, "--back-within", "120s", "--settle", "1s")
    found = wait_until(
        lambda: (row := fleet.call("GET", "/v1/restart")) and row["phase"] != "running" and row, "all to be restarted", ROLL_PATIENCE_S
    )
    if found["phase"] != "done" or fleet.restarts - before < len(fleet.wanted):
        raise RuntimeError(f"the restart did not end well: {found}, {fleet.restarts - before} agents were started again")
    return fleet.whole_again_s()


def moved(fleet: Fleet) -> float:
    """Manually move an eighth of the exclusive slots to another owner."""
    slices = fleet.call("GET", f"/v1/shards/{EXCLUSIVE}")["slices"]
    first = next(one["owners"][0] for one in slices if one["start"] == 0)
    to = next(one["owners"][0] for one in slices if one["owners"][0] != first)
    began = time.monotonic()
    pilotfish(fleet, "shards", "move", EXCLUSIVE, "--slots", "0-2047", "--to", to)

    def there() -> bool:
        found = fleet.call("GET", f"/v1/shards/{EXCLUSIVE}")
        return bool(found) and all(one["owners"] == [to] and not one["to"] for one in found["slices"] if one["start"] < 2048)

    wait_until(there, f"slots 0 to 2047 to be {to}'s", PATIENCE_S)
    return time.monotonic() - began


Fault = tuple[str, Callable[[Fleet], float], bool]
"""(name, function that injects the fault and returns the recovery time, whether it makes all coordinators unreachable)."""


def play(fleet: Fleet, faults: list[Fault], progress: Callable[[str], None]) -> Iterator[Step]:
    """Inject each fault in turn."""
    for name, fault, outage in faults:
        began = time.monotonic()
        time.sleep(CALM_S)
        try:
            recovery_s = fault(fleet)
            progress(f"{name}: whole again after {recovery_s:.1f} s")
        except (AssertionError, RuntimeError) as error:
            recovery_s = inf
            progress(f"{name}: {error}")
        time.sleep(CALM_S)
        yield Step(name, began, time.monotonic(), recovery_s, outage)
