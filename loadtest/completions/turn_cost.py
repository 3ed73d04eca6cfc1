"""Compare the CPU time of a turn through the completions endpoint with the same call through the plain proxy, and count its SQL statements.

One agent serves the clients and owns the documents. Results cover it and PostgreSQL, above their idle load.
"""

import argparse
import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import uvloop

from agent.chat.search.word_cache import UNSTORED_MESSAGES_MAX
from loadtest.completions.chat_client import ChatClient, Generate
from loadtest.completions.texts import Texts
from loadtest.cost.systems import OneRegion
from loadtest.documents.fleet import Client, database_server
from loadtest.users.builds import add_build_options, chosen_builds
from loadtest.users.crowd import REPLY_TOKENS, TOKENS_PER_S, for_each
from tests.compat.builds import Build

PERSONA = "mira"
CHAT_MESSAGES = 200
IDLE_S = 8.0
SETTLE_S = 0.5
"""The work that follows a turn belongs to it."""
Way = Callable[[str, str, Generate], Awaitable[str]]
"""Takes a user, a question and the model, and returns the reply."""


class Usage(NamedTuple):
    cpu_s: float
    statements: float
    seconds: float


class Trial:
    def __init__(self, fleet: OneRegion, client: ChatClient, users: int, agent: str = "eu") -> None:
        self.endpoint: Way = partial(client.turn, fleet.api(agent), PERSONA)
        self.proxy: Way = partial(client.proxied, fleet.agents[agent].addresses["egress"][0], PERSONA)
        self._fleet = fleet
        self._client = client
        self._api = Client(fleet.api(agent))
        self._users = [f"user-{number}" for number in range(users)]
        self._texts = Texts()

    async def prepare(self, earlier: int) -> None:
        await for_each(self._users, partial(self._age, earlier), 4)
        self._fleet.server.query("VACUUM ANALYZE")  # the imports would otherwise set that off during a measurement
        await for_each(self._users, self._warm_up, 4)
        await asyncio.sleep(SETTLE_S)
        self.idle = await self._used_by(asyncio.sleep(IDLE_S))

    async def _age(self, earlier: int, user: str) -> None:
        for chat in (*range(1, earlier // CHAT_MESSAGES), "chat"):
            messages = self._texts.history(user, PERSONA, CHAT_MESSAGES)
            await self._api.call("POST", f"personas/{PERSONA}/import?conversation={user}/{chat}", {"messages": messages, "user": user})
        self._client.open_chat(user, messages)
        await self._api.call("POST", f"personas/{PERSONA}/context", {"user": user, "query": "index", "bytes": 100})

    async def _warm_up(self, user: str) -> None:
        """The index is stored once in several turns. Users start at different points of that cycle, so a short run has its share of it."""
        await self._turn(self.proxy, user, 1)
        cycle = UNSTORED_MESSAGES_MAX // 2 + 1
        for _ in range(cycle - self._users.index(user) * cycle // len(self._users)):
            await self._turn(self.endpoint, user, 1)

    async def _turn(self, way: Way, user: str, length: int) -> None:
        tokens = [f"{word} " for word in self._texts.reply(length)]

        async def generate() -> AsyncIterator[str]:
            start = time.monotonic()
            for number, token in enumerate(tokens, 1):
                await asyncio.sleep(start + number / TOKENS_PER_S - time.monotonic())
                yield token

        if await way(user, self._texts.sentence(), generate) != "".join(tokens):
            raise RuntimeError("a reply did not arrive whole")

    def _statements(self) -> int:
        return int(self._fleet.server.query("SELECT sum(calls) FROM pg_stat_statements")[0][0])

    async def _used_by(self, work: Awaitable[None]) -> Usage:
        statements = self._statements()
        cpu_s = self._fleet.cpu_s()
        began = time.monotonic()
        await work
        await asyncio.sleep(SETTLE_S)
        return Usage(self._fleet.cpu_s() - cpu_s, self._statements() - statements, time.monotonic() - began)

    async def cost(self, way: Way, length: int, rounds: int) -> tuple[float, float]:
        """CPU milliseconds and statements per turn."""

        async def play(user: str) -> None:
            await asyncio.sleep(2 * self._users.index(user) / len(self._users))
            for _ in range(rounds):
                await self._turn(way, user, length)

        used = await self._used_by(for_each(self._users, play, len(self._users)))
        idle_periods = used.seconds / self.idle.seconds
        cpu_s = used.cpu_s - self.idle.cpu_s * idle_periods
        statements = used.statements - self.idle.statements * idle_periods
        turns = rounds * len(self._users)
        return 1000 * cpu_s / turns, statements / turns


async def measure(name: str, build: Build, options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(ChatClient())
        server = stack.enter_context(database_server(shared_preload_libraries="pg_stat_statements"))
        server.query("CREATE EXTENSION pg_stat_statements")
        folder = Path(stack.enter_context(TemporaryDirectory()))
        sections = {"api": {"timeout": "60s"}, **client.sections([PERSONA])}
        fleet = OneRegion(folder, "eu", postgres={"eu": server.create_database("eu")}, relayed=False, **sections)
        fleet.build = build
        fleet.server = server
        stack.enter_context(fleet)
        trial = Trial(fleet, client, options.users)
        await trial.prepare(options.earlier)
        for resent in options.resent:
            client.resent = resent
            proxied_ms, _ = await trial.cost(trial.proxy, options.tokens, options.rounds)
            cpu_ms, statements = await trial.cost(trial.endpoint, options.tokens, options.rounds)
            print(f"| {name} | {resent} | {cpu_ms:.0f} | {proxied_ms:.0f} | {cpu_ms / proxied_ms:.1f} | {statements:.1f} |", flush=True)


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.completions.turn_cost", description=__doc__)
    parser.add_argument("--users", type=int, default=17, help="users who stream at once (default: %(default)s)")
    parser.add_argument("--earlier", type=int, default=2000, help="earlier messages of each user (default: %(default)s)")
    parser.add_argument("--resent", type=int, nargs="+", default=[10, 200], help="messages in each request (default: 10 200)")
    parser.add_argument("--tokens", type=int, default=REPLY_TOKENS, help="tokens in each reply (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=2, help="turns of each user in one measurement (default: %(default)s)")
    add_build_options(parser)
    options = parser.parse_args(arguments)
    builds = chosen_builds(options)
    print(f"Load average {os.getloadavg()[0]:.1f} before the run\n")
    print("| Build | Resent messages | Endpoint, CPU ms | Plain proxy | Ratio | SQL statements |\n|---|---|---|---|---|---|")
    for name, build in builds.items():
        uvloop.run(measure(name, build, options))


if __name__ == "__main__":
    main()
