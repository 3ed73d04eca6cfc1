"""Runs many real `agent.fleet.control` clients in one process.

    python -m loadtest.fleet_stream.agents AGENTS PLACE PORT SLOW [keys]

Their reports vary like those of a busy service. Connecting to PORT returns their status as a JSON line.
"""

import asyncio
import gc
import json
import sys
from random import Random
from typing import Any

import uvloop

from agent import __version__
from agent.fleet.control import client
from agent.fleet.control.client import ControlClient, Identity
from agent.fleet.control.core.sections import CacheReport, Configuration, ServiceReport, State, Vitals
from agent.runtime.log import Logger
from loadtest.fleet_stream.coordinator import TOPIC

KEY = bytes(range(32))
SERVICES = ("web", "api", "search")


class AgentStats:
    """Generates one agent's report sections."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self._requests = dict.fromkeys(SERVICES, 0)
        self._latency = {name: [0] * 19 for name in SERVICES}

    def vitals(self) -> Vitals:
        rng = self._random.random
        return Vitals(cpu=round(rng(), 2), memory=round(0.5 + rng() / 20, 2), loop_lag_ms=round(rng(), 1), connections=40)

    def services(self) -> dict[str, ServiceReport]:
        return {name: self._service(name) for name in SERVICES}

    def _service(self, name: str) -> ServiceReport:
        new = self._random.randrange(500, 1500)
        self._requests[name] += new
        latency = self._latency[name]
        for address in range(3, 12):
            latency[address] += new // 9
        rate = float(f"{new / 5:.3g}")
        return ServiceReport(
            requests_per_s=rate,
            p50_ms=2.5,
            p99_ms=self._random.choice((25.0, 50.0)),
            hit_ratio=round(self._random.random(), 3),
            in_flight=self._random.randrange(10),
            endpoints=4,
            endpoints_up=4,
            requests=self._requests[name],
            latency=tuple(latency),
        )

    def cache(self) -> CacheReport:
        return CacheReport(entries=self._random.randrange(10_000), used_bytes=60_000_000, size_bytes=67_108_864)


class SimulatedAgents:
    def __init__(self, count: int, address: tuple[str, int], keys: tuple[bytes, ...], slow: float) -> None:
        self._keys = keys
        self._slow = slow
        log = Logger("error")
        self.agents = [self._agent(number, address, log) for number in range(count)]

    def _agent(self, number: int, address: tuple[str, int], log: Logger) -> ControlClient:
        identity = Identity(f"agent-{number:05}", "eu", "abc"[number % 3], __version__, 1_700_000_000.0 + number)
        control = ControlClient(identity, lambda: (address,), lambda: 5.0 * self._slow, log, lambda: self._keys)
        stats = AgentStats(number)
        config, state = Configuration(hash="0123456789ab"), State()
        control.report("vitals", stats.vitals)
        control.report("services", stats.services)
        control.report("cache", stats.cache)
        control.report("config", lambda: config)
        control.report("state", lambda: state)
        control.follow(TOPIC, lambda document: None)
        return control

    def start(self) -> None:
        for control in self.agents:
            control.start({"admin": "10.0.0.1:15020", "egress": "127.0.0.1:15001"})

    def state(self) -> dict[str, Any]:
        now = asyncio.get_running_loop().time()
        return {
            "connected": sum(control.connected for control in self.agents),
            "leased": sum(control.lease_until > now for control in self.agents),
            "attempts": sum(control.attempts for control in self.agents),
            "losses": sum(control.losses for control in self.agents),
            "reports": sum(control.reports for control in self.agents),
            "faults": sum(control.faults for control in self.agents),
            "errors": sorted({control.last_error for control in self.agents})[:5],
        }


async def run(count: int, place: tuple[str, int], port: int, slow: float, keys: tuple[bytes, ...]) -> None:
    """Run forever. `slow` multiplies all intervals and timeouts."""
    for name in ("ANSWER_S", "ANSWER_MAX_S", "PAUSE_FIRST_S", "PAUSE_MAX_S"):
        setattr(client, name, getattr(client, name) * slow)
    agents = SimulatedAgents(count, place, keys, slow)
    gc.freeze()

    async def send_status(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(json.dumps(agents.state()).encode() + b"\n")
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(send_status, "127.0.0.1", port)
    agents.start()
    async with server:
        await server.serve_forever()


if __name__ == "__main__":
    host, _, to = sys.argv[2].rpartition(":")
    uvloop.run(run(int(sys.argv[1]), (host, int(to)), int(sys.argv[3]), float(sys.argv[4]), (KEY,) if sys.argv[5:] else ()))
