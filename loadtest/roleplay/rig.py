"""Two regions of one agent each. Users connect to `eu`, and `us` replicates their documents and rooms."""

from pathlib import Path
from typing import Any

from loadtest.harness.memory_cgroup import memory_cgroup
from loadtest.harness.processes import free_port
from loadtest.proxy.chain import IDENTITY, certificates
from tests.harness.access import token
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.kubernetes.discovery import Cluster, run_injector
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.redis.servers import RedisServer

TOKEN = "roleplay"
GATEWAY_PORT = 17970


class Rig(DocumentRegions):
    def __init__(self, directory: Path, build: Path) -> None:
        super().__init__(directory, "eu", "us", relayed=False)
        self._wrapper: tuple[str, ...] = ("env", "-C", str(build))
        self._limiters: dict[str, tuple[str, ...]] = {}
        self.us_sections: dict[str, Any] = {}
        self.backend_port = free_port()
        self.backend = f"127.0.0.1:{self.backend_port}"
        self.eu_sections: dict[str, Any] = {
            "services": {
                "lore": {"hosts": ["lore"], "endpoints": [self.backend], "cache": {"enabled": True}},
                "model": {"hosts": ["model"], "endpoints": [self.backend]},
            }
        }

    def config(self, name: str) -> dict[str, Any]:
        return {**super().config(name), **(self.eu_sections if name == "eu" else self.us_sections)}

    def start(self, name: str, **options: Any) -> AgentProcess:
        agent: AgentProcess = super().start(name, wrapper=self._limiters.get(name, ()) + self._wrapper, **options)
        return agent

    def limit_memory(self, mib: int, parent_cgroup: Path | None) -> None:
        """Both agents size their defaults to the limit. With a cgroup, `eu` reads it from there and the kernel enforces it."""
        self._limiters = dict.fromkeys(self.hosts, ("env", f"PILOTFISH_MEMORY_LIMIT={mib}MiB"))
        if parent_cgroup is not None:
            self._limiters["eu"] = self.enter_context(memory_cgroup(parent_cgroup, mib << 20))

    def use_postgres(self) -> None:
        server = self.enter_context(PostgresServer(fsync="on", autovacuum="on"))
        self.postgres = {region: server.create_database(region) for region in self.hosts}

    def enable_every_feature(self) -> None:
        """Enable every sidecar feature, with default sizes."""
        redis, coordinator = self.enter_context(RedisServer()), self.enter_context(CoordinatorProcess({}))
        server = self.enter_context(PostgresServer())
        self.database = ShardedDatabase(self.directory, {"a": server, "b": server}, tables={"turns": {"key": "user_id"}})
        self.database.init("CREATE TABLE turns (user_id bigint PRIMARY KEY, body text)")
        self.strong = True
        ingress, services = f"127.0.0.1:{free_port()}", self.eu_sections["services"]
        services["lore"]["cache"] |= {"tiers": True, "prefetch": {}}
        services["model"] |= {"endpoints": [ingress], "identity": IDENTITY, "balance": {"policy": "ml_optimized"}}
        services["lore-h2"] = {"hosts": ["lore-h2"], "endpoints": [ingress], "identity": IDENTITY, "protocol": "http2"}
        shards = {"set": "lore", "key": ["path:/lore/{key}"]}
        services["lore-shards"] = {"hosts": ["lore-shards"], "endpoints": [ingress], "identity": IDENTITY, "shards": shards}
        grants = [{"resource": resource, "prefix": "", "allow": "write"} for resource in ("state", "objects", "documents", "rooms")]
        self.eu_sections |= {
            "access": {"anonymous": "viewer", "tokens": [token(TOKEN)], "grants": {TOKEN: grants}},
            "chat": {"qdrant": "local"},
            "listen": {"ingress": ingress},
            "application": {"endpoints": [self.backend], "protocol": "http1", "shards": shards},
            "cluster": self.config("eu")["cluster"] | {"peers": {"bind": f"{self.hosts['eu']}:0"}},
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
        self._enable_discovery()
        self._enable_gateways()

    def _enable_discovery(self) -> None:
        """A real injector watches a mock API server."""
        cluster = self.enter_context(Cluster())
        cluster.service("inventory", "ab")
        self.cluster_ip = f"127.0.0.1:{cluster.port}"
        (folder := self.directory / "injector").mkdir()
        server = self.enter_context(run_injector(folder, cluster)).event("ready")["discovery"]
        self.eu_sections |= {
            "egress": {"unmatched": "pass"},
            "discovery": {"server": f"http://{server}", "namespace": "shop", "timeout": "30s"},
        }

    def _enable_gateways(self) -> None:
        """A TCP listener in `eu` reaches the backend through a tunnel to `us`."""
        gateways = {region: {"address": f"{host}:{GATEWAY_PORT}"} for region, host in self.hosts.items()}
        eu, us = ({"bind": gateway["address"], "gateways": gateways} for gateway in gateways.values())
        tunnel = f"{self.hosts['eu']}:{GATEWAY_PORT + 1}"
        self.us_sections["network"] = us | {"exports": {"archive": {"address": self.backend}}}
        self.eu_sections["network"] = eu | {"tunnels": {"archive": {"listen": tunnel, "region": "us"}}}
        self.eu_sections["services"]["archive"] = {"hosts": ["archive"], "endpoints": [tunnel], "protocol": "tcp"}
        self.eu_sections["listen"]["tcp"] = {"archive": "127.0.0.1:0"}
