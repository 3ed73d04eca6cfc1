"""Two regions, whose client agents each have a crowd of users."""

import multiprocessing
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from loadtest.documents.fleet import Fleet, database_server
from loadtest.harness.distance import distant
from loadtest.harness.processes import cpu_s, files_allowed, memory
from loadtest.users import crowd
from loadtest.users.deliveries import Delivered
from tests.across.compat.builds import Build
from tests.harness.documents.regions import REPLICATION_PORT, region_of

BROWSER_PORT = 15031
OWNERS = ("eu", "eu-2")
REGIONS = ("eu", "us")
DISTANCE_S = 0.04
"""The round trip between the regions."""


class UserFleet(Fleet):
    def config(self, name: str) -> dict[str, Any]:
        config: dict[str, Any] = {"rooms": {}, **super().config(name)}
        del config["cluster"]["preset"]  # the tests' faster gossip is not a default
        config["cluster"].get("wan", {}).pop("preset", None)
        if self.is_client(name):
            config["rooms"] = {"browser": {"listen": f"{self.hosts[name]}:{BROWSER_PORT}", "secrets": ["s" * 32]}}
        return config

    @property
    def client_names(self) -> list[str]:
        return [name for name in self.hosts if self.is_client(name)]

    def resident_bytes(self) -> int:
        return 1024 * sum(memory(agent.pid).rss for agent in self.agents.values())

    def cpu_s_by_kind(self) -> dict[str, float]:
        used_s = {"client agents": 0.0, "owners": 0.0, "PostgreSQL": cpu_s(self.server.process.pid)}
        for name, agent in self.agents.items():
            used_s["client agents" if self.is_client(name) else "owners"] += cpu_s(agent.pid)
        return used_s

    def browser_sockets(self) -> int:
        """The established connections to the browser listeners, as the kernel lists them."""
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
        return sum(local.endswith(f":{BROWSER_PORT:04X}") and state == "01" for _, local, _, state, *_ in rows)

    def cores(self, seconds: float) -> float:
        """What the agents and the database use while the caller waits."""
        before = self.cpu_s()
        time.sleep(seconds)
        return (self.cpu_s() - before) / seconds


class DistantRegions(UserFleet):
    """Owners replicate through tunnels that delay the traffic. Gossip, which no request waits for, has no delay."""

    distance_s = DISTANCE_S

    def __enter__(self) -> DistantRegions:
        self._tunnels: dict[str, int] = {}
        for name, host in self.hosts.items():
            if not self.is_client(name):
                self._tunnels[name] = self.enter_context(distant(REPLICATION_PORT, self.distance_s, host=host, is_tunnel=True))
        super().__enter__()
        return self

    def config(self, name: str) -> dict[str, Any]:
        config = super().config(name)
        if not self.is_client(name):
            config["documents"]["bind"] = f"{self.hosts[name]}:{REPLICATION_PORT}"
            abroad = [other for other in self._tunnels if region_of(other) != region_of(name)]
            redirects = {f"{self.hosts[other]}:{REPLICATION_PORT}": f"127.0.0.1:{self._tunnels[other]}" for other in abroad}
            config["network"] = {"redirects": redirects}
        return config

    def addresses_of(self, client: str) -> crowd.Addresses:
        neighbours = [name for name in self.client_names if region_of(name) == region_of(client)]
        neighbour = neighbours[neighbours.index(client) - 1]
        return crowd.Addresses(self.api(client), f"{self.hosts[client]}:{BROWSER_PORT}", self.api(neighbour))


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

    def delivered(self) -> dict[str, Delivered]:
        """Of the activity that was started, by kind."""
        results = self.results()
        return {kind: Delivered.total([result[kind] for result in results]) for kind in results[0]}


@contextmanager
def running(build: Build, clients: int) -> Iterator[tuple[UserFleet, Crowds]]:
    """Each region has two owners, its own database and half of the client agents."""
    files_allowed()
    with ExitStack() as stack:
        server = stack.enter_context(database_server())
        names = [name for region in REGIONS for name in (region, f"{region}-2")]
        names += [f"{REGIONS[number % 2]}-{number}-client" for number in range(clients)]
        databases = {region: server.create_database(region) for region in REGIONS}
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        fleet = DistantRegions(directory, *names, postgres=databases, relayed=False)
        fleet.build = build
        fleet.server = server
        stack.enter_context(fleet)
        context = multiprocessing.get_context("spawn")
        pipes = []
        for number, name in enumerate(fleet.client_names):
            near, far = context.Pipe()
            process = context.Process(target=crowd.serve, args=(far, number, fleet.addresses_of(name)))
            process.start()
            far.close()
            stack.callback(process.kill)
            pipes.append(near)
        yield fleet, Crowds(pipes)
