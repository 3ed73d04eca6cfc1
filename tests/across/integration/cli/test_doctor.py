"""`pilotfish doctor` diagnoses a real agent."""

import json
import os
import signal
import tarfile
from pathlib import Path
from typing import Any

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import Mesh
from tests.harness.cluster.serf import loopback_address
from tests.harness.command import pilotfish
from tests.harness.net.addresses import closed_address
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


def doctor(address: str, *words: str) -> tuple[int, list[dict[str, Any]]]:
    """Exit code and findings."""
    environ = {name: value for name, value in os.environ.items() if not name.startswith("PILOTFISH_")}
    ran = pilotfish("doctor", "--admin", address, "--json", *words, environ=environ)
    assert ran.stderr == "", ran.stderr
    return ran.returncode, json.loads(ran.stdout)


def says(found: list[dict[str, Any]], *words: str) -> bool:
    return any(all(word in f"{one['what']} {one['do']}" for word in words) for one in found)


def test_healthy_agent_dead_endpoint_and_broken_file(tmp_path: Path) -> None:
    with Upstream(response("hi")) as upstream:
        gone = Upstream(response("hi"))
        health = {"tcp": True, "interval": "50ms", "unhealthy": 1}
        services = {
            "web": {"hosts": ["web"], "endpoints": [upstream.address]},
            "old": {
                "hosts": ["old"],
                "endpoints": [gone.address],
                "health": health,
                "request_headers": {"set": {"Authorization": "Bearer hunter2"}},
            },
        }
        with AgentProcess({"services": services}) as agent:
            address = f"{agent.admin[0]}:{agent.admin[1]}"
            with RawClient(agent.egress) as client:
                assert client.get("/", "web").status == 200
            _, found = doctor(address)
            assert not says(found, "old") and not says(found, "web")  # a busy machine may be a finding of its own
            gone.__exit__()
            wait_until(lambda: not agent.get("/clusters")[0]["endpoints"][0]["healthy"], "the endpoint to be found out")
            agent.path.write_text("services: { web: { endpoints: 7 } }", encoding="utf-8")
            agent.call("/reload", {}, "POST")
            log = tmp_path / "agent.log"
            log.write_text('{"event": "x", "token": "hunter2"}\n', encoding="utf-8")
            bundle = tmp_path / "bundle.tar.gz"
            code, found = doctor(address, "--config", str(agent.path), "--bundle", str(bundle), "--log", str(log))
            assert code == 1
            assert says(found, f"old: {gone.address} fails its health check", "connection refused")
            assert says(found, "the configuration file cannot be used", "services.web.endpoints")
            assert says(found, "the agent is still using its previous configuration")
            with tarfile.open(bundle) as archive:
                files = {name: archive.extractfile(name) for name in archive.getnames()}
                texts = {name: file.read().decode() for name, file in files.items() if file is not None}
            assert "hunter2" not in "".join(texts.values())
            assert "pilotfish_request_duration_seconds_count" in texts["pilotfish-doctor/metrics.txt"]
            assert json.loads(texts["pilotfish-doctor/status.json"])["id"] == "test-1"
            graph = json.loads(texts["pilotfish-doctor/debug-tasks.json"])
            assert any(place.startswith("agent.cli.commands.agent._serve line ") for group in graph["groups"] for place in group["stack"])


@pytest.mark.slow
def test_unmatched_requests_and_dropped_logs_and_traces(tmp_path: Path) -> None:
    """Per-service metrics look healthy in these cases."""
    with Upstream(response("hi")) as upstream, Upstream(response(status=404)) as collector:
        config = {
            "agent": {"workload": "shop"},
            "services": {"web": {"hosts": ["shop.example"], "endpoints": [upstream.address]}},
            "log": {"access": {"path": str(tmp_path / "missing" / "access.log")}},
            "tracing": {"endpoint": f"http://{collector.address}", "sample": "100%"},
        }
        with AgentProcess(config) as agent:
            with RawClient(agent.egress) as client:
                assert [client.get("/", host).status for host in ("shop", "shop", "shop.example")] == [404, 404, 200]
            wait_until(lambda: agent.metric("pilotfish_tracing_exports_total", result="refused"), "an export")
            wait_until(lambda: agent.metric("pilotfish_access_log_lines_total", result="failed") == 3, "the access log")
            code, found = doctor("{}:{}".format(*agent.admin))
            assert code == 1
            assert says(found, "2 of 3 requests matched no service", "pilotfish why")
            assert says(found, "3 lines of the access log could not be written")
            assert says(found, "the trace collector accepted 0 of 1 exports", "4318")


@pytest.mark.slow
def test_unready_and_stalled_agents() -> None:
    config = {
        "services": {},
        "listen": {"ingress": "127.0.0.1:0"},
        "application": {"endpoints": [closed_address()], "health": {"tcp": True, "interval": "50ms", "unhealthy": 1}},
    }
    with AgentProcess(config, environ={"PYTHONUNBUFFERED": "1"}) as agent:  # a process of its own, which is found by its command line
        address = "{}:{}".format(*agent.admin)
        wait_until(lambda: agent.call("/readyz")[0] == 503, "the application to be found out")
        assert says(doctor(address)[1], "not ready", "the application fails its health checks")
        agent.signal(signal.SIGSTOP)
        try:
            assert says(doctor(address)[1], f"pid {agent.pid} is listening but not responding")
        finally:
            agent.signal(signal.SIGCONT)


def test_unreachable_agent() -> None:
    code, found = doctor("127.0.0.1:1")
    assert code == 1 and found[0]["grave"] and "Connection refused" in found[0]["what"]


def test_agents_whose_caches_cannot_be_reached_are_named() -> None:
    """For example, a firewall opens the cluster port but not the `cluster.peers` port."""
    closed = {"peers": {"bind": "127.0.0.1:0", "advertise": f"{loopback_address()}:9"}}
    with Mesh("a", "b", cluster=closed) as mesh:
        mesh.wait_for(["a", "b"], a="alive", b="alive")
        wait_until(lambda: mesh.agents["a"].get("/cluster/cache")["peers"], "a to hear where b's cache is")
        _, found = doctor("{}:{}".format(*mesh.agents["a"].admin))
        assert says(found, "1 of 1 cache peers are unreachable: b at", "cluster.peers.bind")


def test_translated_service_addresses_name_ciliums_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Linux translates 0.0.0.0 to the loopback address inside `connect`, as Cilium translates a Service's address."""
    with Upstream() as api, AgentProcess({"listen": {"transparent": "127.0.0.1:0"}}) as agent:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "0.0.0.0")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", api.address.rpartition(":")[2])
        _, found = doctor(f"{agent.admin[0]}:{agent.admin[1]}")
        assert says(found, "Cilium", "socketLB.hostNamespaceOnly=true")
