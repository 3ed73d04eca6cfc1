"""Seeds one system with its users, and has them take turns at a given rate."""

import asyncio
import gc
from collections import deque
from contextlib import suppress
from math import ceil
from random import Random
from time import monotonic

from loadtest.turn.systems import OWNER, System
from loadtest.turn.window import Window
from loadtest.turn.workload import COMMON_WORDS, PERSONA, RECALL_BYTES, REPLY_S, RESENT_MESSAGES, Turn, User, exchange, lore
from loadtest.users.crowd import for_each

BUSY_SHARE = 0.85
"""A system's capacity is the rate at which its owner uses this much of a core."""
QUEUEING_MS = 200
SEARCH_RETRIES = 3
DRAIN_S = 120.0


class Trial:
    def __init__(self, system: System, users: int) -> None:
        self.system = system
        self.users = [User(number) for number in range(users)]
        self.ended: list[Turn] = []
        self.capacity = 0.0
        self.rate_max = users / (REPLY_S + 0.8)
        """A user takes one turn at a time."""
        self._free = deque(self.users)
        self._random = Random(0)

    def report(self, text: object) -> None:
        print(f"  {self.system.name}: {text}", flush=True)

    async def seed(self) -> None:
        began = monotonic()
        await self.system.wait_ready()
        if self.system.has_facts:
            await for_each(lore(), lambda text: self.system.call("memories", {"content": text}, lore="true"), 3)
        await for_each(self.users, self._add, 3)
        for database in self.system.databases.values():
            await asyncio.to_thread(database.query, "VACUUM ANALYZE")
        await self.system.restart()  # imported chats would otherwise be cached whole
        await for_each(self.users, self._begin_visit, 3)
        self.report(f"{len(self.users)} users seeded in {monotonic() - began:.0f} s")

    async def grow_to(self, users: int) -> None:
        newcomers = [User(number) for number in range(len(self.users), users)]
        await for_each(newcomers, self._add, 3)
        self.users += newcomers
        self._free += newcomers

    async def _add(self, user: User) -> None:
        for chat in range(len(user.chats)):
            await self._import(user, chat)
        for text in user.memories if self.system.has_facts else ():
            await self.system.call("memories", {"content": text, "user": user.name})
        await self._search(user)

    async def _begin_visit(self, user: User) -> None:
        """Add 1 to 16 turns, so that a short run includes its share of periodic index writes."""
        await self._search(user)
        start = len(user.chat)
        user.chat += user.exchanges(1 + user.random.randrange(16))
        await self._import(user, len(user.chats) - 1, start)
        await self._search(user)
        await self.system.connect(user)

    async def _import(self, user: User, chat: int, start: int = 0) -> None:
        """Store messages, and mark replies as the endpoint does, so that the first turn is like any other."""
        authors: dict[str, dict[str, object]] = {
            "user": {"author": user.name},
            "assistant": {"author": PERSONA, "metadata": {"generated_by": "small"}},
        }
        messages = [
            {"id": f"m{place}", "time": 1.7e9 + 86400 * chat + place, "content": one["content"], **authors[one["role"]]}
            for place, one in enumerate(user.chats[chat][start:], start)
        ]
        await self.system.call("import", {"messages": messages, "user": user.name}, conversation=f"{user.name}/{chat}")

    async def _search(self, user: User) -> None:
        query = {"user": user.name, "query": COMMON_WORDS, "bytes": RECALL_BYTES}
        for _ in range(SEARCH_RETRIES):
            with suppress(RuntimeError):  # a first search can time out on a busy machine
                await self.system.call("context", query)
                return
        await self.system.call("context", query)

    async def load_indexes(self) -> None:
        await for_each(self.users, self._search, 3)

    async def measure(self, rate: float, seconds: float) -> Window:
        """Measure once the first replies have ended, and then wait for the last ones."""
        gc.freeze()  # a scan of the users would count as delay
        async with asyncio.timeout(seconds + DRAIN_S), asyncio.TaskGroup() as tasks:
            tasks.create_task(self.system.run_other_load(rate, REPLY_S + seconds))
            await self._play(tasks, rate, REPLY_S)
            window = await self._play(tasks, rate, seconds)
        self.report(window)
        if skipped := ceil(rate * seconds) - len(window.turns):
            self.report(f"{skipped} turns found no free user; raise --users")
        return window

    async def measure_idle(self, seconds: float) -> dict[str, float]:
        """Return the cores that each kind of process uses without a turn, which is the system's fixed cost."""
        before = self.system.cpu_s()
        await asyncio.sleep(seconds)
        cores = {kind: (total_s - before[kind]) / seconds for kind, total_s in self.system.cpu_s().items()}
        self.report("idle, CPU ms per second: " + ", ".join(f"{kind} {1000 * share:.0f}" for kind, share in cores.items()))
        return cores

    async def find_capacity(self, rate: float) -> None:
        """Approach it from a guess. Turns may queue sooner, as when the machine runs out of cores first."""
        async with asyncio.timeout(DRAIN_S), asyncio.TaskGroup() as tasks:
            for _ in range(4):
                await self._play(tasks, rate, REPLY_S)
                window = await self._play(tasks, rate, REPLY_S)
                is_queueing = window.first_token_ms(0.5) > QUEUEING_MS
                factor = 0.85 if is_queueing else min(BUSY_SHARE / window.cores[OWNER], 2)
                rate = min(rate * factor, self.rate_max)
        self.capacity = rate
        self.report(f"capacity {rate:.1f} turns/s{', limited by --users' if rate == self.rate_max else ''}")

    async def _play(self, tasks: asyncio.TaskGroup, rate: float, seconds: float) -> Window:
        """Begin turns at random times, whether or not earlier ones have ended."""
        before = self.system.cpu_s()
        waited_before = self.system.core_wait_s()
        commits_before = await asyncio.to_thread(self.system.commits)
        ended_before = len(self.ended)
        start = monotonic()
        turns = []
        for due in sorted(start + self._random.uniform(0, seconds) for _ in range(ceil(rate * seconds))):
            await asyncio.sleep(due - monotonic())
            if self._free:
                user = self._free.popleft()
                turns.append(Turn(user, min(due, monotonic()), user.earlier_question()))
                tasks.create_task(self._take(turns[-1]))
        await asyncio.sleep(start + seconds - monotonic())
        elapsed_s = monotonic() - start
        cores = {kind: (total_s - before[kind]) / elapsed_s for kind, total_s in self.system.cpu_s().items()}
        waits = {kind: max(total_s - waited_before[kind], 0) / elapsed_s for kind, total_s in self.system.core_wait_s().items()}
        ended = len(self.ended) - ended_before
        commits = await asyncio.to_thread(self.system.commits)
        commit_rates = {name: (total - commits_before[name]) / elapsed_s for name, total in commits.items()}
        return Window(turns, max(len(turns) + ended, 1) / 2 / elapsed_s, cores, waits, commit_rates)

    async def _take(self, turn: Turn) -> None:
        user = turn.user
        await self.system.take(turn, user.chat[-RESENT_MESSAGES:])
        if turn.is_whole:
            user.chat += exchange(turn.question, turn.reply)
        self.ended.append(turn)
        self._free.append(user)
