"""Measure what cells add to a turn: CPU with four cells beside one, the load on an idle cell, and the delay at home and at another cell.

The same number of clusters without cells runs beside them, so that the machine is equally busy in both measurements.
"""

import argparse
import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import AsyncExitStack
from statistics import median
from typing import NamedTuple

import uvloop

from loadtest.cells.fleet import CellFleet
from loadtest.completions.chat_client import ChatClient
from loadtest.completions.texts import Texts
from loadtest.documents.fleet import Client
from loadtest.users.builds import THIS_BUILD, add_build_options, chosen_builds
from loadtest.users.crowd import REPLY_TOKENS, TOKENS_PER_S

CELLS = ("eu", "us", "ap", "sa")
PERSONA = "mira"
EARLIER_MESSAGES = 200
ROUND_TRIP_S = 0.08
SETTLE_S = 3.0
RATIO_MAX = 1.1


class Load(NamedTuple):
    cpu_s: float
    statements: int
    seconds: float

    def rates(self) -> str:
        return f"{1000 * self.cpu_s / self.seconds:.0f} CPU ms and {self.statements / self.seconds:.1f} statements a second"


class Trial:
    def __init__(self, name: str, fleet: CellFleet, client: ChatClient, options: argparse.Namespace) -> None:
        self._fleet = fleet
        self._client = client
        self._turns = options.turns
        self._users = {cell: [f"{name}-{cell}-{number}" for number in range(options.users)] for cell in CELLS}
        self._texts = Texts()

    async def prepare(self) -> None:
        for cell, users in self._users.items():
            api = Client(self._fleet.api(cell))
            for user in users:
                messages = self._texts.history(user, PERSONA, EARLIER_MESSAGES)
                await api.call("POST", f"personas/{PERSONA}/import?conversation={user}/chat", {"messages": messages, "user": user})
                self._client.open_chat(user, messages)
                await self._turn(cell, user, 1)
            api.close()

    async def _turn(self, cell: str, user: str, length: int) -> float:
        """Returns the seconds until the model was called."""
        sent_at = called_at = time.monotonic()

        async def generate() -> AsyncIterator[str]:
            nonlocal called_at
            called_at = time.monotonic()
            for number, word in enumerate(self._texts.reply(length), 1):
                await asyncio.sleep(called_at + number / TOKENS_PER_S - time.monotonic())
                yield f"{word} "

        await self._client.turn(self._fleet.api(cell), PERSONA, user, self._texts.sentence(), generate)
        return called_at - sent_at

    async def play(self, cells: Sequence[str]) -> None:
        async def play_user(cell: str, number: int, user: str) -> None:
            await asyncio.sleep(2 * number / len(self._users[cell]))
            for _ in range(self._turns):
                await self._turn(cell, user, REPLY_TOKENS)

        await asyncio.gather(*(play_user(cell, *numbered) for cell in cells for numbered in enumerate(self._users[cell])))

    async def load_of(self, cells: Sequence[str], work: Awaitable[None]) -> Load:
        fleet = self._fleet
        statements = sum(map(fleet.statements, cells))
        cpu_s = sum(map(fleet.cpu_s, cells))
        began = time.monotonic()
        await work
        return Load(sum(map(fleet.cpu_s, cells)) - cpu_s, sum(map(fleet.statements, cells)) - statements, time.monotonic() - began)

    async def cpu_ms_per_turn(self) -> float:
        """Includes the idle load, and so what cells do in the background."""
        load = await self.load_of(CELLS, self.play(CELLS))
        return 1000 * load.cpu_s / (self._turns * sum(map(len, self._users.values())))

    async def delay_ms(self, home: str, arrives_at: str) -> float:
        return 1000 * median([await self._turn(arrives_at, user, 1) for user in self._users[home]])


def spread(values: list[float], digits: int = 1) -> str:
    return f"{median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


async def measure(options: argparse.Namespace) -> None:
    build = chosen_builds(options)[THIS_BUILD]
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(ChatClient())
        sections = client.sections([PERSONA])
        fleet = stack.enter_context(CellFleet(build, *CELLS, **sections))
        joined = Trial("joined", fleet, client, options)
        apart = Trial("apart", stack.enter_context(CellFleet(build, *CELLS, linked=[], **sections)), client, options)
        await asyncio.gather(joined.prepare(), apart.prepare())
        for link in fleet.links.values():
            link.latency_s = ROUND_TRIP_S / 2
        await asyncio.sleep(SETTLE_S)

        await asyncio.gather(joined.play(CELLS), apart.play(CELLS))  # the cells' first comparison and the indexing end meanwhile
        costs = [(await joined.cpu_ms_per_turn(), await apart.cpu_ms_per_turn()) for _ in range(options.rounds)]
        print(f"CPU ms per turn: {spread([one for one, _ in costs])} in four cells, {spread([one for _, one in costs])} without cells")
        ratios = [one / other for one, other in costs]
        print(f"Ratio: {spread(ratios, 2)}, {'within' if median(ratios) <= RATIO_MAX else 'above'} the target of {RATIO_MAX}")
        if options.cpu_only:
            return
        await asyncio.sleep(SETTLE_S)
        beside_busy = await joined.load_of(["eu"], joined.play(["us"]))
        idle = await joined.load_of(["eu"], apart.play(["us"]))
        print(f"The directory's cell: {beside_busy.rates()} while another is busy, {idle.rates()} while none is")
        print(f"Delay until the model is called, ms, with a round trip of {ROUND_TRIP_S * 1000:.0f} ms:")
        ways = {"without cells": (apart, "us"), "at home": (joined, "us"), "at another cell": (joined, "ap")}
        delays: dict[str, list[float]] = {name: [] for name in ways}
        await joined.delay_ms("us", "ap")  # that cell learns the users' home
        for _ in range(options.rounds):
            for name, (trial, cell) in ways.items():
                delays[name].append(await trial.delay_ms("us", cell))
        for name, values in delays.items():
            print(f"  {name}: {spread(values)}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.cells", description=__doc__)
    parser.add_argument("--users", type=int, default=10, help="users who stream at once in each cell (default: %(default)s)")
    parser.add_argument("--turns", type=int, default=3, help="turns of each user in one measurement (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each figure (default: %(default)s)")
    parser.add_argument("--cpu-only", action="store_true", help="measure only the CPU time of a turn")
    add_build_options(parser)
    options = parser.parse_args()
    print(f"Load average {os.getloadavg()[0]:.1f} before the run")
    uvloop.run(measure(options))


if __name__ == "__main__":
    main()
