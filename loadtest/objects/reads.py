"""Compares object reads over local HTTP, from the agent's memory (L1) and Redis (L2), with direct redis-py (asyncio) reads.

CPU per get is measured at full speed, and latency with random arrivals at half that rate. Rounds are interleaved and the median is
reported. nginx serving an equally large response shows the overhead of the client and machine.
"""

import asyncio
import json
import os
import sys
import tempfile
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from random import Random
from statistics import median
from time import perf_counter, process_time
from typing import Any, Final

import redis.asyncio as redis_py
import uvloop

from loadtest.harness import builds, machine, paced, wrk
from loadtest.harness.processes import PROXY_CORE, Process, cpu_s, free_port, get, until
from loadtest.harness.upstream import Upstream
from tests.harness.redis.servers import RedisServer

VALUE_BYTES: Final = 1_000
L1_KEYS: Final = 200
L2_KEYS: Final = 20_000
"""Far more than fit into an L1 of a megabyte."""
CONNECTIONS: Final = 16
BATCH: Final = 200


@dataclass(frozen=True)
class Sample:
    """Peak gets per second, CPU µs per get in the agent (or redis-py) and in Redis, and latency and client lateness at half load."""

    per_s: float
    cpu_us: float
    redis_us: float
    p50_ms: float
    p99_ms: float
    late_p99_ms: float
    errors: int


class Bench:
    """One Redis server, and an agent for each cache layer measured."""

    def __init__(self, folder: Path, cwd: Path, python: str) -> None:
        self.server = RedisServer()
        self.nginx = Upstream(folder, PROXY_CORE)
        self._processes: list[Process] = []
        self.ports = {name: self._agent(folder, cwd, python, name, size) for name, size in (("l1", "64MiB"), ("l2", "1MiB"))}

    def _agent(self, folder: Path, cwd: Path, python: str, name: str, size: str) -> int:
        port = free_port()
        config = {
            "agent": {"id": name},
            "listen": {"egress": "127.0.0.1:0", "admin": "127.0.0.1:0"},
            "services": {},
            "api": {"listen": f"127.0.0.1:{port}"},
            "tiers": {"l2": {"nodes": [self.server.address]}},
            "objects": {"size": size, "namespaces": {"bench": {"ttl": "1h", "coherence": "ttl", "compress_above": 0}}},
        }
        file = folder / f"{name}.json"
        file.write_text(json.dumps(config), encoding="utf-8")
        process = Process([python, "-m", "agent", "agent", "--config", str(file)], PROXY_CORE, folder / f"{name}.log", cwd)
        self._processes.append(process)
        until(lambda: json.loads(get(port, "/v1/objects")[2])["tiers"][0]["writable"], process, "the agent")
        for at in range(0, L1_KEYS if name == "l1" else L2_KEYS, BATCH):
            puts = [{"key": f"k{number:05d}", "value": "v" * VALUE_BYTES} for number in range(at, at + BATCH)]
            status, _, reply_body = get(port, "/v1/objects/bench", 30.0, "POST", json.dumps({"put": puts}).encode())
            if status != 200 or b'"error"' in reply_body:
                raise RuntimeError(f"the agent did not take the objects: {reply_body[:200]!r}")
        return port

    def pid(self, name: str) -> int:
        return self._processes[list(self.ports).index(name)].pid

    def stop(self) -> None:
        for process in self._processes:
            process.stop()
        self.nginx.stop()
        self.server.stop()

    # -- measurements

    def through_agent(self, name: str, seconds: int) -> Sample:
        keys = L1_KEYS if name == "l1" else L2_KEYS
        os.environ["LOADTEST_KEYS"] = str(keys)
        paths = [f"/v1/objects/bench/k{number:05d}" for number in range(keys)]
        return self._asked(self.ports[name], self.pid(name), seconds, "/", "objects.lua", paths, VALUE_BYTES)

    def from_nginx(self, seconds: int) -> Sample:
        return self._asked(self.nginx.port, self.nginx.process.pid, seconds, "/plain/1k", "report.lua", ["/plain/1k"], 1024)

    def _asked(self, port: int, pid: int, seconds: int, path: str, script: str, paths: list[str], size: int) -> Sample:
        before, there = cpu_s(pid), cpu_s(self.server.pid)
        fast = wrk.run(port, path, seconds, CONNECTIONS, script)
        cpu, redis = cpu_s(pid) - before, cpu_s(self.server.pid) - there
        per_s = fast.requests / fast.duration_s
        half = paced.run(paced.Load(port, paths, size, per_s / 2, seconds))
        latencies = (half.p50_us / 1e3, half.p99_us / 1e3, half.late_p99_us / 1e3)
        return Sample(per_s, 1e6 * cpu / fast.requests, 1e6 * redis / fast.requests, *latencies, sum(fast.errors.values()) + half.errors)

    def plain(self, seconds: int) -> Sample:
        return uvloop.run(self._plain(seconds))

    async def _plain(self, seconds: int) -> Sample:
        client = redis_py.Redis(host=self.server.host, port=self.server.port, protocol=3, max_connections=1000)
        for number in range(L1_KEYS):
            await client.set(f"plain:{number}", b"v" * VALUE_BYTES)
        there, spent = cpu_s(self.server.pid), process_time()
        count = await _callers(client, seconds)
        spent, redis = process_time() - spent, cpu_s(self.server.pid) - there
        latencies = sorted(await _paced(client, count / seconds / 2, seconds))
        await client.aclose()
        middle, high = 1e3 * latencies[len(latencies) // 2], 1e3 * latencies[int(len(latencies) * 0.99)]
        return Sample(count / seconds, 1e6 * spent / count, 1e6 * redis / count, middle, high, 0.0, 0)


async def _callers(client: Any, seconds: float) -> int:
    """Run closed-loop callers and return the number of gets."""
    end = perf_counter() + seconds

    async def caller(at: int) -> int:
        count = 0
        while perf_counter() < end:
            await client.get(f"plain:{(at + count) % L1_KEYS}")
            count += 1
        return count

    return sum(await asyncio.gather(*(caller(number * 7) for number in range(CONNECTIONS))))


async def _paced(client: Any, rate: float, seconds: float) -> list[float]:
    """Like `loadtest.harness.paced`, but the client is under test, so its lateness is part of the result."""
    random = Random(7)
    free = asyncio.Semaphore(paced.CONNECTIONS)
    latencies: list[float] = []
    tasks: set[asyncio.Task[None]] = set()
    due = perf_counter()
    end = due + seconds

    async def ask(due: float) -> None:
        async with free:
            await client.get(f"plain:{len(latencies) % L1_KEYS}")
        latencies.append(perf_counter() - due)

    while due < end:
        while due <= perf_counter():
            task = asyncio.create_task(ask(due))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
            due += random.expovariate(rate)
        await asyncio.sleep(0)
    await asyncio.gather(*tasks)
    return latencies


WAYS: Final[dict[str, Callable[[Bench, int], Sample]]] = {
    "L1, through the agent": lambda bench, seconds: bench.through_agent("l1", seconds),
    "L2, through the agent": lambda bench, seconds: bench.through_agent("l2", seconds),
    "redis-py": lambda bench, seconds: bench.plain(seconds),
    "nginx, from its memory": lambda bench, seconds: bench.from_nginx(seconds),
}


def markdown(table: dict[str, Sample]) -> str:
    """Render one row per read path."""
    lines = [
        "| get of 1,000 bytes | a second | µs of CPU | of them beside redis-py's | µs in Redis | p50 ms at half load | p99 ms "
        "| client late, p99 ms |",
        "|---|---|---|---|---|---|---|---|",
    ]
    plain = table["redis-py"].cpu_us
    for name, sample in table.items():
        lines.append(
            f"| {name} | {sample.per_s:,.0f} | {sample.cpu_us:.1f} | {sample.cpu_us / plain:.2f} | {sample.redis_us:.1f} "
            f"| {sample.p50_ms:.2f} | {sample.p99_ms:.2f} | {sample.late_p99_ms:.2f} |"
        )
    return "\n".join(lines)


def main(rounds: int, seconds: int, compiled: bool, python: str | None, as_json: bool) -> int:
    """Measure and print. Return 1 if a get failed."""
    if not wrk.present():
        sys.exit(f"wrk: {wrk.HOW_TO_GET}")
    cwd = Path(tempfile.gettempdir()) if python else builds.build(compiled)
    with tempfile.TemporaryDirectory(prefix="loadtest-objects-") as folder:
        where = machine.describe()
        bench = Bench(Path(folder), cwd, python or sys.executable)
        try:
            samples: dict[str, list[Sample]] = {name: [] for name in WAYS}
            for _ in range(rounds):
                for name, way in WAYS.items():
                    samples[name].append(way(bench, seconds))
        finally:
            bench.stop()
    table = {name: _median_sample(some) for name, some in samples.items()}
    print(
        json.dumps({"machine": where, **{name: asdict(sample) for name, sample in table.items()}}, indent=1) if as_json else markdown(table)
    )
    return 1 if any(sample.errors for some in samples.values() for sample in some) else 0


def _median_sample(samples: list[Sample]) -> Sample:
    rows = [asdict(sample) for sample in samples]
    stats: Any = {name: median([row[name] for row in rows]) for name in rows[0]}
    return Sample(**stats)
