"""A real API server, controller manager and coordinator on loopback. The kubelet, metrics-server and the pods are modelled."""

import asyncio
import json
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from agent.core.host_port import host_and_port
from agent.fleet.control.client import ControlClient, Identity
from agent.runtime.log import Logger
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.net import host_certificate

PODS = "/api/v1/namespaces/shop/pods"
DEPLOYMENTS = "/apis/apps/v1/namespaces/shop/deployments"
AUTOSCALERS = "/apis/autoscaling/v2/namespaces/shop/horizontalpodautoscalers"
METRICS = "metrics.k8s.io/v1beta1"
WINDOW_S = 15
"""Of metrics-server's samples, and the HPA's default period."""
SIDECAR_CPU = 0.02
"""What an agent reports of its own use."""


class Cores(NamedTuple):
    """A container's CPU request and limit. 0 is none."""

    request: float = 1.0
    limit: float = 1.0

    def pod_spec(self) -> dict[str, Any]:
        resources = {kind: {"cpu": str(cores)} for kind, cores in (("requests", self.request), ("limits", self.limit)) if cores}
        return {"nodeName": "node", "containers": [{"name": "app", "image": "app", "resources": resources}]}


ONE_CORE = Cores()


def timestamp(at: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at))


@dataclass
class Sample:
    app: str
    cores: float
    at: float = field(default_factory=time.time)


class Cluster(AsyncExitStack):
    """`programs` holds kube-apiserver and kube-controller-manager. `samples` is what metrics-server has, by pod."""

    def __init__(self, programs: Path, controllers: str) -> None:
        super().__init__()
        self._programs = programs
        self._controllers = controllers
        self.samples: dict[str, Sample] = {}

    async def start(self, *, has_metrics_server: bool = True) -> None:
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="pilotfish-hpa-")))
        self._tls = host_certificate.write(self._folder, "api")
        context = ssl.create_default_context(cafile=self._tls.certificate)
        self._http = await self.enter_async_context(
            aiohttp.ClientSession(headers={"Authorization": "Bearer admin"}, connector=aiohttp.TCPConnector(ssl=context))
        )
        await self._start_api_server()
        if has_metrics_server:
            await self._serve_metrics()
        self._start_controllers()
        (self._folder / "token").write_text("admin")
        api = {"server": self._url, "token_file": str(self._folder / "token"), "authorities": self._tls.certificate}
        self._coordinator = self.enter_context(CoordinatorProcess({"scaling": {"kubernetes": api}}))

    def _spawn(self, command: str) -> None:
        words = command.split()
        with (self._folder / f"{Path(words[0]).name}.log").open("w") as log:
            process = subprocess.Popen(words, cwd=self._folder, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)

    async def _start_api_server(self) -> None:
        etcd, peer, port = f"http://127.0.0.1:{_free_port()}", f"http://127.0.0.1:{_free_port()}", _free_port()
        self._url = f"https://127.0.0.1:{port}"
        key = rsa.generate_private_key(65537, 2048)
        (self._folder / "sa.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
        (self._folder / "tokens").write_text('admin,admin,1,"system:masters"\n')
        self._spawn(
            f"etcd --data-dir=etcd --unsafe-no-fsync --listen-peer-urls={peer} --listen-client-urls={etcd} --advertise-client-urls={etcd}"
        )
        self._spawn(
            f"""{self._programs}/kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1
            --secure-port={port} --endpoint-reconciler-type=none --tls-cert-file={self._tls.certificate}
            --tls-private-key-file={self._tls.key} --token-auth-file=tokens --authorization-mode=RBAC
            --service-cluster-ip-range=127.96.0.0/24 --service-account-issuer=https://localhost --service-account-key-file=sa.key
            --service-account-signing-key-file=sa.key --disable-admission-plugins=ServiceAccount"""
        )
        await _retry(lambda: self.call("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}}))

    def _start_controllers(self) -> None:
        kubeconfig = {
            "current-context": "here",
            "clusters": [{"name": "here", "cluster": {"server": self._url, "certificate-authority": self._tls.certificate}}],
            "users": [{"name": "admin", "user": {"token": "admin"}}],
            "contexts": [{"name": "here", "context": {"cluster": "here", "user": "admin"}}],
        }
        (self._folder / "kubeconfig").write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **kubeconfig}))
        self._spawn(
            f"""{self._programs}/kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
            --kube-api-qps=200 --kube-api-burst=400 --controllers={self._controllers}"""
        )

    async def _serve_metrics(self) -> None:
        application = web.Application()
        application.router.add_get(f"/apis/{METRICS}", _metrics_resources)
        application.router.add_get(f"/apis/{METRICS}/namespaces/shop/pods", self._pod_metrics)
        runner = web.AppRunner(application, shutdown_timeout=0.1)
        await runner.setup()
        self.push_async_callback(runner.cleanup)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*self._tls)
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
        service = {"metadata": {"name": "metrics"}, "spec": {"type": "ExternalName", "externalName": "localhost"}}
        await self.call("POST", "/api/v1/namespaces/shop/services", service)
        spec = {
            "group": "metrics.k8s.io",
            "version": "v1beta1",
            "insecureSkipTLSVerify": True,
            "service": {"namespace": "shop", "name": "metrics", "port": runner.addresses[0][1]},
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
        }
        await self.call(
            "POST", "/apis/apiregistration.k8s.io/v1/apiservices", {"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": spec}
        )
        await _retry(lambda: self.call("GET", f"/apis/{METRICS}/namespaces/shop/pods"))

    async def _pod_metrics(self, request: web.Request) -> web.Response:
        selector = request.query.get("labelSelector", "")
        items = [
            {
                "metadata": {"name": name, "namespace": "shop"},
                "timestamp": timestamp(sample.at),
                "window": f"{WINDOW_S}s",
                "containers": [{"name": "app", "usage": {"cpu": f"{round(1000 * sample.cores)}m"}}],
            }
            for name, sample in self.samples.items()
            if selector in ("", f"app={sample.app}")
        ]
        return web.json_response({"apiVersion": METRICS, "kind": "PodMetricsList", "metadata": {}, "items": items})

    async def call(self, method: str, path: str, body: Any = None) -> Any:
        headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        async with self._http.request(method, self._url + path, json=body, headers=headers, raise_for_status=True) as response:
            return await response.json()

    async def coordinator(self, method: str, path: str, body: Any = None) -> Any:
        status, found = await asyncio.to_thread(ask, self._coordinator, method, path, body)
        assert status == 200, found
        return found

    async def deploy(self, app: str, replicas: int, cores: Cores = ONE_CORE) -> None:
        template = {"metadata": {"labels": {"app": app}}, "spec": cores.pod_spec()}
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": template}
        await self.call("POST", DEPLOYMENTS, {"metadata": {"name": app}, "spec": spec})

    async def add_hpa(self, app: str, target: float, replicas_max: int, **more: Any) -> None:
        metric = {
            "type": "Resource",
            "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": round(100 * target)}},
        }
        scaled = {"apiVersion": "apps/v1", "kind": "Deployment", "name": app}
        spec = {"scaleTargetRef": scaled, "maxReplicas": replicas_max, "metrics": [metric], **more}
        await self.call("POST", AUTOSCALERS, {"metadata": {"name": app}, "spec": spec})

    async def set_running(self, pod: str, started_at: float, since: float, *, is_ready: bool) -> None:
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": timestamp(since)}
        status = {"phase": "Running", "startTime": timestamp(started_at), "conditions": [condition]}
        await self.call("PATCH", f"{PODS}/{pod}/status", {"status": status})

    def start_agent(self, pod: str, app: str, metrics: Callable[[], dict[str, float]] = dict, capacity: float = 1.0) -> ControlClient:
        """Connect an injected sidecar's control stream. Its application has no health check, so only Kubernetes knows its readiness."""
        address = host_and_port(self._coordinator.addresses["agents"][0])
        client = ControlClient(Identity(f"{pod}.shop", "", "", "", time.time()), lambda: [address], lambda: 5.0, Logger("error"))
        own = {"cpu": SIDECAR_CPU, "cpu_capacity": capacity}
        client.report("replica", lambda: {"service": app, "namespace": "shop", "pod": pod, "metrics": {**own, **metrics()}})
        client.start({})
        self.push_async_callback(client.stop)
        return client


async def _metrics_resources(request: web.Request) -> web.Response:
    pods = {"name": "pods", "singularName": "", "namespaced": True, "kind": "PodMetrics", "verbs": ["get", "list"]}
    return web.json_response({"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": METRICS, "resources": [pods]})


async def _retry(call: Callable[[], Awaitable[Any]]) -> None:
    deadline = time.monotonic() + 60
    while True:
        try:
            await call()
            return
        except aiohttp.ClientError:
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(0.5)


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port: int = listener.getsockname()[1]
        return port
