"""Find how many active users one owner serves, and compare the CPU time of their whole workload with a hand-built server's.

Each user has earlier chats, takes a turn every 20 s and edits a room every 5 s. The load rises until the p99 of messages, first tokens or
edits exceeds 100 ms. The completions endpoint and the hand-built server then run at the highest load that this build has held.
"""

import argparse
import gc
import os
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import uvloop

from loadtest.completions.chat_client import ChatClient
from loadtest.cost.systems import HandBuilt, Pilotfish, ThroughEndpoint
from loadtest.cost.workload import KINDS, RolePlay
from loadtest.harness.processes import files_allowed
from loadtest.users.builds import RELEASE, THIS_BUILD, add_build_options, chosen_builds
from loadtest.users.deliveries import Delivered
from tests.compat.builds import Build

P99_MS_MAX = 100.0
STEPS = (50, 100, 200, 300, 400, 600, 800, 1200)
HISTORY_S = 5.0
"""In place of an hour, so that the owner trims its log during the run."""
WARM_UP_S = 3.0
"""With the replies that it starts, it lasts until the imports have been trimmed from the log."""
IDLE_S = 4.0
HEADER = "System", "Active users", "Turns", *(f"{kind.capitalize()}: p50; p99 ms" for kind in KINDS), "CPU ms per turn", "By process"


class Step(NamedTuple):
    users: int
    cpu_ms: float
    """Per turn, with its share of the edits."""
    holds: bool


class Trial:
    """One system under the workload."""

    def __init__(self, workload: RolePlay, options: argparse.Namespace) -> None:
        self._workload = workload
        self._system = workload.system
        self._options = options
        self._idle_cores: dict[str, float] = {}

    async def most_active(self) -> Step:
        """The last step before one fails. That is the first if it fails itself."""
        held = None
        for users in self._options.active:
            step = await self.run(users)
            if not step.holds:
                return held or step
            held = step
        print(f"{self._system.name} has held every step, so it may hold more")
        return step

    async def run(self, users: int) -> Step:
        system = self._system
        self._idle_cores = self._idle_cores or await system.cores(IDLE_S)
        await self._workload.activate(users, self._options.earlier)
        gc.freeze()  # a scan of the users would count as delay
        await self._workload.play(WARM_UP_S)
        await system.deliveries.take()
        system.database.query("VACUUM ANALYZE")  # the imports would otherwise set that off during the measurement
        began = time.monotonic()
        before = system.cpu_s()
        turns = await self._workload.play(self._options.seconds)
        results = await system.deliveries.take_by_kind(KINDS)
        elapsed_s = time.monotonic() - began
        cpu_ms = {}
        for kind, total_s in system.cpu_s().items():
            cpu_ms[kind] = 1000 * (total_s - before[kind] - self._idle_cores[kind] * elapsed_s) / turns
        delivered = [Delivered.total([result]) for result in results.values()]
        self._print_row(users, turns, delivered, cpu_ms)
        if incomplete := [one for one in delivered if one.problems or not one.is_complete]:
            print(*incomplete, sep="\n")
        else:
            await self._workload.check_storage()
        is_quick = all(one.percentile_ms(0.99) <= P99_MS_MAX for one in delivered)
        return Step(users, sum(cpu_ms.values()), holds=is_quick and not incomplete)

    def _print_row(self, users: int, turns: int, delivered: list[Delivered], cpu_ms: dict[str, float]) -> None:
        delays = " | ".join(f"{one.percentile_ms(0.5):.0f}; {one.percentile_ms(0.99):.0f}" for one in delivered)
        shares = ", ".join(f"{kind} {share:.0f}" for kind, share in cpu_ms.items())
        print(f"| {self._system.name} | {users} | {turns} | {delays} | {sum(cpu_ms.values()):.0f} | {shares} |", flush=True)


@asynccontextmanager
async def pilotfish(name: str, build: Build, options: argparse.Namespace, *, through_endpoint: bool = False) -> AsyncIterator[Trial]:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        system: Pilotfish
        if through_endpoint:
            client = await stack.enter_async_context(ChatClient())
            system = ThroughEndpoint(f"{name}, endpoint", stack, folder, build, client, history_s=HISTORY_S)
        else:
            system = Pilotfish(name, stack, folder, build, owners=1, history_s=HISTORY_S)
        system.has_turns = name != RELEASE
        yield Trial(RolePlay(system), options)
        if not system.has_trimmed():
            raise RuntimeError(f"{name} has not trimmed its log")


@asynccontextmanager
async def hand_built(options: argparse.Namespace) -> AsyncIterator[Trial]:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        yield Trial(RolePlay(HandBuilt(stack, folder, searches=True)), options)


async def compare(builds: dict[str, Build], options: argparse.Namespace) -> None:
    print(f"| {' | '.join(HEADER)} |\n|{'---|' * len(HEADER)}")
    most = {}
    for name, build in builds.items():
        async with pilotfish(name, build, options) as trial:
            most[name] = await trial.most_active()
    ours = most[THIS_BUILD]
    async with hand_built(options) as trial:
        peer = await trial.run(ours.users)
    async with pilotfish(THIS_BUILD, builds[THIS_BUILD], options, through_endpoint=True) as trial:
        await trial.run(ours.users)
    print()
    for name, step in most.items():
        print(f"{name}: {'' if step.holds else 'fewer than '}{step.users} active users at a p99 of {P99_MS_MAX:g} ms")
    print(f"CPU time ÷ the hand-built server's, with {ours.users} active users: {ours.cpu_ms / peer.cpu_ms:.2f}")


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.cost.active_users", description=__doc__)
    parser.add_argument("--active", type=int, nargs="+", default=STEPS, help="the numbers of active users to try, in rising order")
    parser.add_argument("--earlier", type=int, default=200, help="earlier messages of each user, in chats of 100 (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=120, help="the length of each measurement (default: %(default)s)")
    add_build_options(parser)
    options = parser.parse_args(arguments)
    builds = chosen_builds(options)
    files_allowed()
    print(f"Load average {os.getloadavg()[0]:.1f} before the run\n")
    uvloop.run(compare(builds, options))


if __name__ == "__main__":
    main()
