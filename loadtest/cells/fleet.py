"""Cells of one owner and one PostgreSQL server each."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from loadtest.documents.fleet import database_server
from loadtest.harness.processes import cpu_s
from tests.across.compat.builds import Agent, Build
from tests.harness.documents.cells import Cells


class CellFleet(Cells):
    def __init__(self, build: Build, *cells: str, **options: Any) -> None:
        super().__init__(Path(), *cells, api={"timeout": "60s"}, **options)
        self._build = build
        self.directory = Path(self.enter_context(TemporaryDirectory()))
        settings = {"shared_preload_libraries": "pg_stat_statements", "max_wal_size": "4GB"}
        self.servers = {cell: self.enter_context(database_server(**settings)) for cell in cells}
        for cell, server in self.servers.items():
            server.query("CREATE EXTENSION pg_stat_statements")
            self.postgres[cell] = server.url()

    def start(self, name: str, **options: Any) -> Agent:
        self.agents[name] = self.enter_context(Agent(self._build, self.config(name)))
        return self.agents[name]

    def cpu_s(self, cell: str) -> float:
        """Of its owner and its database."""
        return cpu_s(self.agents[cell].pid) + cpu_s(self.servers[cell].process.pid)

    def statements(self, cell: str) -> int:
        return int(self.servers[cell].query("SELECT sum(calls) FROM pg_stat_statements")[0][0])
