"""One injector replica with the chart's memory limit, as the agents of a dead replica join its own.

``python -m loadtest.proxy.injector_streams [AGENTS]``. The agents are real discovery clients over TLS, in one process.
"""

import asyncio
import os
import ssl
import sys
import tempfile
from asyncio import sslproto
from pathlib import Path
from time import monotonic

from agent.core.discovery.config import ServiceDiscovery
from agent.core.identity.authority import ISSUER_NAME
from agent.features.discovery.client import DiscoveryClient
from agent.runtime.log import Logger
from agent.runtime.sockets import open_files
from tests.harness.kubernetes.mesh import Mesh

DESTINATIONS = 10
SETTLE_S = 10
BATCH = 25
BATCH_S = 0.5


async def measure(mesh: Mesh, count: int) -> None:
    context = ssl.create_default_context(cadata=mesh.api.identity.bundle())
    clients: list[DiscoveryClient] = []
    tasks = []

    async def arrive(label: str) -> None:
        before, dropped = [one for one in clients if one.connected], set[DiscoveryClient]()
        for number in range(count):
            client = DiscoveryClient(ServiceDiscovery(server=mesh.url), Logger("error"), lambda: None)
            for index in range(DESTINATIONS):
                client.lookup((f"service-{(number + index) % 200}", 80))
            clients.append(client)
            tasks.append(asyncio.create_task(client.run(lambda: context, ISSUER_NAME)))
            if number % BATCH == BATCH - 1:  # this one process cannot run every handshake at once
                deadline = monotonic() + BATCH_S
                while monotonic() < deadline and not all(one.connected for one in clients[-BATCH:]):  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
        settled = monotonic() + SETTLE_S
        while monotonic() < settled:
            dropped.update(one for one in before if not one.connected)
            await asyncio.sleep(0.1)
        status = dict(line.split(":", 1) for line in Path(f"/proc/{mesh.injector.process.pid}/status").read_text().splitlines())
        connected, peak_mib = sum(one.connected for one in clients), int(status["VmHWM"].split()[0]) // 1024
        print(f"{label}: {connected} of {len(clients)} connected, {len(dropped)} earlier streams dropped, peak {peak_mib} MiB")

    await arrive("its own agents")
    await arrive("with a dead replica's agents")
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


def main() -> None:
    open_files()
    sslproto.SSLProtocol.max_size = 4096  # for this process's clients
    os.environ["PILOTFISH_MEMORY_LIMIT"] = "256MiB"
    with tempfile.TemporaryDirectory() as folder, Mesh(Path(folder)) as mesh:
        asyncio.run(measure(mesh, int(sys.argv[1]) if sys.argv[1:] else 2500))


if __name__ == "__main__":
    main()
