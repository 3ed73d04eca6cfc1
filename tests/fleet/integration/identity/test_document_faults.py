"""Deadlines and fences of document storage, with PostgreSQL behind a strict sidecar."""

import signal

import httpx
import pytest

from tests.harness.documents.regions import DocumentRegions
from tests.harness.kubernetes.mesh import Mesh, ready
from tests.harness.net.addresses import loopback_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import BOUND_S, wait_until


class MeshedRegion(DocumentRegions):
    """`eu` stores in PostgreSQL and `eu-2` in SQLite. Both have workload identities."""

    def __init__(self, mesh, url):
        super().__init__(mesh.folder, "eu", "eu-2", strong=True, relayed=False)
        self._mesh = mesh
        self._url = url

    def start(self, name):
        config = self.config(name)
        config["documents"] = {"postgres": self._url} if name == "eu" else {"data": str(self.directory / "sqlite")}
        self.agents[name] = ready(self.enter_context(self._mesh.agent(name, config)))

    def wait_connected(self):
        def is_connected(status):
            return not status["joining"] and [peer["reachable"] for peer in status["replicas"]] == [True]

        wait_until(lambda: all(is_connected(self.status(name)) for name in self.hosts), "the replicas to connect", interval_s=0.2)

    def buy(self, name, item, timeout_s=BOUND_S):
        url = f"http://{self.api(name)}/v1/documents/items/{item}?level=strong&timeout={timeout_s}s"
        return httpx.put(url, json={"buyer": name}, headers={"If-None-Match": "*"}, timeout=2 * BOUND_S, trust_env=False)


@pytest.mark.slow
def test_hung_tunnel_is_noticed_and_its_claim_ends(tmp_path):
    with Mesh(tmp_path) as mesh, PostgresServer() as postgres:
        host = loopback_address()
        mesh.register("postgres", host)
        sidecar = mesh.start("postgres", {}, expose=[f"{host}:{postgres.port}"])
        with MeshedRegion(mesh, postgres.url().replace("127.0.0.1", host)) as region:
            wait_until(lambda: region.buy("eu", "first").status_code in (200, 201, 412), "strong writes", interval_s=0.2)

            sidecar.signal(signal.SIGSTOP)  # its kernel still acknowledges, so only the statement's deadline can notice
            try:
                assert region.buy("eu", "last", timeout_s=2).is_server_error
                wait_until(lambda: "PostgreSQL" in region.status("eu")["error"], "the status to name the cause")
            finally:
                sidecar.signal(signal.SIGCONT)

            wait_until(lambda: not region.buy("eu-2", "last").is_server_error, "the claim to end")
            assert region.buy("eu", "last").status_code == 412
        assert sidecar.metric("pilotfish_identity_denials_total", reason="plaintext") == 0
