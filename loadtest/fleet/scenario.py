"""Runs the fleet and its clients through each fault, and reports the result."""

import argparse
import os
import sys
from typing import Final

from loadtest.fleet import checks, faults
from loadtest.fleet.rig import Fleet
from loadtest.fleet.traffic import Clients

SHOWN: Final = 20
"""Maximum violations printed."""


def chosen(options: argparse.Namespace) -> list[faults.Fault]:
    """Return the selected faults in order. Raises SystemExit for an unknown name."""
    known: dict[str, faults.Fault] = {
        "kill": ("the leading coordinator killed", faults.leader_killed, False),
        "cut": (f"all coordinators cut off for {options.cut:g} s", lambda fleet: faults.coordinators_cut(fleet, options.cut), True),
        "double": ("the fleet doubled", faults.doubled, False),
        "halve": ("the fleet halved", faults.halved, False),
        "roll": ("every agent restarted", lambda fleet: faults.rolled(fleet, options.at_once), False),
        "move": ("a slice moved by hand", faults.moved, False),
    }
    names = options.faults.split(",")
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"unknown: {', '.join(unknown)}; faults are {', '.join(known)}")
    return [known[name] for name in names]


def progress(line: str) -> None:
    """Print progress to standard error."""
    print(line, file=sys.stderr, flush=True)


def run(options: argparse.Namespace) -> int:
    """Run the scenario and print its results. Return 1 if a guarantee was violated."""
    todo, policy = chosen(options), {"silent_owners": options.silent_owners}
    with Fleet(**policy) as fleet:
        fleet.grow(f"agent-{number:03}" for number in range(options.agents))
        progress(f"{options.agents} agents run; whole after {fleet.whole_again_s():.1f} s")
        with Clients(fleet.entrances, options.clients, options.pause) as clients:
            steps = list(faults.play(fleet, todo, progress))
        answers = fleet.answers()
        crashes = fleet.crashes
    rows = checks.rows(steps, clients.log)
    double = checks.twice(answers)
    print(f"{options.agents} agents, load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores\n\n{checks.table(rows)}\n")
    print(f"exclusive keys answered by two owners at once: {len(double)} of {len(answers):,} answers")
    broken = [*(line for row in rows for line in row.broken), *double, *crashes]
    for line in broken[:SHOWN]:
        print(f"broken: {line}")
    if len(broken) > SHOWN:
        print(f"… and {len(broken) - SHOWN} more")
    return 1 if broken else 0
