"""Measures the Python cost of an application API request, without sockets or consensus.

It reports the best of many rounds, so it works on a busy machine.
"""

import asyncio
import gc
import json
from time import process_time
from typing import Any, Final

import uvloop

from agent.runtime.api import connection as connections
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.server import ApiServer
from agent.state.api import StateApi
from loadtest.harness.builds import run_in_both
from tests.harness.state.single_node import SingleNodeService

CONNECTIONS: Final = 64
KEYS: Final = 1_000
ROUNDS: Final = 60
TURNS: Final = 40
"""Requests per connection in each round."""


class CountingTransport:
    """A transport that counts what is written."""

    def __init__(self) -> None:
        self.written = 0

    def write(self, data: bytes) -> None:
        self.written += 1

    def __getattr__(self, name: str) -> Any:
        return lambda *values: None


async def measure(server: ApiServer, requests: list[bytes]) -> float:
    """Return the CPU time per request in µs."""
    transport = CountingTransport()
    clients = [connections.ApiConnection(server) for _ in range(CONNECTIONS)]
    for client in clients:
        client.connection_made(transport)
    least, at = float("inf"), 0
    for number in range(ROUNDS + 1):
        sent, transport.written = 0, 0
        began = process_time()
        for _ in range(TURNS if number else KEYS // CONNECTIONS + 1):
            for client in clients:
                at = (at + 1) % KEYS
                client.data_received(bytes(bytearray(requests[at])))  # fresh bytes without a cached hash, as from a socket
            sent += CONNECTIONS
            while transport.written < sent:  # noqa: ASYNC110 - a turn of the loop is what is measured
                await asyncio.sleep(0)
        if number:
            least = min(least, 1e6 * (process_time() - began) / sent)
    return least


async def both() -> tuple[float, float]:
    """Measure puts, then gets of the same keys."""
    server, service = ApiServer(ApiConfig(listen="127.0.0.1:0")), SingleNodeService()
    StateApi(service, server, "micro")
    keys = [b"/v1/kv/bench/%04d HTTP/1.1\r\nHost: 127.0.0.1:15030\r\n" % number for number in range(KEYS)]
    puts = [b"PUT %bContent-Length: 64\r\n\r\n%b" % (key, b"v" * 64) for key in keys]
    gc.collect()
    gc.freeze()
    found = await measure(server, puts), await measure(server, [b"GET %b\r\n" % key for key in keys])
    service.stop()
    return found


def inside() -> None:
    """Measure the build in the current directory and print JSON for `main`."""
    print(json.dumps({"file": str(connections.__file__), "us": uvloop.run(both())}))


def main() -> int:
    """``python -m loadtest api``: both builds."""
    print(f"{'µs a request':<16}{'put':>8}{'get':>8}")
    for build, result in run_in_both("loadtest.consensus.api_micro"):
        put, get = result["us"]
        print(f"{build:<16}{put:8.1f}{get:8.1f}")
    return 0
