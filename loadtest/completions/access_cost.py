"""Measure the share of a turn's CPU time that `access.members` adds, with its TLS and its check at the data agent.

Two regions run side by side, each with a client agent, a data agent and PostgreSQL. Only one has the setting. Both serve the same number
of turns in the same seconds, so a change in the machine's speed affects them alike.
"""

import argparse
import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from math import sqrt
from pathlib import Path
from statistics import fmean, stdev
from tempfile import TemporaryDirectory
from typing import Any

import uvloop

from loadtest.completions.access_trial import PERSONA, Trial
from loadtest.completions.chat_client import ChatClient
from loadtest.cost.systems import OneRegion
from loadtest.documents.fleet import database_server
from loadtest.users.builds import THIS_BUILD, add_build_options, chosen_builds
from loadtest.users.crowd import REPLY_TOKENS
from tests.across.compat.builds import Build
from tests.harness.members import GuardedRegions

SIDECAR = "eu-game-client"
GRANTS = {"game": [{"resource": "documents", "prefix": "personas/", "allow": "write"}]}


class Region(OneRegion, GuardedRegions):
    """Like the chart's production values, it has certificates and grants, but no audit trail."""

    def config(self, name: str) -> dict[str, Any]:
        config = super().config(name)
        config["access"].pop("audit", None)
        del config["rooms"]
        return config


async def start(stack: AsyncExitStack, build: Build, mode: str, users: int) -> Trial:
    """An empty `mode` leaves out `access.members`."""
    client = await stack.enter_async_context(ChatClient())
    server = stack.enter_context(database_server(shared_preload_libraries="pg_stat_statements"))
    server.query("CREATE EXTENSION pg_stat_statements")
    folder = Path(stack.enter_context(TemporaryDirectory()))
    sections = {"api": {"timeout": "60s"}, **client.sections([PERSONA])}
    region = Region(folder, "eu", SIDECAR, grants=GRANTS, mode=mode, postgres={"eu": server.create_database("eu")}, **sections)
    region.build = build
    region.server = server
    stack.enter_context(region)
    return Trial(region, client, users, SIDECAR)


async def rounds(plain: Trial, checked: Trial, tokens: int, seconds: float) -> AsyncIterator[tuple[float, float]]:
    """Yields each round's CPU milliseconds per turn, without and with the check. The regions take turns at starting first."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for order in ((plain, checked), (checked, plain)):
            costs = await asyncio.gather(*(trial.cost(tokens, 1) for trial in order))
            cpu_ms = {trial: cost for trial, (cost, _) in zip(order, costs, strict=True)}
            yield cpu_ms[plain], cpu_ms[checked]


async def measure(build: Build, options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        plain = await start(stack, build, "", options.users)
        checked = await start(stack, build, "" if options.control else "strict", options.users)
        await asyncio.gather(plain.prepare(options.earlier), checked.prepare(options.earlier))
        checked.idle = plain.idle  # the error of two separate estimates would be in every round
        pairs = [pair async for pair in rounds(plain, checked, options.tokens, options.seconds)]
    plain_ms = fmean(without for without, _ in pairs)
    added_ms = [with_check - without for without, with_check in pairs]
    share = fmean(added_ms) / plain_ms
    margin = 2 * stdev(added_ms) / sqrt(len(pairs)) / plain_ms
    print("| Rounds | Without, CPU ms a turn | With | Added | Two standard errors |\n|---|---|---|---|---|")
    print(f"| {len(pairs)} | {plain_ms:.1f} | {plain_ms + fmean(added_ms):.1f} | {share:.1%} | {margin:.1%} |")


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.completions.access_cost", description=__doc__)
    parser.add_argument("--users", type=int, default=12, help="users who stream at once in each region (default: %(default)s)")
    parser.add_argument("--earlier", type=int, default=2000, help="earlier messages of each user (default: %(default)s)")
    parser.add_argument("--tokens", type=int, default=REPLY_TOKENS, help="tokens in each reply (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=90, help="start rounds for this long (default: %(default)s)")
    parser.add_argument("--control", action="store_true", help="leave the setting out of both regions, which shows the method's own error")
    add_build_options(parser)
    options = parser.parse_args(arguments)
    if options.release or options.release_build:
        parser.error("this benchmark measures one build")
    print(f"Load average {os.getloadavg()[0]:.1f} before the run\n")
    uvloop.run(measure(chosen_builds(options)[THIS_BUILD], options))


if __name__ == "__main__":
    main()
