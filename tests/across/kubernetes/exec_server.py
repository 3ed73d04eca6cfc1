"""The kubelet's endpoint for `kubectl exec`, without standard input or a terminal."""

import contextlib
import json
import ssl
import subprocess
import threading
from urllib.parse import parse_qs, urlsplit

from websockets.sync.server import serve

PORT = 10250
STDOUT, STDERR, STATUS = b"\1", b"\2", b"\3"


@contextlib.contextmanager
def exec_server(cluster, node):
    def handle(socket):
        url = urlsplit(socket.request.path)
        namespace, name, container = url.path.split("/")[2:]
        (pod,) = [pod for pod in node.pods(namespace, name) if pod.metadata["name"] == name]
        command = parse_qs(url.query, keep_blank_values=True)["command"]
        process = pod.execute(container, command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=False)
        for channel, data in zip((STDOUT, STDERR), process.communicate(), strict=True):
            socket.send(channel + data)
        causes = [{"reason": "ExitCode", "message": str(process.returncode)}]
        failure = {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": causes}}
        socket.send(STATUS + json.dumps(failure if process.returncode else {"status": "Success"}).encode())

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cluster.folder / "api.crt", cluster.folder / "api.key")
    options = {"subprotocols": ["v5.channel.k8s.io"], "open_timeout": None, "ping_interval": None}
    with serve(handle, cluster.node_ip, PORT, ssl=context, **options) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        status = {"addresses": [{"type": "InternalIP", "address": cluster.node_ip}], "daemonEndpoints": {"kubeletEndpoint": {"Port": PORT}}}
        cluster.patch("/api/v1/nodes/node/status", {"status": status})
        yield
