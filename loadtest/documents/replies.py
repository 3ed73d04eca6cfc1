"""Measures the CPU per token and the delay of live replies: `python -m loadtest.documents.replies`.

Writers use the Python SDK at one agent. Each has a reader with a user token, on a live connection to another agent of the region.
Neither agent has a store, so every token passes through three agents.
"""

import argparse
import asyncio
import random
import tempfile
import time
from pathlib import Path
from typing import Any

import aiohttp

from loadtest.harness.processes import cpu_s
from pilotfish import AsyncSidecar
from tests.harness.documents.regions import DocumentRegions

OWNER, WRITERS, READERS = "eu", "eu-writers-client", "eu-readers-client"
BROWSER_PORT = 15031
TOKEN = "word "


class Region(DocumentRegions):
    def config(self, name: str) -> dict[str, Any]:
        browser = {"listen": f"{self.hosts[name]}:{BROWSER_PORT}", "secrets": ["s" * 32]}
        return {**super().config(name), "rooms": {"browser": browser}}

    def cpu_s(self) -> float:
        return sum(cpu_s(agent.pid) for agent in self.agents.values())


async def read(socket: aiohttp.ClientWebSocketResponse, user: str, token: str, written_at: list[float], count: int) -> list[float]:
    """The delay of each token."""
    delays: list[float] = []
    while len(delays) < count:
        query = f"conversation={user}/chat&id=reply&alternative=reply&after={len(delays) * len(TOKEN)}&wait=25s"
        await socket.send_json({"id": 1, "get": f"/v1/personas/mira/stream?{query}", "token": token})
        while not (frame := await socket.receive_json()):
            pass  # a heartbeat
        if frame["status"] != 200:
            raise RuntimeError(frame["body"])
        now = time.perf_counter()
        delays += [now - at for at in written_at[len(delays) : int(frame["body"]["cursor"]) // len(TOKEN)]]
    return delays


async def converse(region: Region, sidecar: AsyncSidecar, http: aiohttp.ClientSession, user: str, rate: float, count: int) -> list[float]:
    await asyncio.sleep(random.random())
    token, written_at = await sidecar.user_token(user, conversations={"mira": "read"}), list[float]()
    async with (
        http.ws_connect(f"http://{region.hosts[READERS]}:{BROWSER_PORT}/v1/live") as socket,
        sidecar.persona("mira").stream_message(f"{user}/chat", "mira", id="reply", user=user) as reply,
    ):
        reading, start = asyncio.create_task(read(socket, user, token, written_at, count)), time.perf_counter()
        for number in range(1, count + 1):
            await asyncio.sleep(start + number / rate - time.perf_counter())
            written_at.append(time.perf_counter())
            reply.write(TOKEN)
        return await reading


async def measure(region: Region, options: argparse.Namespace) -> None:
    async with (
        AsyncSidecar(region.api(WRITERS), timeout_s=30) as sidecar,
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http,
    ):
        await asyncio.gather(*(converse(region, sidecar, http, f"warm-{number}", options.rate, 5) for number in range(64)))
        print("| Replies at once | Tokens per second | Agents' CPU per token, ms | Delay p50, ms | p99 |\n|---|---|---|---|---|")
        for replies in options.replies:
            before, count = region.cpu_s(), int(options.seconds * options.rate)
            users = [f"user-{replies}-{number}" for number in range(replies)]
            by_reply = await asyncio.gather(*(converse(region, sidecar, http, user, options.rate, count) for user in users))
            delays_ms = sorted(delay * 1000 for delays in by_reply for delay in delays)
            cpu_ms = (region.cpu_s() - before) * 1000 / len(delays_ms)
            median, p99 = (delays_ms[int(len(delays_ms) * share)] for share in (0.5, 0.99))
            print(f"| {replies} | {replies * options.rate:g} | {cpu_ms:.2f} | {median:.1f} | {p99:.1f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--replies", type=int, nargs="+", default=[5, 20, 50], help="replies at once; one run for each (default: 5 20 50)")
    parser.add_argument("--rate", type=float, default=30, help="tokens per second of one reply (default: 30)")
    parser.add_argument("--seconds", type=float, default=10, help="length of each reply (default: 10)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Region(Path(folder), OWNER, WRITERS, READERS, relayed=False) as region:
        asyncio.run(measure(region, options))


if __name__ == "__main__":
    main()
