"""Autoscaling from real agents' load, through each consumer: Kubernetes, an HPA, KEDA and a webhook."""

import json
import shutil
import socket
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx
import pytest

from agent.core.webhook_signature import secret_of, signature
from tests.fleet.unit.injector.test_pod import agent_of, injected, pod
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.coordinator.shards import Owner
from tests.harness.kubernetes.scale_api import TOKEN, KubeScale
from tests.harness.net import host_certificate
from tests.harness.net.addresses import loopback_address
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

WEB = "/apis/apps/v1/namespaces/shop/deployments/web"
SPOT = "/apis/apps/v1/namespaces/shop/deployments/web-spot"
ROLLOUT = "/apis/argoproj.io/v1alpha1/namespaces/shop/rollouts/web"
BATCH = "/apis/apps/v1/namespaces/shop/deployments/batch"
SECRET = "a secret of some length"
WAIT_S = 60.0
pytestmark = pytest.mark.xdist_group("scaling")


class Stage:
    """A coordinator and two agents, whose applications hold `held` requests in total."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.own = host_certificate.write(folder, "coordinator")
        self.asker = host_certificate.write(folder, "front-proxy-client")
        self.kube = KubeScale({WEB: 2, SPOT: 0, BATCH: 1}, host_certificate.write(folder, "kubernetes"))
        (folder / "token").write_text(TOKEN + "\n")
        (folder / "secret").write_text(SECRET + "\n")
        tls = {"certificate": self.own.certificate, "key": self.own.key, "authorities": self.asker.certificate}
        api = {"server": self.kube.url, "token_file": f"{folder}/token", "authorities": f"{folder}/kubernetes.pem"}
        scaling = {
            "interval": "1s",
            "kubernetes": api,
            "external_metrics": {"listen": "127.0.0.1:0", "tls": {**tls, "names": ["front-proxy-client"]}},
            "keda": {"listen": "127.0.0.1:0", "tls": tls},
            "webhook_secret_file": f"{folder}/secret",
        }
        self.head = CoordinatorProcess({"scaling": scaling})
        self.agents: list[AgentProcess] = []
        self.owners: list[Owner] = []
        self.held: list[socket.socket] = []

    def start(self) -> None:
        self.head.start()
        for number in range(2):
            owner = Owner(f"web-{number}", self.folder)
            control = {
                "coordinators": [self.head.addresses["agents"][0]],
                "interval": "1s",
                "security": {"plaintext": True},
                "service": "web",
            }
            config = {"agent": {"id": f"web-{number}"}, "control": control, "listen": {"ingress": "127.0.0.1:0"}}
            self.owners.append(owner)
            application = {"endpoints": [owner.address], "timeouts": {"first_byte": 0, "request": 0}}
            self.agents.append(AgentProcess({**config, "application": application}).start())

    def hold(self, each: int) -> None:
        """Keep this many requests in flight at each application."""
        for agent in self.agents:
            host, _, port = agent.addresses["ingress"][0].rpartition(":")
            for _ in range(each):
                connection = socket.create_connection((host, int(port)), 20)
                connection.sendall(b"GET /slow HTTP/1.1\r\nHost: web\r\nX-Takes-S: 600\r\n\r\n")
                self.held.append(connection)

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        address = self.head.addresses["coordinator"][0]
        return pilotfish("scaling", *words, "--coordinator", address)

    def recommended(self, service: str, replicas: int) -> dict[str, Any]:
        """Wait for a new decision that recommends this many replicas, and return the service's status."""
        began = time.time()

        def look() -> Any:
            status, found = ask(self.head, "GET", f"/v1/scaling/{service}")
            return found if status == 200 and found["at"] > began and found["replicas"] == replicas else None

        try:
            found = wait_until(look, f"{replicas} replicas of {service} to be recommended", WAIT_S)
        except AssertionError:
            raise AssertionError(ask(self.head, "GET", f"/v1/scaling/{service}")) from None
        assert isinstance(found, dict)
        return found

    def served(self, what: str) -> str:
        """The address at which the coordinator serves this."""

        def look() -> str:
            told = [event for event in self.head.events if event.get("event") == "scaling_served"]
            return next((str(event["address"]) for event in told if event["what"] == what), "")

        return wait_until(look, f"{what} to be served", WAIT_S)

    def close(self) -> None:
        for connection in self.held:
            connection.close()
        for process in (*self.agents, self.head):
            process.kill()
        for owner in self.owners:
            owner.kill()
        self.kube.__exit__()


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    made = Stage(tmp_path_factory.mktemp("scaling"))
    try:
        made.start()
        made.hold(4)
        yield made
    finally:
        made.close()


def test_requests_in_flight_lead_to_a_recommendation_with_its_reasons(stage: Stage) -> None:
    said = stage.command("set", "web", "max_replicas=10", "metrics.in_flight=1", "start_up=30s")
    assert said.returncode == 0, said.stderr
    found = stage.recommended("web", 8)
    assert any(reason.startswith("in_flight: 4 on average, target 1") for reason in found["reasons"])
    assert found["current"] == 2 and found["history"][-1]["replicas"] == 8 and not found["history"][-1]["applied"]
    shown = stage.command("show", "web")
    assert "web: 2 replicas, 8 recommended (dry run)" in shown.stdout
    assert "2 → 8" in stage.command("history", "web").stdout
    assert "less than a day" in stage.command("plan", "web").stdout
    page = ask(stage.head, "GET", "/v1/audit")[1]
    assert {"scaling.policy", "scaling.decide"} <= {row["action"] for row in page["records"]}
    refused = stage.command("set", "web", "max_replicas=10", "min_replicas=20")
    assert refused.returncode == 1 and "min_replicas: found 20, expected at most max_replicas (10)" in refused.stderr
    assert stage.command("set", "web", "max_replicas=10").stderr == ""
    misspelt = stage.command("set", "wbe", "max_replicas=10")
    assert misspelt.returncode == 0 and "no agent reports a service 'wbe'; nearest: web" in misspelt.stderr
    assert stage.command("remove", "wbe").returncode == 0


def test_application_reports_a_custom_scaling_metric(stage: Stage) -> None:
    for agent in stage.agents:
        agent.post("/load", {"metrics": {"gpu": 0.9}, "ttl": "10m"})
    policy = {"max_replicas": 50, "metrics": [{"metric": "gpu", "value": 0.3}]}
    assert ask(stage.head, "PUT", "/v1/scaling/web", policy)[0] == 200
    stage.recommended("web", 6)


@pytest.mark.slow
def test_cpu_of_an_injected_pod_is_its_applications(stage: Stage) -> None:
    given = pod(container={"resources": {"requests": {"cpu": "500m"}}})
    environ = {one["name"]: one["value"] for one in agent_of(injected(given))["env"] if one["name"] == "POD_PILOTFISH_CAPACITY"}
    containers = [{"name": name, "usage": {"cpu": cpu, "memory": "9Mi"}} for name, cpu in (("web", "450000000n"), ("pilotfish", "3m"))]
    stage.kube.pod_metrics.append({"metadata": {"name": "busy-0"}, "containers": containers})
    config = {"agent": {"id": "busy-0.shop"}, "control": {**stage.agents[0].config["control"], "service": "busy"}}
    with AgentProcess(config, environ=environ | {"POD_NAME": "busy-0", "POD_NAMESPACE": "shop"}):
        assert (
            ask(stage.head, "PUT", "/v1/scaling/busy", {"max_replicas": 50, "metrics": [{"metric": "cpu", "value": 0.31, "of": "limit"}]})[
                0
            ]
            == 200
        )
        stage.recommended("busy", 3)
        ask(stage.head, "DELETE", "/v1/scaling/busy")


@pytest.mark.slow
def test_without_metrics_server_the_count_of_injected_pods_holds(stage: Stage) -> None:
    config = {"agent": {"id": "lone-0.unmetered"}, "control": {**stage.agents[0].config["control"], "service": "lone"}}
    environ = {"POD_NAMESPACE": "unmetered", "POD_PILOTFISH_CAPACITY": '{"cpu": 1, "memory": 1e9}', "PILOTFISH_MEMORY_LIMIT": "256MiB"}
    with AgentProcess(config, environ=environ):
        policy = {"max_replicas": 3, "metrics": [{"metric": "memory", "value": 0.001}]}
        assert ask(stage.head, "PUT", "/v1/scaling/lone", policy)[0] == 200
        wait_until(lambda: "memory: install metrics-server" in str(ask(stage.head, "GET", "/v1/scaling/lone")[1]), "the remedy")
        stage.recommended("lone", 1)
        ask(stage.head, "DELETE", "/v1/scaling/lone")


@pytest.mark.slow
def test_a_service_that_gets_only_health_checks_and_scrapes_sleeps(stage: Stage) -> None:
    control = {**stage.agents[0].config["control"], "service": "probed"}
    with ExitStack() as stack:
        server = stack.enter_context(Upstream(response()))
        config = {"control": control, "listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [server.address]}}
        ingress = stack.enter_context(AgentProcess({"agent": {"id": "probed-0"}, **config})).addresses["ingress"]
        service = {"hosts": ["*"], "endpoints": ingress, "health": {"path": "/ping", "interval": "100ms"}}
        config = {"agent": {"id": "prober"}, "control": {**control, "service": ""}, "services": {"probed": service}}
        caller = stack.enter_context(AgentProcess(config))
        policy = {"min_replicas": 0, "max_replicas": 3, "idle": "3s", "metrics": [{"metric": "in_flight", "value": 5}]}
        assert ask(stage.head, "PUT", "/v1/scaling/probed", policy)[0] == 200

        def replicas_after(path: str, user_agent: str) -> int:
            httpx.get(caller.url + path, headers={"User-Agent": user_agent}, trust_env=False)
            found = ask(stage.head, "GET", "/v1/scaling/probed")[1]
            return found["replicas"] if found["reasons"] else -1

        wait_until(lambda: replicas_after("/metrics", "Prometheus/3.5.0") == 0, "the service to sleep", interval_s=0.1)
        wait_until(lambda: replicas_after("/metrics", "Mozilla/5.0") == 1, "a user to wake it", interval_s=0.1)
        ask(stage.head, "DELETE", "/v1/scaling/probed")


def test_kubernetes_is_scaled_through_the_scale_subresource(stage: Stage) -> None:
    pools = [
        {"name": "fixed", "price_hour": 0.1},
        {"name": "spot", "price_hour": 0.03, "spot": True},
    ]
    kubernetes = {"namespace": "shop", "name": "web", "pools": {"spot": "web-spot"}}
    policy = {"max_replicas": 10, "metrics": [{"metric": "in_flight", "value": 1}], "pools": pools, "kubernetes": kubernetes}
    assert ask(stage.head, "PUT", "/v1/scaling/web", policy)[0] == 200
    found = stage.recommended("web", 8)
    assert stage.kube.replicas == {WEB: 2, SPOT: 0, BATCH: 1}, "a dry run changes nothing"
    assert found["pools"] == {"fixed": 4, "spot": 4} and found["price_hour"] == pytest.approx(0.52) and found["spot"] == 0.5
    assert ask(stage.head, "PUT", "/v1/scaling/web", {**policy, "apply": True})[0] == 200
    wait_until(lambda: (stage.kube.replicas[WEB], stage.kube.replicas[SPOT]) == (4, 4), "the deployments to be scaled", WAIT_S)
    assert not [refusal for refusal in stage.kube.wrong if "/pods" not in refusal]  # the coordinator does without those
    stage.kube.versions[WEB] += 1  # an external change, which the next read picks up
    stage.kube.replicas[WEB] = 3
    wait_until(lambda: stage.kube.replicas[WEB] == 4, "it to be set again", WAIT_S)


def test_busy_large_replicas_scale_out(stage: Stage) -> None:
    """Two replicas with the capacity of four from the first pool, at twice their target load."""
    pools = [{"name": "fixed", "price_hour": 0.1}, {"name": "large", "price_hour": 0.15, "capacity": 2}]
    kubernetes = {"namespace": "shop", "name": "web", "pools": {"large": "web-spot"}}
    policy = {"max_replicas": 10, "metrics": [{"metric": "in_flight", "value": 2}], "pools": pools, "kubernetes": kubernetes}
    assert ask(stage.head, "PUT", "/v1/scaling/web", policy)[0] == 200
    stage.kube.replicas.update({WEB: 0, SPOT: 2})
    found = wait_until(lambda: (row := stage.recommended("web", 8))["current"] == 4 and row, "the large ones to be seen", WAIT_S)
    assert found["pools"] == {"fixed": 0, "large": 4}


def test_a_custom_resource_is_scaled_in_the_version_that_has_it(stage: Stage) -> None:
    stage.kube.replicas[ROLLOUT], stage.kube.versions[ROLLOUT] = 2, 1
    kubernetes = {"namespace": "shop", "name": "web", "kind": "rollouts.argoproj.io"}
    policy = {"max_replicas": 10, "metrics": [{"metric": "in_flight", "value": 1}], "kubernetes": kubernetes, "apply": True}
    assert ask(stage.head, "PUT", "/v1/scaling/web", policy)[0] == 200
    wait_until(lambda: stage.kube.replicas[ROLLOUT] == 8, "the Rollout to be scaled", WAIT_S)


def test_a_policy_is_put_together_from_the_command_line(stage: Stage) -> None:
    first = stage.command("set", "shop", "max_replicas=3", "metrics.cpu=70%", "kubernetes.namespace=shop", "kubernetes.name=web")
    assert first.returncode == 0, first.stderr
    second = stage.command("set", "shop", "kubernetes.name=batch", "behavior.scale_down.stabilization_window=2m")
    assert second.returncode == 0, second.stderr
    policy = ask(stage.head, "GET", "/v1/scaling/shop")[1]["policy"]
    assert policy["metrics"] == [{"metric": "cpu", "value": 0.7, "of": "request"}]
    assert policy["behavior"]["scale_down"]["stabilization_window"] == 120.0
    assert (policy["kubernetes"]["namespace"], policy["kubernetes"]["name"]) == ("shop", "batch")
    assert stage.command("remove", "shop").returncode == 0


def test_unreadable_replicas_are_reported_and_unchanged(stage: Stage) -> None:
    assert ask(stage.head, "PUT", "/v1/scaling/lost", {"max_replicas": 3, "kubernetes": {"namespace": "shop", "name": "lost"}})[0] == 200
    told = wait_until(lambda: ask(stage.head, "GET", "/v1/scaling/lost")[1]["problem"], "the trouble to be told", WAIT_S)
    assert "404" in told and "deployments/lost/scale" in told
    assert "error: GET" in stage.command("show", "lost").stdout
    assert stage.command("remove", "lost").returncode == 0


@pytest.mark.slow
def test_idle_service_scales_to_zero_and_wakes(stage: Stage) -> None:
    control = {"coordinators": [stage.head.addresses["agents"][0]], "interval": "1s", "security": {"plaintext": True}}
    host = loopback_address()
    batch = {"hosts": ["batch"], "endpoints": [f"{host}:8080"]}  # unreachable, since no replica runs
    with AgentProcess({"agent": {"id": "caller"}, "control": control, "services": {"batch": batch}}) as caller:
        policy = {"min_replicas": 0, "max_replicas": 5, "idle": "2s", "apply": True, "kubernetes": {"namespace": "shop", "name": "batch"}}
        assert ask(stage.head, "PUT", "/v1/scaling/batch", policy)[0] == 200
        wait_until(lambda: stage.kube.replicas[BATCH] == 0, "it to be scaled to none", WAIT_S)

        def is_held() -> bool:
            with RawClient(caller.egress) as impatient:
                began = time.monotonic()
                refusal = impatient.get("/", "batch", "X-Request-Timeout-Ms: 200")
                return refusal.status >= 503 and time.monotonic() - began >= 0.19 and refusal.header("retry-after") == "1"

        wait_until(is_held, "the caller to hold requests until their deadline, and then ask for a retry", WAIT_S)
        served = {"batch": {"hosts": ["batch"], "endpoints": [stage.owners[0].address]}}
        with AgentProcess({"agent": {"id": "other"}, "control": control, "services": served}) as other, RawClient(other.egress) as client:
            wait_until(lambda: other.get("/status")["control"]["lease_s"], "its documents", WAIT_S)
            assert client.get("/", "batch").status == 200, "an endpoint that works is not waited for"
        with RawClient(caller.egress) as client:
            client.send(b"POST / HTTP/1.1\r\nHost: batch\r\nContent-Length: 2\r\n\r\nhi")
            wait_until(lambda: stage.kube.replicas[BATCH] == 1, "a request to wake it", WAIT_S)
            application = {"endpoints": [stage.owners[0].address]}
            replica = {"agent": {"id": "batch-0"}, "control": {**control, "service": "batch"}, "listen": {"ingress": f"{host}:8080"}}
            with AgentProcess({**replica, "application": application}):
                assert json.loads(client.reply("POST").body)["body"] == 2
        told = wait_until(lambda: ask(stage.head, "GET", "/v1/scaling/batch")[1]["history"][1:], "both to be remembered", WAIT_S)
        assert told[0]["reasons"][0].startswith("woken: ")
        wait_until(lambda: stage.head.metric("pilotfish_scaling_decisions_total", service="batch") >= 2, "both to be counted", WAIT_S)
    assert stage.command("remove", "batch").returncode == 0
    stage.kube.replicas[BATCH] = 1


def test_a_stock_hpa_reads_the_recommendation(stage: Stage) -> None:
    """Sends the HPA's queries as the API server forwards them."""
    assert ask(stage.head, "PUT", "/v1/scaling/web", {"max_replicas": 10, "metrics": [{"metric": "in_flight", "value": 1}]})[0] == 200
    stage.recommended("web", 8)
    address = stage.served("external_metrics")
    context = ssl.create_default_context(cafile=stage.own.certificate)
    with pytest.raises((urllib.error.URLError, ConnectionError, urllib.error.HTTPError)):
        urllib.request.urlopen(f"https://{address}/apis", context=context)
    context.load_cert_chain(*stage.asker)

    def get(path: str) -> Any:
        with urllib.request.urlopen(f"https://{address}{path}", context=context) as answer:
            return json.load(answer)

    group = "/apis/external.metrics.k8s.io/v1beta1"
    resources = get(group)
    assert (resources["kind"], resources["groupVersion"]) == ("APIResourceList", "external.metrics.k8s.io/v1beta1")
    assert {"name": "pilotfish_replicas", "namespaced": True}.items() <= resources["resources"][0].items()

    def value() -> Any:
        items = get(f"{group}/namespaces/shop/pilotfish_replicas?labelSelector=service%3Dweb")["items"]
        return items[0] if items[0]["value"] == "8" else None

    item = wait_until(value, "the HPA's metric", WAIT_S)
    assert item["metricName"] == "pilotfish_replicas" and item["metricLabels"] == {"service": "web"}
    with pytest.raises(urllib.error.HTTPError) as absent:
        get(f"{group}/namespaces/shop/pilotfish_replicas?labelSelector=service%3Dnobody")
    assert absent.value.code == 404 and json.load(absent.value)["kind"] == "Status"
    assert ask(stage.head, "PUT", "/v1/scaling/batch", {"max_replicas": 3, "metrics": [{"metric": "in_flight", "value": 1}]})[0] == 200

    def refusal() -> Any:
        """The error for a query without a selector, which would sum all services."""
        try:
            return get(f"{group}/namespaces/shop/pilotfish_replicas") and None
        except urllib.error.HTTPError as error:
            return json.load(error)

    assert (
        "expected a selector such as service=batch: there are 2 services"
        in wait_until(refusal, "the other service's decision", WAIT_S)["message"]
    )
    assert stage.command("remove", "batch").returncode == 0


def test_kubectl_finds_the_metrics(stage: Stage) -> None:
    """Uses the same discovery as the API server."""
    kubectl = shutil.which("kubectl")
    if kubectl is None:
        pytest.skip("kubectl is not installed")
    files = ["--certificate-authority", stage.own.certificate, "--client-certificate", stage.asker[0], "--client-key", stage.asker[1]]
    command = [kubectl, "--server", f"https://{stage.served('external_metrics')}", *files, "--cache-dir", f"{stage.folder}/kube"]
    found = subprocess.run([*command, "api-resources", "--api-group=external.metrics.k8s.io"], capture_output=True, text=True, check=False)
    assert found.returncode == 0 and "pilotfish_replicas" in found.stdout, found.stderr


def test_keda_reads_it_too(stage: Stage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Uses a client generated from KEDA's own interface."""
    protoc = pytest.importorskip("grpc_tools.protoc", reason="grpcio-tools is not installed")
    import grpc

    source = Path(__file__).resolve().parents[3] / "vectors" / "keda"
    words = ["protoc", f"-I{source}", f"--python_out={tmp_path}", f"--grpc_python_out={tmp_path}", f"{source}/externalscaler.proto"]
    assert protoc.main(words) == 0
    monkeypatch.syspath_prepend(tmp_path)
    import externalscaler_pb2 as messages  # type: ignore[import-not-found]
    import externalscaler_pb2_grpc as services  # type: ignore[import-not-found]

    assert ask(stage.head, "PUT", "/v1/scaling/web", {"max_replicas": 10, "metrics": [{"metric": "in_flight", "value": 1}]})[0] == 200
    stage.recommended("web", 8)
    read = [Path(path).read_bytes() for path in (stage.own.certificate, stage.asker.key, stage.asker.certificate)]
    with grpc.secure_channel(stage.served("keda"), grpc.ssl_channel_credentials(*read)) as channel:
        client = services.ExternalScalerStub(channel)
        asked = messages.ScaledObjectRef(name="web-object", namespace="shop", scalerMetadata={"service": "web"})
        assert client.IsActive(asked, timeout=30).result
        assert next(iter(client.StreamIsActive(asked, timeout=30))).result
        spec = client.GetMetricSpec(asked, timeout=30).metricSpecs[0]
        assert (spec.metricName, spec.targetSize, spec.targetSizeFloat) == ("pilotfish-replicas", 1, 1.0)
        found = client.GetMetrics(messages.GetMetricsRequest(scaledObjectRef=asked, metricName=spec.metricName), timeout=30)
        assert [(one.metricName, one.metricValue, one.metricValueFloat) for one in found.metricValues] == [("pilotfish-replicas", 8, 8.0)]
        with pytest.raises(grpc.RpcError) as unknown:
            client.IsActive(messages.ScaledObjectRef(name="nobody"), timeout=30)
        assert unknown.value.code() == grpc.StatusCode.NOT_FOUND
        assert client.GetMetricSpec(messages.ScaledObjectRef(name="nobody"), timeout=30).metricSpecs[0] == spec


class RecordingWebhook(ThreadingHTTPServer):
    """A webhook. `got`: headers and body of each call; the first `refusals` are answered with 503."""

    def __init__(self, refusals: int = 0) -> None:
        got = self.got = []  # type: list[tuple[Any, bytes]]

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                got.append((self.headers, self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response(503 if len(got) <= refusals else 204)
                self.end_headers()

            def log_message(self, *_: Any) -> None: ...

        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}/scale"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def replicas(self) -> list[int]:
        """The requested replica counts, in order."""
        return [json.loads(body)["replicas"] for _, body in self.got]


def test_webhook_is_sent_once_signed_and_retried(stage: Stage) -> None:
    with RecordingWebhook(refusals=1) as hook:
        policy = {"max_replicas": 9, "metrics": [{"metric": "in_flight", "value": 0.5}], "webhook": hook.url, "apply": True}
        assert ask(stage.head, "PUT", "/v1/scaling/web", policy)[0] == 200
        wait_until(lambda: len(hook.got) >= 2, "the webhook to be tried again", WAIT_S)
        wait_until(lambda: stage.recommended("web", 9)["history"][-1]["applied"], "it to be remembered", WAIT_S)
    headers, body = hook.got[1]
    assert headers["webhook-id"] == hook.got[0][0]["webhook-id"] and len(hook.got) == 2
    expected = signature(secret_of(SECRET), headers["webhook-id"], int(headers["webhook-timestamp"]), body)
    assert headers["webhook-signature"] == expected
    told = json.loads(body)
    assert (told["service"], told["before"], told["replicas"]) == ("web", 2, 9)


@pytest.mark.slow
def test_webhook_reports_dry_runs_and_reverted_demand(stage: Stage) -> None:
    def say(gpu: float) -> None:
        """Set the mean by changing one agent's load, so that no decision can fall between two reports."""
        for agent, load in zip(stage.agents, (2 * gpu - 0.3, 0.3), strict=True):
            agent.post("/load", {"metrics": {"gpu": load}, "ttl": "10m"})

    say(0.9)
    metrics, behavior = [{"metric": "gpu", "value": 0.3}], {"scale_down": {"stabilization_window": 0}}
    with RecordingWebhook() as hook:
        policy = {"max_replicas": 50, "metrics": metrics, "behavior": behavior, "webhook": hook.url}
        assert ask(stage.head, "PUT", "/v1/scaling/web", policy)[0] == 200
        stage.recommended("web", 6)
        stage.recommended("web", 6)
        assert not hook.got
        assert ask(stage.head, "PUT", "/v1/scaling/web", {**policy, "apply": True})[0] == 200
        wait_until(lambda: hook.replicas() == [6], "it to be told what is recommended", WAIT_S)
        say(0.3)
        wait_until(lambda: hook.replicas() == [6, 2], "it to be told that four are wanted no more", WAIT_S)
        stage.recommended("web", 2)
        assert hook.replicas() == [6, 2]


@pytest.mark.slow
def test_a_service_keeps_its_replicas_while_a_new_version_has_its_requests(stage: Stage) -> None:
    """Otherwise a rollback would send all traffic to the few remaining replicas."""
    for agent in stage.agents:
        agent.post("/load", {"metrics": {"gpu": 0.1}, "ttl": "10m"})
    behavior = {"scale_down": {"stabilization_window": 0, "reversal_window": 0}}
    policy = {"max_replicas": 50, "metrics": [{"metric": "gpu", "value": 0.3}], "behavior": behavior}
    control = {"coordinators": [stage.head.addresses["agents"][0]], "interval": "1s", "security": {"plaintext": True}}
    services = {"web": {"hosts": ["web"], "endpoints": ["127.0.0.1:1"]}, "web-2": {"endpoints": ["127.0.0.1:1"]}}
    with AgentProcess({"agent": {"id": "caller"}, "control": control, "services": services}):
        plan = {"to": "web-2", "steps": ["50%", "100%"]}
        wait_until(lambda: ask(stage.head, "PUT", "/v1/rollouts/web", plan)[0] == 200, "the rollout to begin", WAIT_S)
        assert ask(stage.head, "POST", "/v1/rollouts/web/next")[1]["share"] == 0.5
        for name in ("web", "web-2"):
            assert ask(stage.head, "PUT", f"/v1/scaling/{name}", policy)[0] == 200
        floor = "2 at least: web-2 has 50% of its requests, which may come back"
        wait_until(lambda: floor in stage.recommended("web", 2)["reasons"], "the lower load to be reported", WAIT_S)
        reasons = stage.recommended("web-2", 2)["history"][-1]["reasons"]
        assert "2 at least: up to 100% of the requests to web will shift here" in reasons
        assert ask(stage.head, "POST", "/v1/rollouts/web/back")[0] == 200
        stage.recommended("web", 1)
