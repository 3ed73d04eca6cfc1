"""Test workloads, and calls from inside their pods."""

import contextlib
import json
import shlex
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path

from tests.across.containers.chart.kubernetes import get, kubectl, wait
from tests.across.containers.cluster import FULL, pod
from tests.across.containers.shell import NODE, eventually, run
from tests.harness.kubernetes import workload

WORKLOAD = ["python", "-u", "-c", Path(workload.__file__).read_text()]
IDLE = {"image": FULL, "command": ["sh", "-c", "trap exit TERM; sleep infinity & wait"]}
PROBE = {"periodSeconds": 2, "timeoutSeconds": 10}
SERVER = {
    "image": FULL,
    "command": [*WORKLOAD, "serve"],
    "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
    "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}, **PROBE},
}
REQUEST = """
import sys, urllib.request as http
method, url, token, body = sys.argv[1:]
headers = {"Content-Type": "application/json", **({"Authorization": f"Bearer {token}"} if token else {})}
request = http.Request(url, body.encode() or None, headers, method=method)
print(http.build_opener(http.ProxyHandler({})).open(request, timeout=60).read().decode())
"""


def deployment(name, container, replicas=1, annotations=None, **spec):
    """A Deployment and its ServiceAccount."""
    template = pod(name, container, annotations, serviceAccountName=name, terminationGracePeriodSeconds=30, **spec)
    del template["metadata"]["name"]
    spec = {
        "replicas": replicas,
        "selector": {"matchLabels": {"app": name}},
        "template": {key: template[key] for key in ("metadata", "spec")},
    }
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec},
    ]


def service(name, app, ports=((80, 8080), (9000, 9000)), annotations=None, **spec):
    spec |= {"selector": {"app": app}, "ports": [{"name": f"p{port}", "port": port, "targetPort": target} for port, target in ports]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "annotations": annotations or {}}, "spec": spec}


@dataclass(frozen=True)
class Pod:
    namespace: str
    name: str
    ip: str | None
    container: str
    """The first one, in which commands run."""
    ready: bool

    def _exec(self, *command):
        return ["kubectl", "-n", self.namespace, "exec", "-i", self.name, "-c", self.container, "--", *command]

    def output(self, *command):
        return run(shlex.join(self._exec(*command)))

    def log(self, container):
        return kubectl(f"-n {self.namespace} logs {self.name} -c {container}")

    def request(self, port, path, method="GET", body=None, token=""):
        """Repeat a request to the pod's loopback until it succeeds, and return its JSON."""
        arguments = (method, f"http://127.0.0.1:{port}{path}", token, json.dumps(body) if body else "")
        return json.loads(eventually(shlex.join(self._exec("python", "-c", REQUEST, *arguments))).strip() or "null")

    def admin(self, path):
        return self.request(15020, path)

    def call(self, kind, target, count=1):
        return [json.loads(line) for line in self.output(*WORKLOAD, kind, target, str(count)).splitlines()]

    @contextlib.contextmanager
    def load(self, kind, target):
        """Calls continuously, and yields the growing list of results."""
        process = subprocess.Popen([NODE, "exec", *self._exec(*WORKLOAD, kind, target, "0")], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        results = []

        def read():
            for line in process.stdout:
                results.append(json.loads(line))

        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield wait(lambda: results, "the first call")
        finally:
            process.stdin.close()
            reader.join()
        assert process.wait() == 0


def pods(namespace, prefix):
    """The pods with this name prefix, including those that are terminating."""
    found = []
    for one in get(f"pods -n {namespace}")["items"]:
        name, status = one["metadata"]["name"], one["status"]
        if name.startswith(prefix) and status["phase"] in ("Pending", "Running"):
            ready = any(condition["type"] == "Ready" and condition["status"] == "True" for condition in status.get("conditions", ()))
            found.append(Pod(namespace, name, status.get("podIP"), one["spec"]["containers"][0]["name"], ready))
    return found


def injectors():
    return pods("pilotfish", "pilotfish-injector")


def names(some_pods):
    return {one.name for one in some_pods}


def served_by(results):
    assert [result for result in results if "error" in result] == []
    return {result["pod"] for result in results}
