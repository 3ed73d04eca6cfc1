"""The chat service with no shards in any file: a real injector serves its Service's annotations from a mock API server."""

import httpx

from agent.core.pod_environment import SERVICES_VARIABLE
from agent.fleet.injector.constants import MTLS
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.chat_pods import ChatFleet, ChatPod
from tests.harness.kubernetes.discovery import run_injector
from tests.harness.kubernetes.injector import applied
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.net.addresses import loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.sidecars import identity
from tests.harness.state.sidecar import LoopThread
from tests.harness.wait import wait_until

KEY = "path:/rooms/{key}"
WEB = "/ns/front/sa/web"


class AnnotatedChat(ChatFleet):
    """The Services are `chat` and `chat-canary`, in `shop`. `post` and `socket` go through an injected caller.

    With `has_mtls`, the pods are strict, have their Service's name as their account, and admit only that caller.
    """

    SET = "chat.shop"

    def __init__(self, heads, folder, has_mtls=False):
        super().__init__(heads)
        self._authority = Authority() if has_mtls else None
        self._folder = folder
        self.ports = [{"port": 80, "targetPort": 15006}]

    def _start(self):
        self.thread = LoopThread()
        self.callback(self.thread.end)
        self.api = self.enter_context(WatchApi())
        self._cluster_ips = {name: loopback_address() for name in ("chat", "chat-canary")}
        self.annotate("chat-canary")
        self.annotate("chat")
        injector = self._injector = self.enter_context(run_injector(self._folder, self.api))
        server = f"http://{injector.event('ready')['discovery']}"
        self._discovery = {"server": server, "namespace": "shop", "timeout": "60s", "fallback_after": "60s"}
        config = {"agent": {"id": "caller"}, "control": self.control, "discovery": self._discovery, "egress": {"unmatched": "pass"}}
        self.caller = AgentProcess(config | self.identity("caller", WEB))
        self.callback(self.caller.start().kill)
        wait_until(lambda: self.caller.event("discovery connected"), "the discovery stream")
        self.http = self.enter_context(httpx.Client(base_url="http://chat", proxy=self.caller.url, timeout=60, trust_env=False))

    def identity(self, name, path, **settings):
        """An agent's section for mTLS, if any."""
        if self._authority is None:
            return {}
        return {"identity": identity(self._authority, self._folder / f"{name}-identity", path, **settings)}

    def annotate(self, service, **annotations):
        """Replace the Service's annotations."""
        metadata = {"annotations": {f"pilotfish.io/{name.replace('_', '-')}": text for name, text in annotations.items()}}
        spec = {"clusterIPs": [self._cluster_ips[service]], "ports": self.ports, "selector": {"app": service}}
        self.api.put("services", service, metadata, spec=spec)

    def add(self, name, service="chat", reaches_discovery=True, application=None):
        control = {**self.control, "directory": str(self._folder / name)}
        discovery = self._discovery if reaches_discovery else {**self._discovery, "server": f"http://{loopback_address()}:15445"}
        sections = self.identity(name, f"/ns/shop/sa/{service}", authorization={"rules": [{"callers": [WEB], "ports": [8080]}]})
        environ = self._admit(service)
        pod = ChatPod(name, "shop", control, self.thread, None, application, environ=environ, discovery=discovery, **sections)
        self.pods[name] = pod
        if sections:
            status = {"podIPs": [{"ip": pod.application.host}]}
            self.api.put("pods", name, {"labels": {MTLS: "true"}}, spec={"serviceAccountName": service, "containers": []}, status=status)
        self.callback(pod.application.exit)
        pod.application.listen()
        self.callback(pod.start().kill)
        if not reaches_discovery:
            return pod
        self._list(pod, service, is_ready=False)
        wait_until(lambda: name in [one["id"] for one in self._agents_that_report(f"{service}.shop")], "the pod to know its Service")
        self._list(pod, service, is_ready=True)
        return pod

    def _admit(self, service):
        """Return what the webhook tells a new pod's agent about its Services."""
        pod = {"metadata": {"labels": {"app": service}}, "spec": {"containers": [{"name": "chat"}]}}
        spec = applied(pod, self._injector.review(pod))["spec"]
        variables = (variable for one in (*spec.get("initContainers", ()), *spec["containers"]) for variable in one.get("env", ()))
        return {variable["name"]: variable["value"] for variable in variables if variable["name"] == SERVICES_VARIABLE}

    def _agents_that_report(self, service):
        return [one for one in self.call("GET", "/v1/agents") if service in one["sections"].get("declarations", {})]

    def _list(self, pod, service, is_ready):
        endpoint = {"addresses": [pod.application.host], "conditions": {"ready": is_ready}, "targetRef": {"name": pod.name}}
        labels = {"labels": {"kubernetes.io/service-name": service}}
        self.api.put("endpointslices", pod.name, labels, addressType="IPv4", ports=[{"port": 15006}], endpoints=[endpoint])

    def events(self):
        return [event["message"] for event in list(self.api.objects["events"].values())]

    def post_to(self, pod, room):
        """As a caller without a sidecar, which kube-proxy has sent to this pod."""
        response = httpx.post(f"http://{pod.application.host}:15006/rooms/{room}", content="hello", timeout=60, trust_env=False)
        return response.text if response.status_code == 200 else response.status_code
