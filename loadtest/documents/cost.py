"""The CPU that document operations cost an agent on SQLite, beside PostgreSQL's jsonb, and the wait of a small write behind a large one.

The two sides take turns in each round. Only the servers' CPU time counts. PostgreSQL runs prepared statements with `fsync` on.
"""

import argparse
import asyncio
import json
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from loadtest.documents.__main__ import Connection
from loadtest.documents.fleet import database_server
from loadtest.harness.processes import cpu_s
from loadtest.users.builds import add_build_options, chosen_builds
from loadtest.users.rig import UserFleet
from pilotfish import AsyncSidecar, Sidecar
from tests.across.compat.builds import Build
from tests.harness.postgres.server import PostgresServer

PUT_FIELDS = (200, 2000)
SAVED_GAMES = 4
PLAYERS = 5000
GUILDS = 10
RESULTS = 100
WATCHERS = 300
CHANGES = 10
STALL_FIELDS = (2000, 7900)
STALL_TARGET_MS = 20
ROUND_S = 0.25
REST_S = 0.1
INDEXES = {"collections": {"players": {"indexes": [["guild", "score"]]}}}
SCHEMA = """
CREATE TABLE saves (id text PRIMARY KEY, body jsonb);
CREATE TABLE players (id text PRIMARY KEY, body jsonb);
CREATE INDEX ON players ((body->>'guild'), ((body->'score')::int))
"""
UPSERT = "INSERT INTO {} VALUES (%s, %s::jsonb) ON CONFLICT (id) DO UPDATE SET body = excluded.body"
QUERY = f"SELECT id, body::text FROM players WHERE body->>'guild' = %s ORDER BY (body->'score')::int DESC LIMIT {RESULTS}"
SCAN = "SELECT id, body::text FROM players"


class Layout(NamedTuple):
    label: str
    agents: tuple[str, ...]
    settings: dict[str, Any]
    target: float
    """The highest acceptable ratio to the peer's CPU time."""


ONE_REPLICA = Layout("one replica", ("eu",), INDEXES, 5)
CACHED = ONE_REPLICA._replace(label="cached", target=4)
TWO_REPLICAS = Layout("two replicas", ("eu", "us"), {}, 8)
UNCACHED = Layout("beyond the cache", ("eu",), {**INDEXES, "cache": "256KiB"}, 15)
WITH_CLIENT = Layout("through a client agent", ("eu", "eu-client"), {}, 1.5)


class Rig(NamedTuple):
    build: Build
    server: PostgresServer
    rounds: int

    @contextmanager
    def running(self, layout: Layout) -> Iterator[UserFleet]:
        with tempfile.TemporaryDirectory() as directory:
            fleet = UserFleet(Path(directory), *layout.agents, relayed=False, documents=layout.settings)
            fleet.build = self.build
            with fleet:
                yield fleet


def saved_game(fields: int, number: int) -> dict[str, Any]:
    """Items of four fields each. Only one count depends on `number`."""
    items = {f"item{item}": {"name": f"sword {item}", "count": 1, "level": 3, "bound": False} for item in range(fields // 4)}
    items["item0"]["count"] = number
    return {"items": items}


def player(number: int) -> dict[str, Any]:
    position = {"x": number % 97, "y": number % 89}
    score = number * 7919 % 10_007
    return {"name": f"player {number}", "guild": f"guild {number % GUILDS}", "score": score, "online": True, "at": position}


def put_request(path: str, value: object) -> bytes:
    body = json.dumps(value)
    return f"PUT /v1/documents/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def cost_ms(pid: int, operation: Callable[[], object]) -> float:
    """The process's CPU time for one operation, as the mean of a round."""
    before_s = cpu_s(pid)
    end = time.monotonic() + ROUND_S
    calls = 0
    while not calls or time.monotonic() < end:
        operation()
        calls += 1
    return 1000 * (cpu_s(pid) - before_s) / calls


def spread(values: list[float]) -> str:
    return f"{median(values):.1f} ({min(values):.1f} to {max(values):.1f})"


def report(label: str, target: float, rounds: list[tuple[float, float]]) -> None:
    ours, theirs = map(median, zip(*rounds, strict=True))
    ratios = [own / other for own, other in rounds]
    print(f"| {label} | {ours:.3g} | {theirs:.3g} | {spread(ratios)} | {target} |", flush=True)


def compare(rig: Rig, fleet: UserFleet, ours: Callable[[], object], theirs: Callable[[], object]) -> list[tuple[float, float]]:
    """The first round only warms the caches."""
    rounds = [(cost_ms(fleet.agents["eu"].pid, ours), cost_ms(rig.server.process.pid, theirs)) for _ in range(rig.rounds + 1)]
    return rounds[1:]


def save_games(store: Callable[[str, dict[str, Any]], object], fields: int) -> Callable[[], object]:
    """Store each game once, and return a function that saves the next one with a changed field."""
    numbers = count()

    def save() -> None:
        number = next(numbers)
        store(f"game-{fields}-{number % SAVED_GAMES}", saved_game(fields, number))

    for _ in range(SAVED_GAMES):
        save()
    return save


def put_in_agent(sidecar: Sidecar, name: str, value: dict[str, Any]) -> None:
    sidecar.documents.document("saves", name).put(value)


def puts(rig: Rig) -> None:
    with rig.server.connect() as database:

        def put_in_postgres(name: str, value: dict[str, Any]) -> None:
            database.execute(UPSERT.format("saves"), (name, json.dumps(value)), prepare=True)

        for layout in (ONE_REPLICA, TWO_REPLICAS):
            with rig.running(layout) as fleet:
                for fields in PUT_FIELDS:
                    ours = save_games(partial(put_in_agent, fleet.client("eu")), fields)
                    rounds = compare(rig, fleet, ours, save_games(put_in_postgres, fields))
                    report(f"Put with one of {fields:,} fields changed, {layout.label}", layout.target, rounds)


def expect(wanted: int, read: Callable[[], Any]) -> None:
    if (found := len(list(read()))) != wanted:
        raise RuntimeError(f"found {found} documents, expected {wanted}")


def reads(rig: Rig) -> None:
    with rig.server.connect() as database:
        database.cursor().executemany(UPSERT.format("players"), [(f"p{number}", json.dumps(player(number))) for number in range(PLAYERS)])
        database.execute("VACUUM ANALYZE players")
        guilds = (f"guild {number % GUILDS}" for number in count())
        query_postgres = partial(expect, RESULTS, lambda: database.execute(QUERY, (next(guilds),), prepare=True))
        scan_postgres = partial(expect, PLAYERS, lambda: database.execute(SCAN, prepare=True))

        def query(sidecar: Sidecar) -> Any:
            return sidecar.documents.query("players", {"guild": next(guilds)}, order_by="score", descending=True, limit=RESULTS)

        for layout in (CACHED, UNCACHED):
            with rig.running(layout) as fleet, closing(Connection(fleet.api("eu"))) as connection:
                connection.load([put_request(f"players/p{number}", player(number)) for number in range(PLAYERS)])
                sidecar = fleet.client("eu")
                rounds = compare(rig, fleet, partial(expect, RESULTS, partial(query, sidecar)), query_postgres)
                report(f"Query with {RESULTS} results, {layout.label}", layout.target, rounds)
                rounds = compare(rig, fleet, partial(expect, PLAYERS, partial(sidecar.documents.scan, "players")), scan_postgres)
                report(f"Scan of {PLAYERS:,} documents, {layout.label}", layout.target, rounds)


class Audience:
    """Watchers that all follow one thing."""

    def __init__(self, watch: Callable[[], Any], change: Callable[[int], Any]) -> None:
        self._change = change
        self._changes = 0
        self._deliveries = 0
        self._all_delivered = asyncio.Event()
        self.tasks = [asyncio.create_task(self._follow(watch)) for _ in range(WATCHERS)]

    async def _follow(self, watch: Callable[[], Any]) -> None:
        async for _ in watch():
            self._deliveries += 1
            if self._deliveries % WATCHERS == 0:
                self._all_delivered.set()

    async def settle(self) -> None:
        """Wait until each watcher has the last change, and has had time to ask for the next."""
        async with asyncio.timeout(30):
            await self._all_delivered.wait()
        self._all_delivered.clear()
        await asyncio.sleep(REST_S / 2)

    async def cost_ms(self, fleet: UserFleet) -> float:
        """For one watcher and change, in all agents."""
        before_s = sum(cpu_s(agent.pid) for agent in fleet.agents.values())
        for _ in range(CHANGES):
            self._changes += 1
            await self._change(self._changes)
            await self.settle()
        return 1000 * (sum(cpu_s(agent.pid) for agent in fleet.agents.values()) - before_s) / CHANGES / WATCHERS


async def compare_watches(fleet: UserFleet, rounds: int) -> list[tuple[float, float]]:
    async with AsyncSidecar(fleet.api("eu-client")) as writer, AsyncSidecar(fleet.api("eu-client")) as reader:
        board = writer.documents.document("boards", "today")
        persona = writer.persona("host")
        await board.put({"score": 0})
        await persona.add_message("hall", "ann", "0")
        document = Audience(reader.documents.document("boards", "today").watch, lambda score: board.put({"score": score}))
        chat = Audience(partial(reader.persona("host").watch, "hall"), lambda score: persona.add_message("hall", "ann", str(score)))
        try:
            await document.settle()
            await chat.settle()
            return [(await document.cost_ms(fleet), await chat.cost_ms(fleet)) for _ in range(rounds)]
        finally:
            tasks = document.tasks + chat.tasks
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def watches(rig: Rig) -> None:
    with rig.running(WITH_CLIENT) as fleet:
        rounds = asyncio.run(compare_watches(fleet, rig.rounds))
        report(f"A change for each of {WATCHERS} watchers, beside a conversation's", WITH_CLIENT.target, rounds)


def wait_behind_ms(large: Connection, small: Connection, request: bytes) -> float:
    """How long a small write takes that is sent right after the request."""
    time.sleep(REST_S)
    large.socket.sendall(request)
    began = time.perf_counter()
    small.call(put_request("notes/small", {"at": began}))
    waited_s = time.perf_counter() - began
    large.receive()
    return 1000 * waited_s


def stalls(rig: Rig) -> None:
    print("\n| A small write behind a put of | ms | Target |\n|---|---|---|")
    with rig.running(ONE_REPLICA) as fleet, ExitStack() as stack:
        large, small = (stack.enter_context(closing(Connection(fleet.api("eu")))) for _ in range(2))
        for fields in STALL_FIELDS:
            new, changed = [], []
            for number in range(rig.rounds):
                path = f"saves/{fields}-{number}"
                new.append(wait_behind_ms(large, small, put_request(path, saved_game(fields, 0))))
                changed.append(wait_behind_ms(large, small, put_request(path, saved_game(fields, 1))))
            print(f"| {fields:,} fields, of which one has changed | {spread(changed)} | {STALL_TARGET_MS} |")
            print(f"| {fields:,} new fields | {spread(new)} | {STALL_TARGET_MS} |", flush=True)


def main() -> None:
    benchmarks = {benchmark.__name__: benchmark for benchmark in (puts, reads, watches, stalls)}
    parser = argparse.ArgumentParser(prog="python -m loadtest.documents.cost", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=benchmarks, default=benchmarks, help="benchmarks to run (default: all)")
    parser.add_argument("--rounds", type=int, default=5, help="measurements for each median (default: 5)")
    add_build_options(parser)
    options = parser.parse_args()
    builds = chosen_builds(options)
    print(f"Load average {os.getloadavg()[0]:.1f} before the run")
    with database_server() as server:
        server.query(SCHEMA)
        for name, build in builds.items():
            print(f"\n| {name} | Agent, CPU ms | Peer, CPU ms | Ratio | Target |\n|---|---|---|---|---|")
            for benchmark in options.only:
                benchmarks[benchmark](Rig(build, server, options.rounds))


if __name__ == "__main__":
    main()
