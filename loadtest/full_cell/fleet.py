"""A cell's agents and databases. It holds the directory of eight cells, for each other of which one small agent can stand in."""

from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from loadtest.documents.fleet import database_server
from loadtest.full_cell import clocks
from loadtest.full_cell.generator import PERSONAS
from loadtest.harness.processes import cpu_s, free_port
from loadtest.users.rig import BROWSER_PORT, DistantRegions
from tests.across.compat.builds import Agent, Build
from tests.harness.documents.cells import CELL_KEY, CELLS_PORT
from tests.harness.documents.regions import region_of
from tests.harness.net.addresses import loopback_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

HOME = "eu"
BACKUP = "us"
POLL_S = 0.1
POSTGRES_SETTINGS = {
    "max_connections": "400",
    "shared_buffers": "1GB",
    "max_wal_size": "8GB",
    "autovacuum_naptime": "20s",  # once in a window
}


class Size(NamedTuple):
    owners: int
    clients: int
    backups: int
    """Owners in the backup region."""
    other_cells: int = 0
    generators: int = 1


def _owner_names(region: str, count: int) -> list[str]:
    return [region, *(f"{region}-{number}" for number in range(2, count + 1))]


class CellFleet(DistantRegions):
    """`seeded` has a copy of each region's database to start from. Other keywords are sections of every agent's configuration."""

    distance_s = 0.08

    def __init__(self, build: Build, size: Size, seeded: Path | None = None, **sections: Any) -> None:
        self.owners = _owner_names(HOME, size.owners)
        self.backups = _owner_names(BACKUP, size.backups)
        clients = [f"{HOME}-{number}-client" for number in range(size.clients)]
        super().__init__(Path(), *self.owners, *self.backups, *clients, relayed=False, **sections)
        self.build = build
        self.other_cells = {f"cell{number}": loopback_address() for number in range(2, size.other_cells + 2)}
        """Their hosts, by name."""
        self.model_ports = [free_port() for _ in range(size.generators)]
        self.databases: dict[str, PostgresServer] = {}
        self._seeded = seeded
        self._former_cpu_s: dict[str, float] = dict.fromkeys(self.hosts, 0.0)

    def __enter__(self) -> CellFleet:
        try:
            self.directory = Path(self.enter_context(TemporaryDirectory()))
            for region in (HOME, BACKUP):
                self._start_database(region)
            super().__enter__()
            self.wait_balanced(self.owners)
            for name in self.other_cells:
                self.enter_context(Agent(self.build, self._stand_in_config(name)))
        except BaseException:
            self.close()
            raise
        return self

    def _start_database(self, region: str) -> None:
        server = database_server(copy_of=self._seeded and self._seeded / region, environ=clocks.environ())
        server.settings |= POSTGRES_SETTINGS
        self.databases[region] = self.enter_context(server)
        self.postgres[region] = server.url()

    # -- configuration

    def clients_of(self, generator: int) -> list[str]:
        """Return the client agents that call a load generator's model."""
        return self.client_names[generator :: len(self.model_ports)]

    def listener(self, name: str) -> str:
        return f"{self.hosts[name]}:{BROWSER_PORT}"

    def config(self, name: str) -> dict[str, Any]:
        config = super().config(name)
        config["drain"] = {}  # the defaults
        personas = {persona: {"prompt": f"You are {persona.title()}."} for persona in PERSONAS}
        config["completions"] = {"upstream": "http://llm/v1", "model": "small", "personas": personas}
        generator = self.client_names.index(name) % len(self.model_ports) if self.is_client(name) else 0
        model = {"hosts": ["llm"], "endpoints": [f"127.0.0.1:{self.model_ports[generator]}"], "model_api": {"metrics_path": ""}}
        config["services"] = {"llm": model}
        config["cells"] = {"name": HOME} if self.is_client(name) else self._cells_section(HOME, self.hosts[name])
        return config

    def _cells_section(self, cell: str, host: str) -> dict[str, Any]:
        """Each other cell reaches the directory through another owner at first, as a load balancer would arrange."""
        start = list(self.other_cells).index(cell) % len(self.owners) if cell in self.other_cells else 0
        entrances = [*self.owners[start:], *self.owners[:start], *self.backups]
        members = {HOME: {"region": HOME, "addresses": [f"{self.hosts[name]}:{CELLS_PORT}" for name in entrances]}}
        members |= {name: {"region": name, "addresses": [f"{other}:{CELLS_PORT}"]} for name, other in self.other_cells.items()}
        return {"name": cell, "directory": HOME, "members": members, "bind": f"{host}:{CELLS_PORT}", "keys": [CELL_KEY]}

    def _stand_in_config(self, name: str) -> dict[str, Any]:
        host = self.other_cells[name]
        return {
            "agent": {"id": name, "region": name},
            "api": {"listen": f"{host}:15030"},
            "documents": {"data": str(self.directory / name)},
            "cells": self._cells_section(name, host),
        }

    # -- failures

    def kill(self, name: str) -> None:
        self._former_cpu_s[name] += cpu_s(self.agents[name].pid)
        self.agents[name].kill()

    def stop(self, name: str) -> None:
        self._former_cpu_s[name] += cpu_s(self.agents[name].pid)
        self.agents[name].stop()

    def wait_balanced(self, owners: list[str]) -> None:
        """Wait until these owners have even shares of all partitions."""
        expected = {f"{region_of(name)}/{name}" for name in owners}

        def is_balanced() -> bool:
            shares = Counter(self.status(owners[0])["partitions"])
            return shares.keys() == expected and max(shares.values()) - min(shares.values()) <= 1

        wait_until(is_balanced, "the owners to share the partitions", interval_s=POLL_S)

    def agent_cpu_s(self, name: str) -> float:
        """Return an agent's CPU time so far, with that of its earlier processes until they were signalled."""
        agent = self.agents[name]
        is_running = agent.process.poll() is None
        return self._former_cpu_s[name] + (cpu_s(agent.pid) if is_running else 0.0)
