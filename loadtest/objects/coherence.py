"""Measures how long one agent serves a stale object after a write at another.

It covers Redis tracking, gossip without Redis, and the cross-region stream. The reader polls on one connection, which keeps the value in
its agent's memory. Lag runs from the write's acknowledgement to the last stale response.
"""

import http.client
import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from typing import Any, Final

from loadtest.harness import machine
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import Mesh
from tests.harness.objects.fleet import api_of, l2, objects
from tests.harness.redis.servers import RedisServer

PATH: Final = "/v1/objects/inv/lag"
WARM: Final = 20
ROUND_S_MAX: Final = 10.0
WAYS: Final = ("tracking", "gossip", "stream")


@dataclass(frozen=True)
class Lag:
    """Lag in milliseconds. `at_once` is the fraction of rounds without a stale response after the acknowledgement."""

    rounds: int
    at_once: float
    p50_ms: float
    p99_ms: float
    max_ms: float


class Reader:
    """Reads the object from an agent continuously, in a background thread."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._connection = http.client.HTTPConnection(*address, timeout=20)
        self._over = False
        self._lock = threading.Lock()
        self._last: dict[str, float] = {}
        """The time at which each value was last returned."""
        self._now = ""
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._over:
            self._connection.request("GET", PATH)
            reply = self._connection.getresponse()
            value = reply.read().decode() if reply.status == 200 else ""
            if reply.status != 200:
                reply.read()
            with self._lock:
                self._last[value] = time.perf_counter()
                self._now = value

    def wait_for(self, value: str) -> None:
        end = time.perf_counter() + ROUND_S_MAX
        while self._now != value:
            if time.perf_counter() > end:
                raise RuntimeError(f"{value!r} did not come within {ROUND_S_MAX:g} s; the last was {self._now!r}")
            time.sleep(0.0005)

    def last_other_than(self, value: str) -> float:
        """Return when a different value was last returned, ignoring misses."""
        with self._lock:
            found = max((at for name, at in self._last.items() if name not in (value, "")), default=0.0)
            self._last = {value: self._last[value]}
            return found

    def stop(self) -> None:
        self._over = True
        self._thread.join(30)
        self._connection.close()


def measure(writer: AgentProcess, other: AgentProcess, rounds: int, refill: bool) -> Lag:
    """Measure the lag. `refill` also fills the reader's agent, which cannot fetch the value without a tier."""
    connection = http.client.HTTPConnection(*api_of(writer), timeout=20)
    filler = http.client.HTTPConnection(*api_of(other), timeout=20)
    reader = Reader(api_of(other))
    lags: list[float] = []
    try:
        for number in range(rounds + WARM):
            value = f"v{number}"
            _put(connection, value)
            acknowledged = time.perf_counter()
            if refill:
                reader.wait_for("")
                _put(filler, value)
            reader.wait_for(value)
            time.sleep(0.005)
            if number >= WARM:
                lags.append(max(reader.last_other_than(value) - acknowledged, 0.0))
            else:
                reader.last_other_than(value)
    finally:
        reader.stop()
        connection.close()
        filler.close()
    lags.sort()
    at_once = sum(lag == 0.0 for lag in lags) / len(lags)
    return Lag(len(lags), at_once, 1e3 * lags[len(lags) // 2], 1e3 * lags[int(len(lags) * 0.99)], 1e3 * lags[-1])


def _put(connection: http.client.HTTPConnection, value: str) -> None:
    connection.request("PUT", PATH, value.encode())
    reply = connection.getresponse()
    reply_body = reply.read()
    if reply.status != 200:
        raise RuntimeError(f"the agent did not take the write: {reply.status} {reply_body[:200]!r}")


@contextmanager
def fleet(way: str) -> Iterator[tuple[AgentProcess, AgentProcess]]:
    """Yield the writer's and the reader's agents."""
    with ExitStack() as stack:
        if way == "gossip":
            mesh = stack.enter_context(Mesh("a", "b", api={"listen": "127.0.0.1:0"}, objects=objects()))
            mesh.wait_for(["a", "b"], a="alive", b="alive")
            yield mesh.agents["a"], mesh.agents["b"]
            return
        servers = [stack.enter_context(RedisServer()) for _ in range(3 if way == "stream" else 1)]
        agents = []
        for at, region in enumerate(("eu", "us" if way == "stream" else "eu")):
            tiers = {"l2": l2(servers[at if way == "stream" else 0].address)}
            section: dict[str, Any] = objects()
            if way == "stream":
                tiers["l3"] = l2(servers[2].address)
                section = objects()
            config = {"agent": {"id": f"a{at}", "region": region}, "api": {"listen": "127.0.0.1:0"}, "tiers": tiers, "objects": section}
            agents.append(stack.enter_context(AgentProcess(config)))
        for agent in agents if way == "stream" else ():
            while not agent.get("/status")["coherence"]["regions"]["trusted"]:
                time.sleep(0.05)
        yield agents[0], agents[1]


def main(rounds: int, channels: list[str], as_json: bool) -> int:
    """Return 0, or 1 if an invalidation channel did not work."""
    found: dict[str, Lag] = {}
    for channel in channels or WAYS:
        with fleet(channel) as (writer, other):
            found[channel] = measure(writer, other, rounds, channel == "gossip")
        print(f"{channel}: {found[channel]}", file=sys.stderr)
    if as_json:
        print(json.dumps({"machine": machine.describe(), "lags": {channel: asdict(lag) for channel, lag in found.items()}}))
        return 0
    print(f"\nFrom a write's acknowledgement to the last old answer of another agent ({os.cpu_count()} cores, loopback)\n")
    print("| way | rounds | none after the acknowledgement | p50 | p99 | most |\n|---|---|---|---|---|---|")
    for channel, lag in found.items():
        print(f"| {channel} | {lag.rounds} | {lag.at_once:.0%} | {lag.p50_ms:.2f} ms | {lag.p99_ms:.2f} ms | {lag.max_ms:.1f} ms |")
    return 0
