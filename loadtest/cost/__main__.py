"""Compare the CPU per delivered message, token and room edit with hand-built servers. Exits 1 if Pilotfish costs more in any of them.

The systems take turns under the same load. A result is the CPU time of all of a system's processes above their idle load.
The peers do less: they have one region, no branches and no erasure, and Hocuspocus saves only after 2 to 10 seconds.
"""

import argparse
import asyncio
import gc
import os
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import uvloop

from loadtest.cost.systems import HandBuilt, Pilotfish, System
from loadtest.cost.workload import Workload
from loadtest.documents.fleet import SENTENCE
from loadtest.harness.processes import files_allowed
from loadtest.users.builds import current_build
from loadtest.users.deliveries import Delivered
from tests.across.compat.builds import CURRENT, Build

Load = Callable[[Workload, float], Awaitable[int]]
ROOMS = 300
ROUNDS = 2
LOADS: dict[str, dict[str, Load]] = {
    "messages": {
        "Message, 200/s": partial(Workload.paced_messages, rate=200),
        "Message, 128 writers": partial(Workload.unpaced_messages, writers=128),
    },
    "tokens": {
        "Token, 600/s": partial(Workload.tokens, replies=20),
        "Token, 4,500/s": partial(Workload.tokens, replies=150),
    },
    "rooms": {
        "Edit, 300/s in 300 rooms": partial(Workload.edits, rate=300, rooms=ROOMS, text=SENTENCE),
        "Edit, 1,000/s in 40 rooms": partial(Workload.edits, rate=1000, rooms=40, text=""),
    },
}


class Meter:
    """One system's cost under one load."""

    def __init__(self, workload: Workload, idle_cores: dict[str, float]) -> None:
        self._workload = workload
        self._idle_cores = idle_cores
        self._used_s: dict[str, float] = defaultdict(float)
        self._operations = 0
        self._delivered: list[Delivered] = []

    async def run(self, load: Load, seconds: float) -> None:
        system = self._workload.system
        began = time.monotonic()
        before = system.cpu_s()
        self._operations += await load(self._workload, seconds)
        self._delivered.append(await system.deliveries.take())
        if not self._delivered[-1].is_complete or self._delivered[-1].problems:
            raise RuntimeError(f"{system.name}: {self._delivered[-1]}")
        for kind, total_s in system.cpu_s().items():
            self._used_s[kind] += total_s - before[kind] - self._idle_cores[kind] * (time.monotonic() - began)

    @property
    def cost_us(self) -> float:
        return 1e6 * sum(self._used_s.values()) / self._operations

    def row(self, peer: Meter) -> str:
        delivered = Delivered.total(self._delivered)
        shares = ", ".join(f"{kind} {1e6 * used_s / self._operations:.0f}" for kind, used_s in self._used_s.items())
        delays = f"{delivered.percentile_ms(0.5):.0f} | {delivered.percentile_ms(0.99):.0f}"
        return f"{self._workload.system.name} | {self.cost_us:.0f} | {self.cost_us / peer.cost_us:.2f} | {delays} | {shares}"


async def idle_cores(system: System, seconds: float) -> dict[str, float]:
    await system.deliveries.take()
    await asyncio.sleep(seconds / 2)
    cores = await system.cores(seconds)
    print(f"Idle cores of {system.name}: " + ", ".join(f"{kind} {share:.3f}" for kind, share in cores.items()))
    return cores


async def compare(workloads: list[Workload], loads: dict[str, Load], seconds: float) -> bool:
    """Whether the first system costs at most as much as the last, under every load."""
    gc.freeze()
    idle = await asyncio.gather(*(idle_cores(workload.system, seconds) for workload in workloads))
    print("\n| Load | System | CPU, µs | ÷ hand-built | Delay p50, ms | p99 | CPU by process |\n|---|---|---|---|---|---|---|")
    is_cheaper = True
    for title, load in loads.items():
        meters = list(map(Meter, workloads, idle, strict=False))
        for meter in meters * ROUNDS:
            await meter.run(load, seconds)
        for meter in meters:
            print(f"| {title} | {meter.row(meters[-1])} |", flush=True)
        is_cheaper &= meters[0].cost_us <= meters[-1].cost_us
    print()
    for workload in workloads:
        await workload.check_storage()
    return is_cheaper


async def run(builds: dict[str, Build], options: argparse.Namespace) -> bool:
    async with AsyncExitStack() as stack:

        def folder() -> Path:
            return Path(stack.enter_context(tempfile.TemporaryDirectory()))

        workloads = [Workload(Pilotfish(name, stack, folder(), build)) for name, build in builds.items()]
        workloads.append(Workload(HandBuilt(stack, folder())))
        is_cheaper = True
        if chat_loads := {title: load for kind in options.only if kind != "rooms" for title, load in LOADS[kind].items()}:
            await asyncio.gather(*(workload.connect_users(options.users) for workload in workloads))
            is_cheaper &= await compare(workloads, chat_loads, options.seconds)
        if "rooms" in options.only:
            await asyncio.gather(*(workload.join_rooms(ROOMS) for workload in workloads))
            await asyncio.gather(*(workload.edits(3, 300, ROOMS, SENTENCE) for workload in workloads))  # warms up Node's compiler
            is_cheaper &= await compare(workloads, LOADS["rooms"], options.seconds)
        return is_cheaper


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m loadtest.cost", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=list(LOADS), default=list(LOADS), help="the loads to run (default: all)")
    parser.add_argument("--users", type=int, default=2000, help="connected users, at least 150 (default: 2,000)")
    parser.add_argument("--seconds", type=float, default=5, help="the length of each measurement (default: 5)")
    parser.add_argument("--interpreted", action="store_true", help="do not compile this checkout")
    parser.add_argument("--beside", type=Path, metavar="FOLDER", help="also measure the agent of another checkout or build")
    options = parser.parse_args()
    builds = {"Pilotfish": CURRENT if options.interpreted else current_build()}
    if options.beside:
        builds[options.beside.name] = Build(sys.executable, options.beside.resolve(), "sdk")
    files_allowed()
    print(f"Load average {os.getloadavg()[0]:.1f} before the run")
    return 0 if uvloop.run(run(builds, options)) else 1


if __name__ == "__main__":
    sys.exit(main())
