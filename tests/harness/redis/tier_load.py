"""Continuous tier traffic that checks every reply during Redis faults."""

import asyncio
from collections import Counter
from collections.abc import Callable
from random import Random

from agent.cache.redis.interfaces import Key, Older, Stored, TierError
from agent.cache.redis.tier import RedisTier
from tests.harness.redis.tiers import new_key, record, version

BOUND_S = 60
PAUSE_S = 0.002


class Load:
    """Workers that each put and get their own keys sequentially. An async context manager.

    `wrong` lists replies that belong to another key or are older than an acknowledged write. With `lossy` (as in a failover), only the
    former count. `batches` adds batch calls for all of a worker's keys.
    """

    def __init__(
        self, tier: RedisTier, workers: int = 8, keys: int = 20, lossy: bool = False, reads_only: bool = False, batches: bool = False
    ) -> None:
        self.tier = tier
        self.good: Counter[str] = Counter()
        self.errors: Counter[tuple[str, str]] = Counter()
        """(operation, reason)."""
        self.slowest_open_s = 0.0
        """The slowest rejection by an open breaker."""
        self.wrong: list[str] = []
        self.keys = [[new_key("load") for _ in range(keys)] for _ in range(workers)]
        self._lossy = lossy
        self._reads_only = reads_only
        self._batches = batches
        self._tasks: list[asyncio.Task[None]] = []
        self._loop = asyncio.get_running_loop()

    async def _work(self, number: int) -> None:
        random = Random(number)
        stored: dict[Key, int] = {}
        at = 0
        while True:
            key = random.choice(self.keys[number])
            at += 1
            write = not self._reads_only and random.random() < 0.5
            operation = "put" if write else "get"
            began = self._loop.time()
            try:
                if write:
                    answer = await self.tier.put(key, self._record(key, at), 60_000)
                    if answer == Stored():
                        stored[key] = at
                    elif not isinstance(answer, Older) or not self._lossy:
                        self.wrong.append(f"{key}: put {at}: {answer}")
                elif self._batches and random.random() < 0.3:
                    await self._batch(self.keys[number], at, stored)
                else:
                    self._check(key, await self.tier.get(key), stored.get(key, 0))
                self.good[operation] += 1
            except TierError as error:
                self.errors[(operation, error.reason)] += 1
                if error.reason == "open":
                    self.slowest_open_s = max(self.slowest_open_s, self._loop.time() - began)
            await asyncio.sleep(PAUSE_S)

    async def _batch(self, keys: list[Key], at: int, stored: dict[Key, int]) -> None:
        before = sum(self.tier.stats.errors.values())
        found = await self.tier.get_many(keys)
        if sum(self.tier.stats.errors.values()) > before:  # a batch does not say which part of it failed
            self.errors[("batch", "failed")] += 1
            return
        for key, one in zip(keys, found, strict=True):
            self._check(key, one, stored.get(key, 0))
        for key, answer in zip(keys, await self.tier.put_many([(key, self._record(key, at), 60_000) for key in keys]), strict=True):
            if isinstance(answer, TierError):
                self.errors[("batch", answer.reason)] += 1
            elif answer == Stored():
                stored[key] = at
            else:
                self.wrong.append(f"{key}: put {at} in a batch: {answer}")

    @staticmethod
    def _record(key: Key, at: int) -> bytes:
        return record(version(at), key.key + b"=%d" % at)

    def _check(self, key: Key, found: bytes | None, least: int) -> None:
        if found is None:
            if least and not self._lossy:
                self.wrong.append(f"{key}: nothing, expected {least}")
            return
        name, _, at = found[found.index(b"key ") :].partition(b"=")
        if name != key.key or (int(at) < least and not self._lossy):
            self.wrong.append(f"{key}: found {found!r}, expected {least}")

    async def until(self, condition: Callable[[], object], what: str) -> float:
        """Wait for the condition and return the elapsed loop time in seconds."""
        began = self._loop.time()
        while not condition():
            assert self._loop.time() - began < BOUND_S, f"waited for {what}: {self.good}, {self.errors}, {self.states()}"
            await asyncio.sleep(PAUSE_S)
        return self._loop.time() - began

    async def until_more(self, calls: int = 30) -> None:
        """Wait for this many more successful calls of each operation."""
        wanted = {operation: self.good[operation] + calls for operation in (("get",) if self._reads_only else ("get", "put"))}
        await self.until(lambda: all(self.good[operation] >= count for operation, count in wanted.items()), f"{calls} more good calls")

    async def until_refused(self, operation: str, reason: str, times: int = 10) -> None:
        wanted = self.errors[(operation, reason)] + times
        await self.until(lambda: self.errors[(operation, reason)] >= wanted, f"{operation} to fail with {reason}")

    def states(self) -> list[tuple[str, str | None, str | None, int]]:
        return [(node.name, node.reads.why, node.writes.why, len(node.connections)) for node in self.tier.client.node_pool.nodes.values()]

    async def __aenter__(self) -> Load:
        self._tasks = [asyncio.create_task(self._work(number)) for number in range(len(self.keys))]
        await self.until_more()
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        done = await asyncio.gather(*self._tasks, return_exceptions=True)
        faults = [one for one in done if isinstance(one, Exception)]
        assert not faults, faults
