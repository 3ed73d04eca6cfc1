"""Regions of either version's agents on one PostgreSQL server, and a client that leaves most of the CPU to them."""

import asyncio
import json
import os
import time
from typing import Any

import psutil

from loadtest.harness.builds import RELEASE, installed_release
from loadtest.harness.processes import cpu_s
from tests.across.compat.builds import CURRENT, Agent, Build
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer

IDLE_S = 30.0
SENTENCE = "The innkeeper looks up from the ledger, and points to a table by the fire where a stranger waits. "


def versions() -> dict[str, Build]:
    """The last release and this checkout, both interpreted."""
    folder = installed_release()
    return {RELEASE: Build(folder / ".venv/bin/python", folder), "this checkout": CURRENT}


def database_server(**more: Any) -> PostgresServer:
    """A server that has run for a while reuses its WAL files. A new one would stall commits to fill each with zeros."""
    settings = {"fsync": "on", "autovacuum": "on", "wal_level": "replica", "shared_buffers": "256MB", "min_wal_size": "512MB"}
    return PostgresServer(wal_init_zero="off", **settings, **more)


def total_cpu_s(pid: int) -> float:
    """Includes the children that have exited, such as PostgreSQL's vacuum workers."""
    times = psutil.Process(pid).cpu_times()
    return float(cpu_s(pid) + times.children_user + times.children_system)


class Fleet(DocumentRegions):
    build: Build
    server: PostgresServer

    def start(self, name: str, **options: Any) -> Agent:
        self.agents[name] = self.enter_context(Agent(self.build, self.config(name)))
        return self.agents[name]

    def cpu_s(self) -> float:
        """Of the agents and the database."""
        return total_cpu_s(self.server.process.pid) + sum(cpu_s(agent.pid) for agent in self.agents.values())

    def clients(self, region: str = "eu") -> list[Client]:
        return [Client(self.api(name)) for name in self.hosts if name.startswith(region)]


class Client:
    """Opens as many connections as it has requests in flight."""

    def __init__(self, address: str) -> None:
        self._host, _, self._port = address.partition(":")
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter, float]] = []
        """Each with the time of its last response."""

    async def _connection(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """The agent closes a connection that has been idle for long, and a request must not race with that."""
        while self._idle:
            reader, writer, used_at = self._idle.pop()
            if not reader.at_eof() and not writer.is_closing() and time.monotonic() - used_at < IDLE_S:
                return reader, writer
            writer.close()
        return await asyncio.open_connection(self._host, int(self._port))

    async def call(self, method: str, path: str, body: object = None) -> bytes:
        reader, writer = await self._connection()
        data = b"" if body is None else json.dumps(body).encode()
        head = f"{method} /v1/{path} HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: {os.urandom(8).hex()}\r\n"
        head += f"Content-Length: {len(data)}\r\n\r\n"
        try:
            writer.write(head.encode() + data)
            response = await reader.readuntil(b"\r\n\r\n")
            content = await reader.readexactly(int(response.partition(b"Content-Length: ")[2].partition(b"\r")[0]))
        except BaseException:
            writer.close()
            raise
        if b"\r\nConnection: close\r\n" in response:
            writer.close()
        else:
            self._idle.append((reader, writer, time.monotonic()))
        if not response.startswith(b"HTTP/1.1 200 "):
            raise RuntimeError(content.decode()[:200])
        return content

    async def catch_up(self) -> None:
        await self.call("GET", "documents/personas?limit=1&max_staleness=0s&timeout=60s")

    def close(self) -> None:
        while self._idle:
            self._idle.pop()[1].close()
