"""Run a mixed role-play workload at one size and at ten times that, or as a soak. Exits 1 on an error or above the memory limit."""

import argparse
import os
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import uvloop

from loadtest.harness import builds
from loadtest.harness.processes import files_allowed
from loadtest.roleplay import backend, churn, sizing, soak
from loadtest.roleplay.rig import Rig
from loadtest.roleplay.workload import ROOM_SIZE, Users


async def _drive(rig: Rig, count: int, options: argparse.Namespace) -> bool:
    async with backend.serve(rig.backend_port), Users(rig, count) as users:
        await users.connect()
        passed = await (soak.soak if options.soak else sizing.mixed)(users, options.seconds)
        if count > options.users:
            passed &= await sizing.breakdown(users, options.seconds / 4)
            await sizing.burst(users)
        await users.verify()
        print(f"both regions agree; load average {os.getloadavg()[0]:.1f}", flush=True)
    return passed


def _run(count: int, build: Path, options: argparse.Namespace) -> bool:
    with tempfile.TemporaryDirectory() as directory, closing(Rig(Path(directory), build)) as rig:
        if options.postgres:
            rig.use_postgres()
        if options.soak:
            rig.enable_every_feature()
            rig.limit_memory(soak.LIMIT_MIB, options.cgroup)
        with rig:
            passed = uvloop.run(_drive(rig, count, options))
    return passed


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m loadtest.roleplay", description=__doc__)
    parser.add_argument("--users", type=int, default=20, help=f"the smaller size, a multiple of {ROOM_SIZE} (default: 20)")
    parser.add_argument("--seconds", type=float, default=20, help="length of the mixed workload (default: 20)")
    parser.add_argument("--soak", action="store_true", help=f"one size, with every feature on and a limit of {soak.LIMIT_MIB} MiB")
    parser.add_argument("--churn", action="store_true", help="a soak with ever new users and agents, erasures and faults")
    parser.add_argument("--out", type=Path, metavar="FOLDER", help="with --churn, write churn.json and churn.svg there")
    parser.add_argument("--cgroup", type=Path, metavar="PARENT", help="enforce the soak's limit in a new child of this memory cgroup")
    parser.add_argument("--postgres", action="store_true", help="store documents in PostgreSQL instead of SQLite")
    parser.add_argument("--build", type=Path, help="run the agent in this directory, such as `.` (default: compile this checkout)")
    options = parser.parse_args(arguments)
    if options.users <= 0 or options.users % ROOM_SIZE or options.seconds <= 0:
        parser.error(f"--users must be a positive multiple of {ROOM_SIZE}, and --seconds must be positive")
    if options.churn and (options.soak or options.postgres or options.cgroup):
        parser.error("--churn cannot be combined with --soak, --postgres or --cgroup")
    if options.out and not options.churn:
        parser.error("--out needs --churn")
    files_allowed()
    build = options.build.resolve() if options.build else builds.build(compiled=True)
    if options.churn:
        with tempfile.TemporaryDirectory() as directory, churn.ChurnRig(Path(directory), build) as rig:
            return 0 if uvloop.run(churn.churn(rig, options.users, options.seconds, options.out)) else 1
    results = [_run(options.users * factor, build, options) for factor in ((1,) if options.soak else (1, 10))]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
