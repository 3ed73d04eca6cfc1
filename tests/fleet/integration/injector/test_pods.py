"""Running injected pods: network redirection, start and stop order, and Jobs."""

import json
import re
import threading
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import yaml

from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import inject
from tests.harness.agent import AgentProcess
from tests.harness.kubernetes.chart import rendered
from tests.harness.kubernetes.pod import NODE, POD, Pod, missing, node
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.skipif(bool(missing()), reason=missing() or "-"), pytest.mark.xdist_group("transparent")]

SERVICE = "10.99.0.1"
KEPT = response("service", headers=[("Cache-Control", "max-age=60")])
AGENT_CONFIG = json.dumps({"services": {"web": {"hosts": ["web.local"], "endpoints": [f"{SERVICE}:80"], "cache": {"enabled": True}}}})
SHOP = """
import http.server, os, signal, subprocess, sys, threading
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        body = ("via " + str(self.headers.get("Via"))).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *words): pass
def leave(*_):
    print("last words:", subprocess.run(sys.argv[2:], capture_output=True, text=True).stdout, flush=True)
    threading.Thread(target=server.shutdown).start()
server = http.server.ThreadingHTTPServer(("0.0.0.0", int(sys.argv[1])), Handler)
server.daemon_threads = True
signal.signal(signal.SIGTERM, leave)
print("first words:", subprocess.run(sys.argv[2:], capture_output=True, text=True).stdout, flush=True)
server.serve_forever()
"""
SERVICE_6 = "fd99::1"


def curl(address: str) -> list[str]:
    """A curl without proxy settings."""
    return ["curl", "-sS", "--max-time", "10", "--resolve", f"web.local:80:{address}", "http://web.local/a"]


def made(command: list[str], version: str, annotations: dict[str, str], **spec: Any) -> dict[str, Any]:
    named = {f"pilotfish.io/{name}": value for name, value in annotations.items()}
    container = {"name": "web", "image": "shop", "command": command, "securityContext": {"runAsUser": 1000, "runAsGroup": 1000}}
    container |= {"readinessProbe": {"httpGet": {"port": 8080, "path": "/"}}} if "inbound-port" in annotations else {}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "web-1", "annotations": named},
        "spec": {"containers": [container], **spec},
    }
    return inject(pod, InjectorConfig(kubernetes=version, ip_families=("ipv4", "ipv6")), AGENT_CONFIG).pod


def asked(port: int) -> str:
    with urllib.request.urlopen(f"http://{POD}:{port}/", timeout=60) as answer:
        return str(answer.read().decode())


@pytest.mark.parametrize(("version", "address", "admin"), [("1.27", SERVICE, "agent"), ("1.33", SERVICE_6, "pod")])
def test_a_transparent_pod_from_its_first_request_to_its_last(version: str, address: str, admin: str) -> None:
    annotations = {"mode": "transparent", "inbound-port": "8080", "stop-delay": "1s", "admin": admin}
    given = made(["python3", "-c", SHOP, "8080", *curl(address)], version, annotations)
    with node(f"{SERVICE}/32", f"{SERVICE_6}/128"), Upstream(KEPT, port=80, host=SERVICE) as upstream, Pod(given) as pod:
        web = pod.containers["web"]
        wait_until(lambda: "first words: service\n" in web.lines, "the application's first request, which nothing had to wait for")
        wait_until(pod.ready, "the pod to be ready")
        assert upstream.requests[0].header("via") == "1.1 pilotfish"
        assert web.start(["curl", "-s", "http://127.0.0.1:15020/status"]).wait(60) == (0 if admin == "pod" else 7)
        assert pod.containers["pilotfish"].start(["pilotfish", "status"]).wait(60) == 0
        assert asked(8080) == "via 1.1 pilotfish"  # a peer's request passes the agent
        assert asked(15022) == "via None"  # a probe does not
        with pytest.raises(OSError, match="403"):
            urllib.request.urlopen(f"http://{POD}:15022/orders", data=b"{}", timeout=60)
        failed = visit_until_ended(pod)
        assert failed == []
        assert "last words: service\n" in web.lines  # the agent outlived the application
        assert web.ended_at <= pod.containers["pilotfish"].ended_at
        assert len(upstream.requests) == 1  # all but the first from the agent's cache


def visit_until_ended(pod: Pod) -> list[Any]:
    """Stop the pod while a client keeps sending until its endpoints would be withdrawn. Returns the non-200 results."""
    failed: list[Any] = []
    gone = threading.Event()

    def visit() -> None:
        client = RawClient((POD, 8080))
        while not gone.is_set():
            reply = client.get("/")
            if reply.status != 200:
                failed.append(reply)
            if reply.header("connection") == "close":
                client.close()
                client = RawClient((POD, 8080))
        client.close()

    visitor = threading.Thread(target=visit)
    visitor.start()
    threading.Timer(0.5, gone.set).start()
    pod.end()
    visitor.join(60)
    assert not visitor.is_alive()
    return failed


@pytest.mark.slow
@pytest.mark.parametrize("version", ["1.27", "1.33"])
def test_a_job_is_served_from_the_start_and_ends(version: str) -> None:
    # The job finds the agent through HTTP_PROXY, and its pod needs no privileges.
    given = made(["sh", "-c", "curl -sS http://web.local/a; sleep 0.3"], version, {}, restartPolicy="Never")
    with node(f"{SERVICE}/32"), Upstream(KEPT, port=80, host=SERVICE) as upstream, Pod(given) as pod:
        web, agent = pod.containers["web"], pod.containers["pilotfish"]
        assert web.process.wait(60) == 0
        if version == "1.33":
            pod.end()  # as a kubelet does where only sidecars are left
        assert agent.process.wait(60) == 0
        assert web.lines == ["service"]
        assert upstream.requests[0].header("via") == "1.1 pilotfish"
        assert any(re.search('"event": "(drained|alone)"', line) for line in agent.lines)


def test_chart_agent_connects_to_chart_coordinator(tmp_path: Path) -> None:
    key = "c2l4dGVlbiBvY3RldHMhIQ=="
    soon = {"consensus": {"timing": {"settle": "200ms"}}}
    objects = rendered(
        {"coordinator": {"enabled": True, "replicas": 1, "anonymous": "viewer", "config": soon}, "fleet": {"keyring": [key]}}
    )
    template = next(one for one in objects if one["kind"] == "StatefulSet")["spec"]["template"]
    template["metadata"]["name"] = "pilotfish-coordinator-0"
    template["spec"]["volumes"].append({"name": "data", "emptyDir": {}})  # in place of its claim

    def told(path: str) -> Any:
        with urllib.request.urlopen(f"http://{POD}:15040{path}", timeout=60) as answer:
            return json.loads(answer.read())

    with node(), Pod(template, objects) as pod:
        wait_until(pod.ready, "the coordinator to be ready")
        wait_until(lambda: told("/v1/status")["is_leader"], "it to lead")
        text = next(one["data"]["agent.yaml"] for one in objects if "agent.yaml" in one.get("data", ()))
        (tmp_path / "keyring.json").write_text(json.dumps([key]))
        config = yaml.safe_load(text.replace("/etc/pilotfish-secret", str(tmp_path)).replace("/var/lib/pilotfish", str(tmp_path)))
        # There is no DNS here that would name the coordinator's pods.
        with AgentProcess(config, environ={"PILOTFISH_CLUSTER_SEEDS": f"{POD}:7946", "PILOTFISH_CLUSTER_ADVERTISE": NODE}):
            wait_until(lambda: "test-1" in json.dumps(told("/v1/agents")), "the agent to have reported")
