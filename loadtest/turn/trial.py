"""Seeds one system with its users, and measures it while they take turns."""

import asyncio
import gc
from math import ceil
from time import monotonic

from loadtest.turn.population import Population
from loadtest.turn.systems import OWNER, System
from loadtest.turn.window import Window
from loadtest.turn.workload import PERSONA, REPLY_S, User

BUSY_SHARE = 0.85
"""A system's capacity is the rate at which its owner uses this much of a core."""
QUEUEING_MS = 200
DRAIN_S = 120.0


class Trial(Population):
    def __init__(self, system: System, users: int) -> None:
        super().__init__(system, [User(number) for number in range(users)], concurrent=3)
        self.system = system
        self.capacity = 0.0
        self.rate_max = users / (REPLY_S + 0.8)
        """A user takes one turn at a time."""

    def report(self, text: object) -> None:
        print(f"  {self.system.name}: {text}", flush=True)

    async def seed(self) -> None:
        began = monotonic()
        await self.system.wait_ready()
        await self.store_lore(PERSONA)
        await self.store(self.users)
        for database in self.system.databases.values():
            await asyncio.to_thread(database.query, "VACUUM ANALYZE")
        await self.system.restart()  # imported chats would otherwise be cached whole
        await self.begin_visits(self.users)
        self.report(f"{len(self.users)} users seeded in {monotonic() - began:.0f} s")

    async def grow_to(self, users: int) -> None:
        newcomers = [User(number) for number in range(len(self.users), users)]
        await self.store(newcomers)
        await self.begin_visits(newcomers)
        self.users += newcomers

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
        before = self.system.cpu_s()
        waited_before = self.system.core_wait_s()
        commits_before = await asyncio.to_thread(self.system.commits)
        ended_before = len(self.ended)
        start = monotonic()
        turns = await self.begin_turns(tasks, rate, seconds)
        elapsed_s = monotonic() - start
        cores = {kind: (total_s - before[kind]) / elapsed_s for kind, total_s in self.system.cpu_s().items()}
        waits = {kind: max(total_s - waited_before[kind], 0) / elapsed_s for kind, total_s in self.system.core_wait_s().items()}
        ended = len(self.ended) - ended_before
        commits = await asyncio.to_thread(self.system.commits)
        commit_rates = {name: (total - commits_before[name]) / elapsed_s for name, total in commits.items()}
        return Window(turns, max(len(turns) + ended, 1) / 2 / elapsed_s, cores, waits, commit_rates)
