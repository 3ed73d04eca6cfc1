"""Two regions of one agent each. Users connect to `eu`, and `us` replicates their documents and rooms."""

from pathlib import Path
from typing import Any

from loadtest.harness.processes import free_port
from loadtest.proxy.mtls import IDENTITY, certificates
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.redis.servers import RedisServer


class Rig(DocumentRegions):
    def __init__(self, directory: Path, build: Path) -> None:
        super().__init__(directory, "eu", "us", relayed=False)
        self._wrapper: tuple[str, ...] = ("env", "-C", str(build))
        self.backend_port = free_port()
        self.backend = f"127.0.0.1:{self.backend_port}"
        self.eu_sections: dict[str, Any] = {
            "services": {
                "lore": {"hosts": ["lore"], "endpoints": [self.backend], "cache": {"enabled": True}},
                "model": {"hosts": ["model"], "endpoints": [self.backend]},
            }
        }

    def config(self, name: str) -> dict[str, Any]:
        return {**super().config(name), **(self.eu_sections if name == "eu" else {})}

    def start(self, name: str, **options: Any) -> AgentProcess:
        agent: AgentProcess = super().start(name, wrapper=self._wrapper, **options)
        return agent

    def advertise_memory_limit(self, mib: int) -> None:
        """The agents size their defaults to it. The kernel does not enforce it."""
        self._wrapper += (f"PILOTFISH_MEMORY_LIMIT={mib}MiB",)

    def use_postgres(self) -> None:
        server = self.enter_context(PostgresServer(fsync="on", autovacuum="on"))
        self.postgres = {region: server.create_database(region) for region in self.hosts}

    def enable_every_feature(self) -> None:
        """Enable every sidecar feature that runs without Kubernetes, with default sizes."""
        redis, coordinator = self.enter_context(RedisServer()), self.enter_context(CoordinatorProcess({}))
        server = self.enter_context(PostgresServer())
        self.database = ShardedDatabase(self.directory, {"a": server, "b": server}, tables={"turns": {"key": "user_id"}})
        self.database.init("CREATE TABLE turns (user_id bigint PRIMARY KEY, body text)")
        self.strong = True
        ingress, services = f"127.0.0.1:{free_port()}", self.eu_sections["services"]
        services["lore"]["cache"] |= {"tiers": True, "prefetch": {}}
        services["model"] |= {"endpoints": [ingress], "identity": IDENTITY, "balance": {"policy": "ml_optimized"}}
        self.eu_sections |= {
            "listen": {"ingress": ingress},
            "application": {"endpoints": [self.backend]},
            "identity": certificates(self.directory),
            "log": {"access": {"path": str(self.directory / "access.log"), "sample": 0.1}},
            "tracing": {"endpoint": f"http://{self.backend}", "sample": 0.01},
            "plugins": [{"name": "body_limit", "config": {"limits": [{"bytes": "1MiB"}]}}],
            "objects": {"namespaces": {"portraits": {}}},
            "tiers": {"l2": {"nodes": [redis.address]}},
            "database": self.database.section,
            "insights": {},
            "control": {"coordinators": coordinator.addresses["agents"], "security": {"plaintext": True}},
        }
