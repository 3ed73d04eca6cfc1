"""Measure a chat turn in this build, the previous release and a hand-built server. Exits 1 if a system did not do all the work.

Rows of one agent: cost (CPU time at capacity), delay (at 60% of it), users (within a p99 of 100 ms) and overload (at twice the capacity).
Rows of a cell with one owner: cell (CPU time) and disk. `loadtest.full_cell` runs a cell with all its owners.
"""

import argparse
import asyncio
import gc
import sys
from contextlib import AsyncExitStack

import uvloop

from loadtest.harness import machine
from loadtest.harness.processes import files_allowed
from loadtest.turn.cell import Cell
from loadtest.turn.disk import report_disk_use
from loadtest.turn.rows import Rows
from loadtest.turn.streams import Model
from loadtest.turn.systems import HandBuilt, OneAgent
from loadtest.turn.trial import Trial
from loadtest.users.builds import THIS_BUILD, add_build_options, chosen_builds
from tests.across.compat.builds import Build

AGENT_ROWS = ("cost", "delay", "users", "overload")
CELL_ROWS = ("cell", "disk")
FIRST_RATE = 10.0
DISK_S = 20.0
PEER_FACTOR = 3
"""The hand-built server needs this many more users to reach its capacity."""


async def measure_agents(builds: dict[str, Build], rows: Rows, options: argparse.Namespace) -> None:
    if "cost" not in options.rows and "delay" not in options.rows:
        builds = {THIS_BUILD: builds[THIS_BUILD]}
    async with AsyncExitStack() as stack:
        model = await asyncio.get_running_loop().create_server(Model, "127.0.0.1", 0, backlog=1024)
        stack.callback(model.close)
        port = model.sockets[0].getsockname()[1]
        agents = [Trial(OneAgent(name, stack, port, build), options.users) for name, build in builds.items()]
        guesses = dict.fromkeys(agents, FIRST_RATE)
        if "cost" in options.rows:
            guesses[Trial(HandBuilt("hand-built", stack, port), PEER_FACTOR * options.users)] = 4 * FIRST_RATE
        trials = list(guesses)
        await asyncio.gather(*(trial.seed() for trial in trials))
        for trial in trials:
            trial.capacity = options.capacity
            if not trial.capacity:
                await trial.find_capacity(min(guesses[trial], trial.rate_max))
        if "cost" in options.rows:
            await rows.cost({trial: trial.capacity for trial in trials})
        if "delay" in options.rows:
            await rows.delay(agents)
        if "users" in options.rows:
            await rows.users(agents[0], 0.4 * agents[0].capacity)
        if "overload" in options.rows:
            await rows.overload(agents[0])
        await asyncio.gather(*map(rows.checks.check_storage, trials))


async def measure_cells(builds: dict[str, Build], rows: Rows, options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        trials = [Trial(Cell(name, stack, build), options.cell_users) for name, build in builds.items()]
        await asyncio.gather(*(trial.seed() for trial in trials))
        if "cell" in options.rows:
            await rows.cost(dict.fromkeys(trials, options.cell_rate))
        if "disk" in options.rows:
            for trial in trials:
                await report_disk_use(trial, options.cell_rate, min(DISK_S, 2 * options.seconds))
        await asyncio.gather(*map(rows.checks.check_storage, trials))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m loadtest.turn", description=__doc__)
    every_row = (*AGENT_ROWS, *CELL_ROWS)
    parser.add_argument("--rows", nargs="+", choices=every_row, default=every_row, help="what to measure (default: all)")
    parser.add_argument("--rounds", type=int, default=3, help="windows for each median (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=60, help="the length of a window (default: 60, so that each has an autovacuum)")
    parser.add_argument("--users", type=int, default=180, help="users of an agent (default: %(default)s)")
    parser.add_argument("--cell-users", type=int, default=360, help="users of a cell (default: %(default)s)")
    parser.add_argument("--capacity", type=float, default=0, help="take this many turns a second as every system's capacity")
    parser.add_argument("--cell-rate", type=float, default=18, help="turns a second in a cell (default: %(default)s)")
    add_build_options(parser)
    options = parser.parse_args()
    builds = chosen_builds(options)
    files_allowed()
    gc.set_threshold(50_000, 1000)  # a long collection would count as delay
    print("{processor}, {cores} cores; load average {load_average} before the run".format(**machine.describe()), flush=True)
    rows = Rows(options.rounds, options.seconds)
    for names, measure in ((AGENT_ROWS, measure_agents), (CELL_ROWS, measure_cells)):
        if set(names) & set(options.rows):
            uvloop.run(measure(builds, rows, options))
    return 0 if rows.checks.have_passed else 1


if __name__ == "__main__":
    sys.exit(main())
