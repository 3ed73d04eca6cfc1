"""The roles that the fleet demo lacks meet no alert's condition in a real Prometheus."""

from pathlib import Path

import pytest
import yaml

from tests.harness.documents.regions import DocumentRegions
from tests.harness.kubernetes.mesh import Mesh
from tests.harness.programs import require_program
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import wait_until

RULES = Path(__file__).resolve().parents[4] / "charts/pilotfish/files/rules/pilotfish.yaml"


@pytest.mark.slow
def test_an_injector_its_sidecar_and_a_document_client_raise_no_alert(tmp_path):
    require_program("prometheus")
    shipped = yaml.safe_load(RULES.read_text(encoding="utf-8"))
    alerts = [rule for group in shipped["groups"] for rule in group["rules"] if "alert" in rule]
    with Mesh(tmp_path) as mesh, DocumentRegions(tmp_path, "eu", "eu-client") as regions:
        agents = [mesh.start("web", {}), *regions.agents.values()]
        injector = {
            "job_name": "pilotfish-injector",
            "scheme": "https",
            "tls_config": {"insecure_skip_verify": True},
            "static_configs": [{"targets": [f"127.0.0.1:{mesh.injector.port}"]}],
        }
        with prometheus(tmp_path, agents, shipped, jobs=[injector]) as server:

            def ask(query):
                return server.ask("query", query=query)["result"]

            def raised():
                return {rule["alert"] for rule in alerts if ask(rule["expr"])}

            with regions.client("eu-client").persona("mira").turn("ann", "Hello") as turn:
                turn.reply.write("Welcome")
            wait_until(lambda: len(ask("sum_over_time(up[5m]) >= 10")) == 4, "ten scrapes of each")
            wait_until(lambda: not raised(), "no alert's condition to hold")

            mesh.injector.kill()
            wait_until(lambda: "PilotfishDiscoveryUnavailable" in raised(), "the sidecar's alert")
