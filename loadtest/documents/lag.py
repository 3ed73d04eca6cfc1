"""Replication lag between two distant regions, while independent writers post messages at a fixed rate.

The lag runs from the start of a write's transaction to its commit in the other region. It is the p99 of the latest 4,096 changes at the
owner where that is highest, less the link's delay in one direction. A run with fewer changes for each owner also counts the start of the
load. CPU time includes the idle load and PostgreSQL.
"""

import argparse
import asyncio
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

import uvloop

from loadtest.documents.fleet import SENTENCE, Client, database_server
from loadtest.harness.processes import files_allowed
from loadtest.users.builds import add_build_options, chosen_builds
from loadtest.users.rig import DISTANCE_S, REGIONS, DistantRegions
from tests.across.compat.builds import Build
from tests.harness.documents.regions import region_of

USERS = 1000
TARGET_MS = 50
SETTLE_S = 2.0
"""Owners connect to their counterparts after the leaders have met."""
WARM_UP_RATE = 20
OWNERS_BY_ENGINE = {"sqlite": 1, "postgres": 2}


class Result(NamedTuple):
    writes_per_s: float
    lag_ms: float
    cpu_us: float


@contextmanager
def running(build: Build, engine: str) -> Iterator[DistantRegions]:
    with ExitStack() as stack:
        server = stack.enter_context(database_server())
        databases = {region: server.create_database(region) for region in REGIONS if engine == "postgres"}
        names = [f"{region}-{number}" for region in REGIONS for number in range(OWNERS_BY_ENGINE[engine])]
        fleet = DistantRegions(Path(stack.enter_context(tempfile.TemporaryDirectory())), *names, postgres=databases, relayed=False)
        fleet.build = build
        fleet.server = server
        yield stack.enter_context(fleet)


async def post_messages(clients: list[Client], rate: int, seconds: float) -> int:
    """Sends on schedule, whether or not the responses keep up. Returns how many."""
    random = Random(0)
    total = round(rate * seconds)
    start = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        for number in range(total):
            await asyncio.sleep(start + number / rate - time.monotonic())
            user = f"user-{random.randrange(USERS)}"
            message = {"conversation": f"{user}/chat", "author": user, "user": user, "content": SENTENCE}
            tasks.create_task(random.choice(clients).call("POST", "personas/mira/messages?timeout=60s", message))
    return total


async def measure(fleet: DistantRegions, options: argparse.Namespace) -> Result:
    sources = REGIONS if options.both_ways else REGIONS[:1]
    targets = REGIONS if options.both_ways else REGIONS[1:]
    clients = [client for region in sources for client in fleet.clients(region)]
    await asyncio.sleep(SETTLE_S)
    await post_messages(clients, WARM_UP_RATE, 1.0)
    began = time.monotonic()
    before_s = fleet.cpu_s()
    writes = await post_messages(clients, options.rate, options.seconds)
    achieved = writes / (time.monotonic() - began)
    for region in targets:
        await fleet.clients(region)[0].catch_up()
    cpu_us = 1e6 * (fleet.cpu_s() - before_s) / writes
    lag_ms = max(fleet.status(name)["lag_ms"] for name in fleet.hosts if region_of(name) in targets)
    return Result(achieved, lag_ms - 1000 * DISTANCE_S / 2, cpu_us)


def spread(values: tuple[float, ...]) -> str:
    return f"{median(values):.0f} ({min(values):.0f} to {max(values):.0f})"


def compare(builds: dict[str, Build], engine: str, options: argparse.Namespace) -> None:
    """The builds take turns, each time with new agents and an empty database."""
    results: dict[str, list[Result]] = {name: [] for name in builds}
    for name in list(builds) * options.rounds:
        with running(builds[name], engine) as fleet:
            results[name].append(uvloop.run(measure(fleet, options)))
    for name, rounds in results.items():
        rates, lags_ms, costs_us = map(spread, zip(*rounds, strict=True))
        print(f"| {engine} | {OWNERS_BY_ENGINE[engine]} | {name} | {rates} | {lags_ms} | {TARGET_MS} | {costs_us} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.documents.lag", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=OWNERS_BY_ENGINE, default=OWNERS_BY_ENGINE, help="storage engines (default: both)")
    parser.add_argument("--rate", type=int, default=1000, help="writes per second (default: 1,000)")
    parser.add_argument("--seconds", type=float, default=10, help="the length of each measurement (default: 10)")
    parser.add_argument("--both-ways", action="store_true", help="divide the writes between the regions")
    parser.add_argument("--rounds", type=int, default=3, help="measurements for each median (default: 3)")
    add_build_options(parser)
    options = parser.parse_args()
    builds = chosen_builds(options)
    files_allowed()
    print(f"Load average {os.getloadavg()[0]:.1f} before the run\n")
    print("| Storage | Owners per region | Build | Writes/s | Lag above the link's delay, p99 ms | Target | CPU per write, µs |")
    print("|---|---|---|---|---|---|---|")
    for engine in options.only:
        compare(builds, engine, options)


if __name__ == "__main__":
    main()
