"""CPU time and memory of a persona's turn at several lengths of history, and of similarity recall. Exits 1 if a target is missed."""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

from loadtest.documents.fleet import SENTENCE, Client, Fleet, database_server, versions
from loadtest.harness.processes import cpu_s, memory
from tests.across.compat.builds import Build

BASE = 100
RATIO_MAX = 2.0
YEAR_S = 365 * 86_400
IDLE_CORES = 0.15
SAMPLE_S = 2.0
MOVE_TIMEOUT_S = 900.0


@contextmanager
def agent(build: Build, postgres: bool, history: int) -> Iterator[Fleet]:
    """Retention is at its limit, so every turn also drops a memory and two messages."""
    with ExitStack() as stack:
        server = stack.enter_context(database_server()) if postgres else None
        settings = {"memories_max": history, "messages_max": history}
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        fleet = Fleet(directory, "eu", postgres=server and {"eu": server.url()}, relayed=False, chat=settings)
        fleet.build, fleet.server = build, server
        yield stack.enter_context(fleet)


async def fill(client: Client, persona: str, history: int, random: Random) -> None:
    """A year of history, as version 0.2 stored it. The agent moves it to the current layout in the background."""
    for start in range(0, history, 1000):
        numbers, now = range(start, min(start + 1000, history)), time.time()
        common = [{"id": str(number), "content": SENTENCE, "time": now - YEAR_S * (1 - number / history)} for number in numbers]
        messages = [
            {"op": "append", "path": "messages", "id": one["id"], "value": one | {"author": "ann", "reply_to": None}} for one in common
        ]
        memories = [
            {"op": "set", "path": ["memories", one["id"]], "value": one | {"importance": random.random(), "user": "ann"}} for one in common
        ]
        for name, operations in (("conversations/inn", messages), ("memories", memories)):
            await client.call("POST", f"documents/personas/{persona}/{name}?timeout=60s", {"operations": operations, "subject": "ann"})


async def wait_until_idle(fleet: Fleet) -> None:
    """Otherwise the move of the history would count against the turns."""
    pid = fleet.agents["eu"].pid
    async with asyncio.timeout(MOVE_TIMEOUT_S):
        while True:
            before_s = cpu_s(pid)
            await asyncio.sleep(SAMPLE_S)
            if cpu_s(pid) - before_s < IDLE_CORES * SAMPLE_S:
                return


async def turn(client: Client, persona: str, random: Random) -> None:
    for method, action, body in (
        ("POST", "messages?", {"conversation": "inn", "author": "ann", "content": SENTENCE}),
        ("POST", "recall?", {"limit": 5, "user": "ann"}),
        ("GET", "messages?conversation=inn&limit=20&", None),
        ("POST", "messages?", {"conversation": "inn", "author": persona, "content": SENTENCE, "user": "ann"}),
        ("POST", "memories?", {"content": SENTENCE, "importance": random.random(), "user": "ann"}),
        ("POST", "emotions?", {"changes": {"joy": 0.01}}),
    ):
        await client.call(method, f"personas/{persona}/{action}timeout=60s", body)


async def cost_ms(fleet: Fleet, step: Callable[[int], Awaitable[object]], seconds: float) -> float:
    """CPU time of the agent and any database server."""
    pids = [fleet.agents["eu"].pid, *([fleet.server.process.pid] if fleet.server else [])]
    before, end, count = sum(map(cpu_s, pids)), time.monotonic() + seconds, 0
    while time.monotonic() < end:
        await step(count)
        count += 1
    return 1000 * (sum(map(cpu_s, pids)) - before) / count


async def measure_turns(fleet: Fleet, personas: int, history: int, seconds: float) -> tuple[float, float]:
    random, (client,) = Random(0), fleet.clients()
    for number in range(personas):
        await fill(client, f"p{number}", history, random)
    client.close()
    await wait_until_idle(fleet)
    fleet.agents["eu"].stop()  # memory should not include what filling left behind
    fleet.start("eu")
    for number in range(personas):
        await turn(client, f"p{number}", random)
    await wait_until_idle(fleet)
    cost = await cost_ms(fleet, lambda count: turn(client, f"p{count % personas}", random), seconds)
    client.close()
    return cost, memory(fleet.agents["eu"].pid).rss / 1024


async def measure_similarity(fleet: Fleet, sizes: tuple[int, ...], dimensions: int, seconds: float) -> None:
    random, (client,), stored = Random(0), fleet.clients(), 0

    def vector() -> list[float]:
        return [round(random.gauss(0, 1), 3) for _ in range(dimensions)]

    for size in sizes:
        for _ in range(0, size - stored, 20):
            bodies = [{"content": SENTENCE, "user": "ann", "embedding": vector()} for _ in range(20)]
            await asyncio.gather(*(client.call("POST", "personas/p/memories?timeout=60s", body) for body in bodies))
        stored, query = size, {"limit": 5, "user": "ann", "embedding": vector()}
        await client.call("POST", "personas/p/recall?timeout=60s", query)
        cost = await cost_ms(fleet, lambda _, query=query: client.call("POST", "personas/p/recall?timeout=60s", query), seconds)
        print(f"| {size:,} | {cost:.1f} | {memory(fleet.agents['eu'].pid).rss / 1024:.0f} |", flush=True)
    client.close()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m loadtest.documents.personas", description=__doc__)
    parser.add_argument("--postgres", action="store_true", help="use PostgreSQL instead of SQLite")
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement")
    parser.add_argument("--personas", type=int, default=1000)
    parser.add_argument("--release", action="store_true", help="also measure the last release")
    parser.add_argument("--similarity", action="store_true", help="measure similarity recall instead of turns")
    args, builds, missed = parser.parse_args(), versions(), False
    if args.similarity:
        print("| Memories of the user | CPU ms per recall | Agent MiB |\n|---|---|---|")
        with agent(builds["this checkout"], args.postgres, 100 * BASE) as fleet:
            asyncio.run(measure_similarity(fleet, (BASE, 10 * BASE, 100 * BASE), 1536, args.seconds))
        return 0
    print("| Version | Personas | History of each | CPU ms per turn | Ratio | Agent MiB | Ratio |\n|---|---|---|---|---|---|---|")
    for version in builds if args.release else ["this checkout"]:
        results = []
        for personas, history in ((1, BASE), (1, 100 * BASE), (args.personas, BASE)):
            with agent(builds[version], args.postgres, history) as fleet:
                results.append(asyncio.run(measure_turns(fleet, personas, history, args.seconds)))
            (cost, mib), ratios = results[-1], [new / base for new, base in zip(results[-1], results[0], strict=True)]
            print(f"| {version} | {personas:,} | {history:,} | {cost:.1f} | {ratios[0]:.2f} | {mib:.0f} | {ratios[1]:.2f} |", flush=True)
            missed |= version == "this checkout" and max(ratios) > RATIO_MAX
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
