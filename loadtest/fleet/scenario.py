"""The whole run: the fleet, its clients, each fault in turn, and the verdict."""

import argparse
import os
import sys
from typing import Final

from loadtest.fleet import checks, faults
from loadtest.fleet.rig import Fleet
from loadtest.fleet.traffic import Clients

SHOWN: Final = 20
"""Broken promises that are printed."""


def chosen(options: argparse.Namespace) -> list[faults.Fault]:
    """What is to be done, in the order of the option. SystemExit for a name that there is none of."""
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


def tell(line: str) -> None:
    """Progress, beside the table."""
    print(line, file=sys.stderr, flush=True)


def run(options: argparse.Namespace) -> int:
    """Do it, and print how it went. 1 where something promised was not kept."""
    todo, policy = chosen(options), {"silent_owners": options.silent_owners}
    with Fleet(**policy) as fleet:
        fleet.grow(f"agent-{number:03}" for number in range(options.agents))
        tell(f"{options.agents} agents run; whole after {fleet.whole_again_s():.1f} s")
        with Clients(fleet.entrances, options.clients, options.pause) as clients:
            steps = list(faults.play(fleet, todo, tell))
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
