"""What is done to the fleet, one thing after the other, while clients ask."""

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


def pilotfish(fleet: Fleet, *words: str) -> str:
    """What a command of an operator prints. RuntimeError where it fails."""
    command = [sys.executable, "-m", "agent", *words, "--coordinator", ",".join(f"http://{url}" for url in fleet.heads.urls)]
    done = subprocess.run(command, cwd=ROOT, env={**os.environ, "COLUMNS": "200"}, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode:
        raise RuntimeError(f"pilotfish {' '.join(words)}: {done.stderr or done.stdout}")
    return done.stdout


def leader_killed(fleet: Fleet) -> float:
    """kill -9; it is started again once the fleet is whole without it."""
    chief = fleet.heads.chief()
    fleet.heads.agents[chief].kill()
    whole_s = fleet.whole_again_s()
    fleet.heads.start(chief)
    return whole_s


def coordinators_cut(fleet: Fleet, seconds: float) -> float:
    """All of them stand still, as behind a firewall that drops everything."""
    heads = list(fleet.heads.agents.values())
    try:
        for head in heads:
            head.signal(signal.SIGSTOP)
        time.sleep(seconds)
    finally:
        for head in heads:
            head.signal(signal.SIGCONT)
    return fleet.whole_again_s()


def doubled(fleet: Fleet) -> float:
    """As many agents again."""
    number = len(fleet.agents)
    fleet.grow([f"agent-{one:03}" for one in range(number, number + len(fleet.wanted))])
    return fleet.whole_again_s()


def halved(fleet: Fleet) -> float:
    """Every other pair of agents is asked to end, so that each kind is halved; they drain."""
    names = sorted(fleet.wanted)
    fleet.shrink(name for place, name in enumerate(names) if place // 2 % 2 and len(names) > 2)
    return fleet.whole_again_s()


def rolled(fleet: Fleet, at_once: str) -> float:
    """Each agent is restarted by the coordinator's word."""
    before = fleet.restarts
    pilotfish(fleet, "rollout", "restart", "start", "--at-once", at_once, "--back-within", "120s", "--settle", "1s")
    found = wait_until(
        lambda: (row := fleet.call("GET", "/v1/restart")) and row["phase"] != "running" and row, "all to be restarted", ROLL_PATIENCE_S
    )
    if found["phase"] != "done" or fleet.restarts - before < len(fleet.wanted):
        raise RuntimeError(f"the restart did not end well: {found}, {fleet.restarts - before} agents were started again")
    return fleet.whole_again_s()


def moved(fleet: Fleet) -> float:
    """An eighth of the exclusive slots goes to an owner of another slice, by hand."""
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
"""How it is called, what does it and says how long the fleet took to be whole after it, whether no coordinator can be reached meanwhile."""


def play(fleet: Fleet, faults: list[Fault], tell: Callable[[str], None]) -> Iterator[Step]:
    """Each in turn."""
    for name, fault, without in faults:
        began = time.monotonic()
        time.sleep(CALM_S)
        try:
            whole_s = fault(fleet)
            tell(f"{name}: whole again after {whole_s:.1f} s")
        except (AssertionError, RuntimeError) as error:
            whole_s = inf
            tell(f"{name}: {error}")
        time.sleep(CALM_S)
        yield Step(name, began, time.monotonic(), whole_s, without)
