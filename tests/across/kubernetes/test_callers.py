"""`pilotfish callers` reaches injected pods through a real API server, without a coordinator."""

import json

import pytest

from tests.across.kubernetes.control_plane import PROGRAMS
from tests.across.kubernetes.manifests import IDLE, SERVER, call, deployment, service
from tests.harness.command import pilotfish


@pytest.fixture
def callers(cluster, monkeypatch):
    monkeypatch.setenv("PATH", str(PROGRAMS), prepend=":")
    monkeypatch.setenv("HOME", str(cluster.folder))
    return lambda *options: pilotfish(
        "callers", "--kubeconfig", str(cluster.folder / "admin.conf"), "--interval=0s", "--since=0s", *options
    )


def test_a_caller_without_a_sidecar_keeps_a_namespace_permissive(cluster, node, install, callers):
    install("--set mtls.mode=permissive,injector.replicas=1")
    cluster.namespace("called")
    cluster.apply(*deployment("api", SERVER), service("api", "api"), *deployment("web", IDLE), namespace="called")
    cluster.apply(*deployment("legacy", IDLE))
    cluster.rolled_out("called", "api", "web")
    cluster.rolled_out("default", "legacy")
    (web,), (legacy,) = node.pods("called", "web"), node.pods("default", "legacy")

    call(web, "get", "http://api/", 3)
    found = json.loads(callers("--json").stdout)
    (row,) = found["inbound"]
    assert (row["workload"], row["port"], row["caller"], row["total"]) == ("api", "8080", "spiffe://cluster.local/ns/called/sa/web", 3)
    assert [(row["workload"], row["total"]) for row in found["outbound"] if row["protocol"] == "http"] == [("web", 3)]
    assert callers("--strict", "--allow-callers=/ns/called/sa/web").returncode == 0

    call(legacy, "get", "http://api.called/")
    done = callers("--strict", "--since=1h")
    assert done.returncode == 1 and "Refused: anonymous at api:8080" in done.stdout, done.stdout + done.stderr
    print(done.stdout)

    (api,) = cluster.get("/api/v1/namespaces/called/pods?labelSelector=app=api")["items"]
    scrape = cluster.api.get(f"/api/v1/namespaces/called/pods/{api['metadata']['name']}:15021/proxy/metrics").text
    assert 'pilotfish_request_duration_seconds_count{code="2xx",outcome="pass",service="inbound",workload="api"} 4.0' in scrape
    assert 'service="passthrough"' not in scrape
