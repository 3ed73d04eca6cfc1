"""Runs in the node in place of metrics-server: serves the real kubelet's container statistics as `metrics.k8s.io/v1beta1`."""

import json
import ssl
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

PORT = 4443
GROUP = "metrics.k8s.io/v1beta1"
PODS = {"name": "pods", "singularName": "", "namespaced": True, "kind": "PodMetrics", "verbs": ["list"]}


def read_kubelet():
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # the node's kubelet signs its own certificate
    context.load_cert_chain("/state/k8s/admin.crt", "/state/k8s/admin.key")
    with urlopen("https://127.0.0.1:10250/stats/summary?only_cpu_and_memory=true", context=context, timeout=10) as response:
        return json.load(response)["pods"]


def pod_metrics(namespace):
    for pod in read_kubelet():
        containers = [one for one in pod.get("containers") or () if "usageNanoCores" in one.get("cpu", {}) and "memory" in one]
        if pod["podRef"]["namespace"] == namespace and containers:
            yield {
                "metadata": {"name": pod["podRef"]["name"], "namespace": namespace},
                "timestamp": min(one["memory"]["time"] for one in containers),
                "containers": [{"name": one["name"], "usage": usage(one)} for one in containers],
            }


def usage(container):
    return {"cpu": f"{container['cpu']['usageNanoCores']}n", "memory": f"{container['memory']['workingSetBytes'] // 1024}Ki"}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        match self.path.partition("?")[0].removeprefix(f"/apis/{GROUP}").split("/"):
            case [""]:
                body = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": GROUP, "resources": [PODS]}
            case ["", "namespaces", namespace, "pods"]:
                body = {"kind": "PodMetricsList", "apiVersion": GROUP, "metadata": {}, "items": list(pod_metrics(namespace))}
            case _:
                self.send_error(404)
                return
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("/state/k8s/api.crt", "/state/k8s/api.key")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.serve_forever()
