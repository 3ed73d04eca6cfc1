"""Run a whole cell with slowed clocks, and report each process's share of a core. Exits 1 if a check fails.

The defaults are the cell of 12,500 active users on which the sizing page rests. All times are slowed ones, unless they say otherwise.
Delays mean something only with `--slowdown 1`. Raise the slowdown if the machine is less than a tenth idle.
"""

import argparse
import sys
from contextlib import ExitStack
from math import ceil
from pathlib import Path
from tempfile import TemporaryDirectory

from loadtest.full_cell import clocks, seeding
from loadtest.full_cell.fleet import CellFleet, Size
from loadtest.full_cell.generator import HISTORIES
from loadtest.full_cell.phases import PHASES, Run, report
from loadtest.harness import machine
from loadtest.harness.processes import files_allowed
from loadtest.users.builds import THIS_BUILD, add_build_options, chosen_builds
from tests.across.compat.builds import Build

OTHER_CELLS = 7
USERS_PER_GENERATOR = 3200
"""Each user has two sockets, which count against the open file limit of a process."""
START_SLOWDOWN = 4.0
"""While agents start, they mostly wait for each other."""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m loadtest.full_cell", description=__doc__)
    parser.add_argument("--users", type=int, default=12_500, help="active users (default: %(default)s)")
    parser.add_argument("--owners", type=int, default=32, help="owners in the home region (default: %(default)s)")
    parser.add_argument("--clients", type=int, default=16, help="client agents, each with one backend (default: %(default)s)")
    parser.add_argument("--backups", type=int, default=8, help="owners in the backup region (default: %(default)s)")
    parser.add_argument("--slowdown", type=float, default=32, help="real seconds for each second of the run (default: %(default)s)")
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=PHASES, help="what happens, in this order (default: all)")
    parser.add_argument("--seconds", type=float, default=20, help="the length of the steady phase (default: %(default)s)")
    parser.add_argument("--restarts", type=int, default=0, help="end the rolling restart after this many owners (default: all)")
    parser.add_argument("--history", choices=HISTORIES, default="short", help="what each user has stored (default: %(default)s)")
    parser.add_argument("--seeded", type=Path, metavar="FOLDER", help="keep the seeded databases here, or start from those that are")
    add_build_options(parser)
    options = parser.parse_args()
    if options.release or options.release_build:
        parser.error("to measure the release, name its folder with --build")
    if options.owners < 2 and {"loss", "restart"} & set(options.phases):
        parser.error("the phases loss and restart need two owners")
    if options.clients < ceil(options.users / USERS_PER_GENERATOR):
        parser.error(f"give --clients at least one agent for each {USERS_PER_GENERATOR:,} users")
    return options


def measure(build: Build, options: argparse.Namespace) -> bool:
    began_s = clocks.real_s()

    def note(text: str) -> None:
        report(f"After {clocks.real_s() - began_s:.0f} real seconds: {text}")

    other_cells = OTHER_CELLS if "directory" in options.phases else 0
    size = Size(options.owners, options.clients, options.backups, other_cells, ceil(options.users / USERS_PER_GENERATOR))
    with ExitStack() as stack:
        seeded = options.seeded or Path(stack.enter_context(TemporaryDirectory()))
        clocks.slow_down(min(options.slowdown, START_SLOWDOWN))
        if not seeding.is_seeded(seeded, options.users, options.history):
            seeding.seed(build, seeded, options.users, options.history)
            note(f"{options.users:,} users are stored")
        fleet = stack.enter_context(CellFleet(build, size, seeded))
        note("the cell has started")
        run = Run(fleet, options.users, options.history, options.seconds, options.restarts or options.owners)
        clocks.slow_down(options.slowdown)
        run.connect()
        note(f"{options.users:,} users are connected")
        run.play(options.phases)
        run.check_storage()
        note("done")
    return run.have_checks_passed


def main() -> int:
    options = parse_options()
    build = chosen_builds(options)[THIS_BUILD]
    if options.slowdown > 1 and not clocks.environ():
        return clocks.run([sys.executable, *sys.orig_argv[1:]])
    files_allowed()
    report("{processor}, {cores} cores; load average {load_average} before the run".format(**machine.describe()))
    return 0 if measure(build, options) else 1


if __name__ == "__main__":
    sys.exit(main())
