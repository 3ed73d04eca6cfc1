"""An admission webhook that adds an idle `linkerd-proxy` to the pods that Linkerd would inject. The argument is its certificate and key."""

import base64
import json
import ssl
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

INJECT = "linkerd.io/inject"
PROXY = {
    "name": "linkerd-proxy",
    "image": "registry.example/orders:1",
    "command": ["sh", "-c", "trap 'exit 0' TERM; sleep infinity & wait"],
    "restartPolicy": "Always",
}


def is_wanted(request):
    namespace = json.loads(subprocess.check_output(["kubectl", "get", "namespace", request["namespace"], "--output=json"]))
    annotations = namespace["metadata"].get("annotations", {}) | request["object"]["metadata"].get("annotations", {})
    return annotations.get(INJECT) == "enabled"


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        review["response"] = {"uid": request["uid"], "allowed": True}
        if is_wanted(request):
            patch = [{"op": "add", "path": "/spec/initContainers", "value": [PROXY, *request["object"]["spec"].get("initContainers", ())]}]
            review["response"] |= {"patchType": "JSONPatch", "patch": base64.b64encode(json.dumps(patch).encode()).decode()}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(review).encode())


if __name__ == "__main__":
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[1])
    server = ThreadingHTTPServer(("127.0.0.1", 8443), Webhook)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()
