"""Whether background work delays other requests: a new region's copy beside writes, or room edits beside proxied requests."""

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

import uvloop

from loadtest.documents.fleet import Client, Fleet, database_server
from loadtest.harness import paced
from loadtest.harness.processes import CLIENT_CORE, PROXY_CORE, Process, files_allowed, free_port, get, tree, until
from loadtest.harness.upstream import SIZES
from loadtest.users.builds import current_build
from loadtest.users.crowd import Addresses, Crowd, for_each
from loadtest.users.deliveries import Delivered
from loadtest.users.typists import ROOM_SIZE
from tests.across.compat.builds import Agent, Build
from tests.harness.agent import ROOT

WRITES_PER_S = 100
PROXIED_PER_S = 1000
ROOMS = 300
EDITS_PER_S = 300


# -- a new region


class CopyFleet(Fleet):
    def config(self, name: str) -> dict[str, Any]:
        """A short history makes the new region copy documents instead of reading the log."""
        config: dict[str, Any] = super().config(name)
        config["documents"]["history"] = "10s"
        return config


async def put(client: Client, name: object) -> None:
    await client.call("PUT", f"documents/players/player-{name}?timeout=30s", {"level": 1, "title": "apprentice"})


async def write_until(client: Client, is_done: Callable[[], Awaitable[bool]]) -> Delivered:
    """Write on a fixed schedule. The delay of each write runs from the time at which it was due."""
    delays_s: list[float] = []
    random = Random(0)

    async def write(due: float) -> None:
        await put(client, f"active-{random.randrange(10_000)}")
        delays_s.append(time.monotonic() - due)

    async def wait_until_done() -> None:
        while not await is_done():  # noqa: ASYNC110
            await asyncio.sleep(1.0)

    start = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(wait_until_done())
        for number in count():
            due = start + number / WRITES_PER_S
            await asyncio.sleep(due - time.monotonic())
            if waiting.done():
                break
            tasks.create_task(write(due))
    return Delivered(sorted(delays_s), 0, [])


async def measure_copy(fleet: CopyFleet, joining_database_pid: int, options: argparse.Namespace) -> None:
    client = Client(fleet.api("eu"))
    await for_each(range(options.documents), partial(put, client), 256)
    if options.pause:
        await asyncio.to_thread(input, "The documents are stored. Press Enter to measure: ")
    else:
        await asyncio.sleep(20.0)
    for pid in tree(os.getpid()):
        pin(pid, CLIENT_CORE)
    print(f"load average {os.getloadavg()[0]:.1f} before the measurement")
    before = await write_until(client, partial(asyncio.sleep, options.seconds, result=True))
    print(f"before the copy: {before}", flush=True)
    fleet.add("us")
    fleet.gateways["us"] = "us"
    await asyncio.to_thread(fleet.start, "us")
    for pid in (*tree(fleet.agents["us"].pid), *tree(joining_database_pid)):
        pin(pid, PROXY_CORE)
    began = time.monotonic()

    async def has_caught_up() -> bool:
        return not (await asyncio.to_thread(fleet.status, "us"))["joining"]

    during = await write_until(client, has_caught_up)
    print(f"during the copy, which took {time.monotonic() - began:.0f} s: {during}")
    print(f"ratio of the p99: {during.percentile_ms(0.99) / before.percentile_ms(0.99):.2f}")
    await Client(fleet.api("us")).call("GET", f"documents/players/player-{options.documents - 1}")


def copy(options: argparse.Namespace) -> None:
    """Each region has a database server and a core of its own."""
    build = current_build()
    with database_server() as serving, database_server() as joining, tempfile.TemporaryDirectory() as directory:
        databases = {"eu": serving.url(), "us": joining.url()}
        fleet = CopyFleet(Path(directory), "eu", postgres=databases, relayed=False)
        fleet.build = build
        with fleet:
            uvloop.run(measure_copy(fleet, joining.process.pid, options))


# -- rooms beside the proxy


@contextmanager
def proxy_agent(build: Build, upstream_port: int, *, has_rooms: bool) -> Iterator[Agent]:
    """With rooms, it is a client of an owner on the other core, as beside an application."""
    services = {"app": {"hosts": ["127.0.0.1"], "endpoints": [f"127.0.0.1:{upstream_port}"]}}
    with ExitStack() as stack:
        if has_rooms:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            fleet = Fleet(directory, "eu", "eu-client", relayed=False, services=services, rooms={})
            fleet.build = build
            stack.enter_context(fleet)
            pin(fleet.agents["eu"].pid, CLIENT_CORE)
            agent = fleet.agents["eu-client"]
        else:
            agent = stack.enter_context(Agent(build, {"services": services}))
        pin(agent.pid, PROXY_CORE)
        yield agent


def threads_of(pid: int) -> list[int]:
    return [int(thread) for thread in os.listdir(f"/proc/{pid}/task")]


def pin(pid: int, core: int) -> None:
    with suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        for thread in threads_of(pid):
            os.sched_setaffinity(thread, {core})


async def proxied_p99s_us(alone: Agent, with_rooms: Agent, options: argparse.Namespace) -> dict[str, list[float]]:
    """Three rounds of each arrangement.

    The room's owner and the editors share a core with the load generator, and delay it. The last arrangement has the same delays:
    the edits go on, in an agent that runs only while the proxy-only agent has nothing to do.
    """
    seconds = options.seconds / 6
    crowd = Crowd(0, Addresses(with_rooms.api, "", with_rooms.api))
    await crowd.join_rooms(ROOM_SIZE * ROOMS)

    async def p99_us(agent: Agent) -> float:
        load = paced.Load(agent.egress[1], ["/plain/1k"], SIZES["1k"], PROXIED_PER_S, seconds)
        waits = await asyncio.to_thread(paced.run, load)
        if waits.errors:
            raise RuntimeError(f"{waits.errors} proxied requests failed")
        return waits.p99_us

    async def p99_us_during_edits(agent: Agent) -> float:
        editing = asyncio.create_task(crowd.edit_rooms(EDITS_PER_S, seconds + 1))
        result = await p99_us(agent)
        await editing
        return result

    quiet = [await p99_us(alone) for _ in range(3)]
    same_agent = [await p99_us_during_edits(with_rooms) for _ in range(3)]
    for thread in threads_of(with_rooms.pid):
        os.sched_setscheduler(thread, os.SCHED_IDLE, os.sched_param(0))
    other_agent = [await p99_us_during_edits(alone) for _ in range(3)]
    return {"no edits": quiet, "edits in another agent": other_agent, "edits in the same agent": same_agent}


def proxy(options: argparse.Namespace) -> None:
    build = current_build()
    files_allowed()
    os.sched_setaffinity(0, {CLIENT_CORE})
    print(f"load average {os.getloadavg()[0]:.1f} before the run")
    with ExitStack() as stack:
        port, log = free_port(), Path(stack.enter_context(tempfile.TemporaryDirectory()), "log")
        upstream = Process([sys.executable, "-m", "loadtest.harness.small_upstream", str(port), str(free_port())], CLIENT_CORE, log, ROOT)
        stack.callback(upstream.stop)
        until(lambda: get(port, "/plain/1k")[0] == 200, upstream, "the upstream")
        with proxy_agent(build, port, has_rooms=False) as alone, proxy_agent(build, port, has_rooms=True) as with_rooms:
            rounds = uvloop.run(proxied_p99s_us(alone, with_rooms, options))
        for arrangement, p99s_us in rounds.items():
            print(f"{arrangement}: p99 {median(p99s_us):.0f} µs ({min(p99s_us):.0f}–{max(p99s_us):.0f})", flush=True)


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.users.interference", description=__doc__)
    parser.add_argument("benchmark", choices=("copy", "proxy"))
    parser.add_argument("--documents", type=int, default=1_000_000, help="how many the new region copies (default: 1,000,000)")
    parser.add_argument("--pause", action="store_true", help="wait for Enter between storing the documents and measuring")
    parser.add_argument("--seconds", type=float, default=30, help="the length of the baseline, or of six proxy rounds (default: 30)")
    options = parser.parse_args(arguments)
    {"copy": copy, "proxy": proxy}[options.benchmark](options)


if __name__ == "__main__":
    main()
