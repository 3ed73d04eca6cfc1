"""What the benchmark needs of a system, and the two that have one process: an agent and the hand-built server."""

import asyncio
import json
import sys
from abc import ABC, abstractmethod
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlencode

from loadtest.documents.fleet import Client, database_server, total_cpu_s
from loadtest.harness.builds import ROOT
from loadtest.harness.processes import Process, core_wait_s, free_port
from loadtest.turn.streams import StreamClient
from loadtest.turn.workload import PERSONA, Message, Turn, User
from tests.across.compat.builds import KEY, Build
from tests.harness.postgres.server import PostgresServer

OWNER = "owner"
"""The process that stores the chats."""
START_S = 90.0


def commits_of(database: PostgresServer) -> int:
    """Return the number of transactions that have written so far. It blocks."""
    return int(database.query("SELECT pg_snapshot_xmax(pg_current_snapshot())::text")[0][0])


class Service(ABC):
    """What users need of a system."""

    name: str
    api: Client
    has_facts = False
    """Whether it is seeded with lore and memories, which the hand-built server lacks."""

    async def call(self, persona: str, route: str, body: object = None, **query: object) -> Any:
        path = f"personas/{persona}/{route}?timeout=60s&{urlencode(query)}"
        return json.loads(await self.api.call("POST" if body else "GET", path, body))

    async def wait_ready(self) -> None:
        self.api.close()
        async with asyncio.timeout(START_S):
            while True:
                with suppress(OSError, EOFError, RuntimeError):
                    await self.call(PERSONA, "messages", conversation="nobody/0")
                    return
                await asyncio.sleep(0.2)

    @abstractmethod
    async def take(self, turn: Turn, earlier: list[Message]) -> None:
        """Take a turn, in a new chat if there are no earlier messages."""

    async def connect(self, user: User) -> None:  # noqa: B027
        """Open any connection that a user keeps between turns."""


class System(Service):
    """A service whose processes run on this machine."""

    databases: dict[str, PostgresServer]

    @abstractmethod
    async def restart(self) -> None:
        """Kill the owner, and start it again."""

    @abstractmethod
    def pids(self) -> dict[str, list[int]]:
        """By kind of process."""

    def cpu_s(self) -> dict[str, float]:
        """Return the CPU time so far, by kind of process."""
        return {kind: sum(map(total_cpu_s, pids)) for kind, pids in self.pids().items()}

    def core_wait_s(self) -> dict[str, float]:
        """Return the time spent waiting for a core so far, by kind of process."""
        return {kind: sum(map(core_wait_s, pids)) for kind, pids in self.pids().items()}

    def commits(self) -> dict[str, int]:
        """Return the transactions that have written so far, by database. It blocks."""
        return {name: commits_of(database) for name, database in self.databases.items()}

    async def run_other_load(self, rate: float, seconds: float) -> None:
        """Do whatever else the users of this many turns a second do."""


class OneServer(System):
    """One process that serves completions, and its PostgreSQL."""

    def __init__(self, name: str, stack: AsyncExitStack, model_port: int) -> None:
        self.name = name
        self._model_port = model_port
        self._port = free_port()
        self._address = f"127.0.0.1:{self._port}"
        self._folder = Path(stack.enter_context(TemporaryDirectory()))
        self._database = stack.enter_context(database_server(jit="off", max_wal_size="4GB", checkpoint_timeout="1h"))
        self.databases = {"home": self._database}
        self.api = Client(self._address)
        stack.callback(self.api.close)
        self._process = self._start()
        stack.callback(self._kill)

    @abstractmethod
    def _start(self) -> Process: ...

    def _kill(self) -> None:
        self._process.kill()

    async def restart(self) -> None:
        self._kill()
        self._process = self._start()
        await self.wait_ready()

    async def call(self, persona: str, route: str, body: object = None, **query: object) -> Any:
        try:
            return await super().call(persona, route, body, **query)
        except (OSError, EOFError) as error:
            state = "is running" if self._process.alive() else "has exited"
            error.add_note(f"{self.name} {state}, and its log ends with: {self._process.tail()}")
            raise

    async def wait_ready(self) -> None:
        try:
            await super().wait_ready()
        except TimeoutError:
            raise RuntimeError(f"{self.name} has not started: {self._process.tail()}") from None

    def pids(self) -> dict[str, list[int]]:
        return {OWNER: [self._process.pid], "PostgreSQL": [self._database.process.pid]}

    async def take(self, turn: Turn, earlier: list[Message]) -> None:
        await StreamClient(turn).run(self._address, earlier)


class HandBuilt(OneServer):
    def _start(self) -> Process:
        command = [sys.executable, "-m", "loadtest.turn.peer", str(self._port), self._database.url(), str(self._model_port)]
        return Process(command, None, self._folder / "log", ROOT, {"OPENBLAS_NUM_THREADS": "1"})


class OneAgent(OneServer):
    def __init__(self, name: str, stack: AsyncExitStack, model_port: int, build: Build) -> None:
        self.completions: dict[str, object] = {}
        """Further settings for its next start."""
        self._build = build
        self._gossip = f"127.0.0.1:{free_port()}"
        self._replication = f"127.0.0.1:{free_port()}"
        super().__init__(name, stack, model_port)

    def _start(self) -> Process:
        model = {"hosts": ["llm"], "endpoints": [f"127.0.0.1:{self._model_port}"], "model_api": {"metrics_path": ""}}
        personas = {PERSONA: {"prompt": "You are Mira."}}
        config = {
            "agent": {"id": "owner"},
            "listen": {"admin": "127.0.0.1:0", "egress": "127.0.0.1:0"},
            "api": {"listen": self._address},
            "cluster": {"name": "turns", "bind": self._gossip, "keys": [KEY]},
            "documents": {"postgres": self._database.url(), "bind": self._replication},
            "services": {"llm": model},
            "completions": {"upstream": "http://llm/v1", "model": "small", "personas": personas, **self.completions},
        }
        path = self._folder / "pilotfish.yaml"
        path.write_text(json.dumps(config))
        command = [str(self._build.python), "-m", "agent", "agent", "--config", str(path)]
        return Process(command, None, self._folder / "log", self._build.directory, self._build.environ)
