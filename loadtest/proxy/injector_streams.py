"""Two injector replicas with the chart's memory limit: one is killed, and later replaced.

``python -m loadtest.proxy.injector_streams [AGENTS_PER_REPLICA]``. The agents are real discovery clients over TLS, in one process for each
replica. Every phase has a time limit, so a run ends within four minutes. It fails if the survivor drops a stream or exceeds its limit.
"""

import asyncio
import gc
import multiprocessing
import os
import random
import ssl
import sys
import tempfile
from asyncio import sslproto
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from time import monotonic, sleep
from typing import Any

import aiohttp

from agent.fleet.discovery.client import DiscoveryClient
from agent.fleet.discovery.config import ServiceDiscovery
from agent.fleet.identity.authority import ISSUER_NAME
from agent.runtime.log import Logger
from agent.runtime.sockets import open_files
from tests.harness.kubernetes.mesh import Mesh

LIMIT_MIB = 256
DESTINATIONS = 10
BATCH = 25
ATTEMPTS_MAX = 100
CONNECT_S = 70
OUTAGE_S = 30
RECOVER_S = 100
RECOVERED = 0.99
"""Each retry of a refused agent may reach the full replica again, so the last few take several times as long."""


class KubeProxy:
    """A client's settings, whose server is a random ready replica at each attempt."""

    def __init__(self, url: str) -> None:
        self.urls = [url]
        self._defaults = ServiceDiscovery()

    @property
    def server(self) -> str:
        return random.choice(self.urls)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._defaults, name)


class CountingClient(DiscoveryClient):
    streams = 0

    def _synchronized(self) -> None:
        self.streams += 1
        super()._synchronized()


def limit_attempts() -> None:
    """Real agents have a CPU each. Thousands of handshakes at once in one process would all time out, whatever the server does."""
    slots, connect = asyncio.Semaphore(ATTEMPTS_MAX), aiohttp.ClientSession.ws_connect

    @asynccontextmanager
    async def in_turn(session: aiohttp.ClientSession, url: str, **options: Any) -> AsyncIterator[Any]:
        async with slots:
            socket = await connect(session, url, **options)
        async with socket:
            yield socket

    aiohttp.ClientSession.ws_connect = in_turn  # type: ignore[assignment,method-assign]


async def run_agents(pipe: Connection, url: str, bundle: str, count: int) -> None:
    """Replies to each list of ready replicas with the number of connected agents, and of streams that have ended."""
    context, service = ssl.create_default_context(cadata=bundle), KubeProxy(url)
    clients: list[CountingClient] = []

    def reply() -> None:
        service.urls = pipe.recv() or service.urls
        connected = sum(one.connected for one in clients)
        pipe.send((connected, sum(one.streams for one in clients) - connected))

    asyncio.get_running_loop().add_reader(pipe, reply)
    async with asyncio.TaskGroup() as tasks:
        for number in range(count):
            client = CountingClient(service, Logger("error"), lambda: None)  # type: ignore[arg-type]
            for index in range(DESTINATIONS):
                client.lookup((f"service-{(number + index) % 200}", 80))
            clients.append(client)
            tasks.create_task(client.run(lambda: context, ISSUER_NAME))
            while number % BATCH == BATCH - 1 and not client.streams:  # noqa: ASYNC110
                await asyncio.sleep(0.02)


def agents_process(pipe: Connection, url: str, bundle: str, count: int) -> None:
    open_files()
    sslproto.SSLProtocol.max_size = 4096
    gc.set_threshold(50_000)
    limit_attempts()
    asyncio.run(run_agents(pipe, url, bundle, count))


class Agents:
    """The agents that start on one replica."""

    def __init__(self, mesh: Mesh, url: str, count: int) -> None:
        self._pipe, far = multiprocessing.Pipe()
        arguments = (far, url, mesh.api.identity.bundle(), count)
        process = multiprocessing.get_context("spawn").Process(target=agents_process, args=arguments)
        process.start()
        mesh.enter_context(self._pipe)  # closes last, or the process would read its end
        mesh.callback(process.join)
        mesh.callback(process.kill)
        self.connected = self.ended = 0

    def poll(self, *ready: str) -> int:
        self._pipe.send(ready)
        self.connected, self.ended = self._pipe.recv()
        return self.connected


def wait(condition: Callable[[], bool], limit_s: float) -> float:
    started = monotonic()
    while not condition() and monotonic() - started < limit_s:
        sleep(0.5)
    return monotonic() - started


def measure(mesh: Mesh, count: int) -> bool:
    doomed, doomed_url = mesh.add_injector("doomed")
    stay, move = Agents(mesh, mesh.url, count), Agents(mesh, doomed_url, count)

    def connected() -> float:
        return (stay.poll() + move.poll()) / (2 * count)

    def report(phase: str, seconds: float) -> int:
        connected()
        status = dict(line.split(":", 1) for line in Path(f"/proc/{mesh.injector.process.pid}/status").read_text().splitlines())
        peak_mib = int(status["VmHWM"].split()[0]) // 1024
        print(f"| {phase} | {seconds:.0f} | {stay.connected + move.connected:,} | {stay.ended} | {peak_mib} |", flush=True)
        return peak_mib

    print(f"| Phase | Seconds | Connected of {2 * count:,} | Survivor's streams dropped | Survivor's peak MiB |\n|---|---|---|---|---|")
    report("Two replicas", wait(lambda: connected() == 1, CONNECT_S))
    move.poll(mesh.url)
    doomed.kill()
    report("One killed", wait(lambda: False, OUTAGE_S))
    _, new_url = mesh.add_injector("replacement")
    for agents in (stay, move):
        agents.poll(mesh.url, new_url)
    peak_mib = report("Replaced", wait(lambda: connected() >= RECOVERED, RECOVER_S))
    return connected() >= RECOVERED and not stay.ended and peak_mib < LIMIT_MIB


def main() -> int:
    open_files()
    os.environ["PILOTFISH_MEMORY_LIMIT"] = f"{LIMIT_MIB}MiB"
    with tempfile.TemporaryDirectory() as folder, Mesh(Path(folder)) as mesh:
        return int(not measure(mesh, int(sys.argv[1]) if sys.argv[1:] else 2500))


if __name__ == "__main__":
    sys.exit(main())
