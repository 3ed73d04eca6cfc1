"""Compares the Redis CPU and network cost of the two client tracking modes.

The default mode notifies clients that read a key since its last change; broadcast notifies all clients of every write. Clients read as
agents do on a miss, and another writes with the same key distribution.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, Final

import hiredis
import uvloop

from loadtest.harness.processes import cpu_s
from tests.harness.redis.servers import RedisServer

CLIENTS: Final = (10, 100, 400)
WRITES_S: Final = 1_000
READS_S: Final = 2_000
KEYS: Final = 20_000
SECONDS: Final = 4.0
TICK_S: Final = 0.01


@dataclass(frozen=True)
class Cost:
    """Server CPU as a percentage of a core, and invalidated keys and megabytes pushed per second to all clients."""

    cpu_percent: float
    told_s: float
    pushed_mb_s: float


class Client(asyncio.Protocol):
    """Counts push messages and discards replies."""

    def __init__(self) -> None:
        self.invalidations = 0
        self.pushed_bytes = 0
        self._reader = hiredis.Reader()
        self._transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        while (answer := self._reader.gets()) is not False:
            if isinstance(answer, hiredis.PushNotification):
                self.invalidations += len(answer[1] or ())
                self.pushed_bytes += sum(len(key) + 8 for key in answer[1] or ()) + 24

    def send(self, *words: Any) -> None:
        self._transport.write(hiredis.pack_command(words))


async def _cost(server: RedisServer, mode: str, count: int) -> Cost:
    loop = asyncio.get_running_loop()
    clients = []
    for _ in range(count + 1):
        _, client = await loop.create_connection(Client, server.host, server.port)
        client.send("HELLO", "3")
        clients.append(client)
    writer, *readers = clients
    for client in readers:
        client.send("CLIENT", "TRACKING", "ON", *(("BCAST", "PREFIX", "pf:o:") if mode == "broadcast" else ("OPTIN",)))
    random = Random(1)
    key: Callable[[], bytes] = lambda: b"pf:o:n:{%d}" % int(KEYS * random.random() ** 3)  # noqa: E731
    await asyncio.sleep(0.2)
    before, began, ticks = cpu_s(server.pid), time.perf_counter(), 0
    while time.perf_counter() - began < SECONDS:
        for _ in range(int(WRITES_S * TICK_S)):
            writer.send("SET", key(), b"v" * 100)
        for _ in range(int(READS_S * TICK_S)):
            client = random.choice(readers)
            if mode == "default":
                client.send("CLIENT", "CACHING", "YES")
            client.send("GET", key())
        ticks += 1
        await asyncio.sleep(max(began + ticks * TICK_S - time.perf_counter(), 0.0))
    took = time.perf_counter() - began
    cost = Cost(
        100 * (cpu_s(server.pid) - before) / took,
        sum(client.invalidations for client in readers) / took,
        sum(client.pushed_bytes for client in readers) / took / 1e6,
    )
    for client in clients:
        client._transport.abort()
    return cost


def main() -> int:
    """Measure and print."""
    print(f"{WRITES_S} writes and {READS_S} reads a second of {KEYS} keys\n")
    print("| clients | mode | server's core | keys told a second | pushed |\n|---|---|---|---|---|")
    with RedisServer() as server:
        for count in CLIENTS:
            for mode in ("default", "broadcast"):
                cost = uvloop.run(_cost(server, mode, count))
                print(f"| {count} | {mode} | {cost.cpu_percent:.0f} % | {cost.told_s:,.0f} | {cost.pushed_mb_s:.2f} MB/s |", flush=True)
    return 0
