"""Measures the CPU time and SQL statements of turns in one region, above its idle load, for `access_cost`."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable
from functools import partial
from typing import NamedTuple

from agent.roleplay.chat.search.word_cache import UNSTORED_MESSAGES_MAX
from loadtest.completions.chat_client import ChatClient
from loadtest.completions.texts import Texts
from loadtest.cost.systems import OneRegion
from loadtest.documents.fleet import Client
from loadtest.users.crowd import TOKENS_PER_S, for_each

PERSONA = "mira"
CHAT_MESSAGES = 200
IDLE_S = 8.0
SETTLE_S = 0.5
"""The work that follows a turn belongs to it."""


class Usage(NamedTuple):
    cpu_s: float
    statements: float
    seconds: float


class Trial:
    def __init__(self, fleet: OneRegion, client: ChatClient, users: int, agent: str) -> None:
        self._take_turn = partial(client.turn, fleet.api(agent), PERSONA)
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
        cycle = UNSTORED_MESSAGES_MAX // 2 + 1
        for _ in range(cycle - self._users.index(user) * cycle // len(self._users)):
            await self._turn(user, 1)

    async def _turn(self, user: str, length: int) -> None:
        tokens = [f"{word} " for word in self._texts.reply(length)]

        async def generate() -> AsyncIterator[str]:
            start = time.monotonic()
            for number, token in enumerate(tokens, 1):
                await asyncio.sleep(start + number / TOKENS_PER_S - time.monotonic())
                yield token

        if await self._take_turn(user, self._texts.sentence(), generate) != "".join(tokens):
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

    async def cost(self, length: int, rounds: int) -> tuple[float, float]:
        """CPU milliseconds and statements per turn."""

        async def play(user: str) -> None:
            await asyncio.sleep(2 * self._users.index(user) / len(self._users))
            for _ in range(rounds):
                await self._turn(user, length)

        used = await self._used_by(for_each(self._users, play, len(self._users)))
        idle_periods = used.seconds / self.idle.seconds
        cpu_s = used.cpu_s - self.idle.cpu_s * idle_periods
        statements = used.statements - self.idle.statements * idle_periods
        turns = rounds * len(self._users)
        return 1000 * cpu_s / turns, statements / turns
