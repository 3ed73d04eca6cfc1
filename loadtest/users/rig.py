"""A fleet whose client agents each have a crowd of users."""

import multiprocessing
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from loadtest.documents.fleet import Fleet, database_server
from loadtest.harness.processes import files_allowed, memory
from loadtest.users import crowd
from loadtest.users.deliveries import Delivered
from tests.compat.builds import Build

BROWSER_PORT = 15031
OWNERS = ("eu", "eu-2")


class UserFleet(Fleet):
    def config(self, name: str) -> dict[str, Any]:
        config: dict[str, Any] = super().config(name)
        if self.is_client(name):
            config["rooms"] = {"browser": {"listen": f"{self.hosts[name]}:{BROWSER_PORT}", "secrets": ["s" * 32]}}
        return config

    @property
    def client_names(self) -> list[str]:
        return [name for name in self.hosts if self.is_client(name)]

    def resident_bytes(self) -> int:
        return 1024 * sum(memory(agent.pid).rss for agent in self.agents.values())

    def browser_sockets(self) -> int:
        """The established connections to the browser listeners, as the kernel lists them."""
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
        return sum(local.endswith(f":{BROWSER_PORT:04X}") and state == "01" for _, local, _, state, *_ in rows)

    def cores(self, seconds: float) -> float:
        """What the agents and the database use while the caller waits."""
        before = self.cpu_s()
        time.sleep(seconds)
        return (self.cpu_s() - before) / seconds


class Crowds:
    def __init__(self, pipes: list[Connection]) -> None:
        self._pipes = pipes

    def start(self, method: str, total: int, *values: object) -> None:
        """Call a method of each crowd with its share of `total`."""
        for index, pipe in enumerate(self._pipes):
            share = len(range(index, total, len(self._pipes)))
            pipe.send((method, share, *values))

    def results(self) -> list[Any]:
        return [pipe.recv() for pipe in self._pipes]

    def run(self, method: str, total: int, *values: object) -> list[Any]:
        self.start(method, total, *values)
        return self.results()

    def delivered(self) -> Delivered:
        return Delivered.total(self.results())


@contextmanager
def running(build: Build, clients: int, *, is_live: bool, replicated: bool = False) -> Iterator[tuple[UserFleet, Crowds]]:
    """Two owners and the clients in the region `eu`. With `replicated`, also one owner in `us`. Each region has its own database."""
    files_allowed()
    with ExitStack() as stack:
        server = stack.enter_context(database_server())
        names = [*OWNERS, *(f"eu-{number}-client" for number in range(clients))]
        if replicated:
            names.append("us")
        databases = {region: server.create_database(region) for region in ("eu", "us")}
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        fleet = UserFleet(directory, *names, postgres=databases, relayed=False)
        fleet.build = build
        fleet.server = server
        stack.enter_context(fleet)
        context = multiprocessing.get_context("spawn")
        pipes = []
        for number, name in enumerate(fleet.client_names):
            near, far = context.Pipe()
            arguments = far, number, fleet.api(name), (fleet.hosts[name], BROWSER_PORT), is_live
            process = context.Process(target=crowd.serve, args=arguments)
            process.start()
            far.close()
            stack.callback(process.kill)
            pipes.append(near)
        yield fleet, Crowds(pipes)
