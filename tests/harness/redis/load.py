"""Load on a Redis Cluster that checks every reply: no lost writes, wrong reads or changed TTLs."""

import asyncio
import itertools
from collections.abc import Sequence
from typing import Any

from redis.asyncio.cluster import RedisCluster as Client
from redis.exceptions import RedisError

from tests.harness.redis.servers import RedisCluster

TTL_MS = 3_600_000
FAILURES = (RedisError, OSError, AttributeError)
"""redis-py 8.1 raises the last one on an ASK redirect to a node that it has not yet seen own a slot."""


def keys_in(slots: Sequence[int], each: int, word: str = "k") -> list[str]:
    """This many keys in each slot."""
    from agent.cache.redis.cluster.slots import key_slot

    wanted = dict.fromkeys(slots, each)
    found = []
    for number in itertools.count():
        key = f"{word}{number}"
        slot = key_slot(key.encode())
        if wanted.get(slot):
            wanted[slot] -= 1
            found.append(key)
            if len(found) == each * len(wanted):
                return found
    raise AssertionError


def client(cluster: RedisCluster) -> Client:
    """A redis-py client."""
    node = next(node for node in cluster.nodes if node.process.poll() is None)
    return Client(host=node.host, port=node.port, password=cluster.password or None, decode_responses=True)


class Load:
    """Workers that each write their own keys.

    A read must return the last acknowledged write, or a later one whose reply was lost. `errors` has the violations; `failed` has the
    requests that raised, which are not violations.
    """

    def __init__(self, cluster: RedisCluster, keys: Sequence[str], workers: int = 3) -> None:
        self.cluster = cluster
        self.keys = list(keys)
        self.acknowledged: dict[str, int] = {}
        self.possible: dict[str, set[int]] = {}
        self.errors: list[str] = []
        self.done = 0
        self.failed = 0
        self._workers = workers
        self._tasks: list[asyncio.Task[None]] = []
        self._ended = False
        self._answered = asyncio.Condition()

    async def __aenter__(self) -> Load:
        async with client(self.cluster) as first:
            for key in self.keys:
                await self._write(first, key, 0)
        self._tasks = [asyncio.create_task(self._work(self.keys[own :: self._workers])) for own in range(self._workers)]
        return self

    async def __aexit__(self, *_: Any) -> None:
        self._ended = True
        await asyncio.gather(*self._tasks)

    async def _work(self, keys: Sequence[str]) -> None:
        async with client(self.cluster) as own:
            for turn in itertools.count(1):
                for key in keys:
                    if self._ended:
                        return
                    await self._read(own, key)
                    if turn % 2:
                        await self._write(own, key, turn)
                async with self._answered:
                    self._answered.notify_all()

    async def _write(self, own: Client, key: str, value: int) -> None:
        self.possible.setdefault(key, set()).add(value)
        try:
            await own.set(key, value, px=TTL_MS)
        except FAILURES:
            self.failed += 1
            return
        self.done += 1
        self.acknowledged[key] = value
        self.possible[key] = {value}

    async def _read(self, own: Client, key: str) -> None:
        try:
            found = await own.get(key)
        except FAILURES:
            self.failed += 1
            return
        self.done += 1
        self._judge(key, found, "read")

    def _judge(self, key: str, found: str | None, what: str) -> None:
        if found is None or int(found) not in self.possible[key]:
            self.errors.append(f"{what} {key}: found {found}, expected one of {sorted(self.possible[key])}")

    async def until(self, more: int) -> None:
        """Wait for this many more replies."""
        goal = self.done + more
        async with self._answered:
            await self._answered.wait_for(lambda: self.done >= goal)

    async def verify(self) -> None:
        """Check every key's last value and TTL."""
        async with client(self.cluster) as own:
            for key in self.keys:
                self._judge(key, await own.get(key), "at the end")
                left = await own.pttl(key)
                if not TTL_MS - 600_000 < left <= TTL_MS:
                    self.errors.append(f"{key} lives for {left} ms more")
        assert not self.errors, self.errors[:5]
        assert self.done > len(self.keys)
