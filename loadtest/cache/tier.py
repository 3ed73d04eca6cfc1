"""Compares tier gets and puts with redis-py (asyncio) on one Redis: client CPU, Redis CPU and latency.

Rounds are interleaved in one process, and the median is reported. A tier put is a script that never overwrites a newer record, so it costs
Redis more than redis-py's plain SET.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from statistics import median
from time import perf_counter, process_time

import psutil
import redis.asyncio as redis_py
import uvloop

from agent.cache.objects.core.version import encode, first
from agent.cache.redis.config import TierConfig
from agent.cache.redis.interfaces import Key
from agent.cache.redis.tier import RedisTier
from tests.harness.redis.servers import RedisServer

KEYS = 200
PAYLOAD_BYTES = 1000
BATCH = 16
CALLERS = (1, 16, 64)
TTL_MS = 600_000

Way = Callable[[int], Awaitable[object]]


class Bench:
    """Each client's implementation of each operation, called with a key index."""

    def __init__(self, server: RedisServer) -> None:
        self.redis = redis_py.Redis(host=server.host, port=server.port, protocol=3, max_connections=max(CALLERS))
        self.tier = RedisTier("l2", TierConfig(nodes=(server.address,), timeout=5.0))
        self.tier.start()
        self.server = psutil.Process(server.pid)
        self.keys = [Key("bench", b"user:%d" % at) for at in range(KEYS)]
        self.names = [self.tier.names.record(*key) for key in self.keys]
        self.stamp = 1 << 40

    def record(self) -> bytes:
        self.stamp += 1
        return bytes((0xD0, 1, 0, 0)) + encode(first("eu", self.stamp, "web-1")) + bytes(PAYLOAD_BYTES)

    def ways(self) -> dict[str, dict[str, Way]]:
        keys, names, tier, plain = self.keys, self.names, self.tier, self.redis
        return {
            "get": {
                "redis-py": lambda at: plain.get(names[at]),
                "tier": lambda at: tier.get(keys[at]),
            },
            "get or lease": {
                "redis-py": lambda at: plain.get(names[at]),
                "tier": lambda at: tier.get_or_lease(keys[at], 7, 10_000),
            },
            "put": {
                "redis-py": lambda at: plain.set(names[at], self.record(), px=TTL_MS),
                "tier": lambda at: tier.put(keys[at], self.record(), TTL_MS),
            },
            f"get of {BATCH}": {
                "redis-py": lambda at: plain.mget([names[(at + one) % KEYS] for one in range(BATCH)]),
                "tier": lambda at: tier.get_many([keys[(at + one) % KEYS] for one in range(BATCH)]),
            },
        }

    async def measure(self, way: Way, callers: int, calls: int) -> dict[str, float]:
        """Return client and Redis CPU in µs per call, and p50 and p99 latency in ms."""
        latencies: list[float] = []

        async def caller(number: int) -> None:
            for at in range(calls // callers):
                began = perf_counter()
                await way((number * 7 + at) % KEYS)
                latencies.append(perf_counter() - began)

        busy = self.server.cpu_times()
        spent, began = process_time(), perf_counter()
        await asyncio.gather(*[caller(number) for number in range(callers)])
        spent, wall = process_time() - spent, perf_counter() - began
        there = self.server.cpu_times()
        latencies.sort()
        return {
            "cpu_us": 1e6 * spent / len(latencies),
            "redis_us": 1e6 * (there.user + there.system - busy.user - busy.system) / len(latencies),
            "p50_ms": 1e3 * latencies[len(latencies) // 2],
            "p99_ms": 1e3 * latencies[int(len(latencies) * 0.99)],
            "calls_per_s": len(latencies) / wall,
        }

    async def close(self) -> None:
        await self.tier.close()
        await self.redis.aclose()


async def _rounds(rounds: int, calls: int) -> dict[str, dict[str, dict[str, float]]]:
    with RedisServer() as server:
        bench = Bench(server)
        for key in bench.keys:
            await bench.tier.put(key, bench.record(), TTL_MS)
        found: dict[tuple[str, str], list[dict[str, float]]] = {}
        for round_number in range(rounds + 1):
            for operation, ways in bench.ways().items():
                for callers in CALLERS:
                    for name, implementation in ways.items():
                        some = calls // BATCH if "of" in operation else calls
                        sample = await bench.measure(implementation, callers, some)
                        if round_number:  # the first round warms up
                            found.setdefault((f"{operation}, {callers}", name), []).append(sample)
        await bench.close()
    table: dict[str, dict[str, dict[str, float]]] = {}
    for (what, name), samples in found.items():
        middle = {figure: median([sample[figure] for sample in samples]) for figure in samples[0]}
        cpu_us = [sample["cpu_us"] for sample in samples]
        table.setdefault(what, {})[name] = {**middle, "cpu_us_min": min(cpu_us), "cpu_us_max": max(cpu_us)}
    return table


def _cpu(stats: dict[str, float]) -> str:
    return f"{stats['cpu_us']:.1f} ({stats['cpu_us_min']:.1f}–{stats['cpu_us_max']:.1f})"


def markdown(table: dict[str, dict[str, dict[str, float]]]) -> str:
    """Render one row per operation and concurrency level."""
    lines = [
        "| operation, callers | redis-py µs | tier µs | ratio | in Redis, redis-py µs | tier µs | p50/p99 ms, redis-py | tier |",
        "|---|---|---|---|---|---|---|---|",
    ]
    for what, ways in table.items():
        plain, tier = ways["redis-py"], ways["tier"]
        lines.append(
            f"| {what} | {_cpu(plain)} | {_cpu(tier)} | {tier['cpu_us'] / plain['cpu_us']:.2f} "
            f"| {plain['redis_us']:.1f} | {tier['redis_us']:.1f} | {plain['p50_ms']:.2f}/{plain['p99_ms']:.2f} "
            f"| {tier['p50_ms']:.2f}/{tier['p99_ms']:.2f} |"
        )
    return "\n".join(lines)


def main(rounds: int, calls: int, as_json: bool) -> int:
    """Measure and print."""
    table = uvloop.run(_rounds(rounds, calls))
    print(json.dumps(table, indent=1) if as_json else markdown(table))
    return 0
