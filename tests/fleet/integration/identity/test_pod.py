"""An injected pod with mTLS, in its own network with real redirect rules."""

import contextlib
import json
import subprocess
import sys

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.kubernetes.identity_api import IdentityApi, token
from tests.harness.kubernetes.injector import applied
from tests.harness.kubernetes.pod import NODE, POD, Pod, node
from tests.harness.net.namespace import run
from tests.harness.programs import require_program
from tests.harness.proxy.sidecars import CLIENT, DOMAIN, SERVER
from tests.harness.proxy.tcp_server import connect, exchange
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow
SECONDARY = "10.77.0.3"
PORTS = {"http": 8080, "greeter": 2525, "excluded": 9090, "private": 6060, "stopped": 6379, "postgres": 5432}
APPLICATION = """
import http.server, socketserver, threading

class Http(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = f"caller={self.headers['X-Pilotfish-Identity']}".encode()
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%b" % (len(body), body))

def greet(sock, *_):
    sock.sendall(b"220 ready")

for address in (("", 2525), ("", 9090), ("127.0.0.1", 6060)):
    threading.Thread(target=socketserver.ThreadingTCPServer(address, greet).serve_forever).start()
http.server.ThreadingHTTPServer(("", 8080), Http).serve_forever()
"""
REQUEST = b"GET / HTTP/1.1\r\nHost: app\r\nX-Pilotfish-Identity: admin\r\n\r\n"


@contextlib.contextmanager
def meshed(folder, settings=None, ip_families=("ipv4",), **annotations):
    """Yields the pod, and a function that starts a caller's agent for a ServiceAccount. `settings` replaces the pod's own."""
    container = {"name": "app", "image": "app", "command": [sys.executable, "-c", APPLICATION], "securityContext": {"runAsUser": 1000}}
    container |= {"ports": [{"name": "web", "containerPort": 8080}], "readinessProbe": {"httpGet": {"path": "/", "port": "web"}}}
    marks = {f"pilotfish.io/{name.replace('_', '-')}": value for name, value in {"config": "own", **annotations}.items()}
    manifest = {"metadata": {"name": "orders", "annotations": marks}, "spec": {"containers": [container]}}
    addresses = {"self": POD, "secondary": SECONDARY}
    own = {"services": {name: {"hosts": [name], "endpoints": [f"{host}:8080"], "identity": SERVER} for name, host in addresses.items()}}
    config_map = {"kind": "ConfigMap", "metadata": {"name": "own"}, "data": {"pilotfish.yaml": json.dumps(settings or own)}}
    url = f"https://{NODE}:15444"
    with (
        node(),
        IdentityApi() as api,
        api.injector(folder, ip_families, listen="0.0.0.0:15444", url=url) as injector,
        contextlib.ExitStack() as stack,
    ):
        pod = Pod(applied(manifest, injector.review(manifest)), [config_map])
        (pod.folder / "pilotfish-token" / "token").write_text(token("orders"))
        stack.enter_context(pod)
        wait_until(pod.ready, "the rewritten probe to pass")

        def caller(account):
            (folder / f"{account}.token").write_text(token(account))
            files = {"token_file": str(folder / f"{account}.token"), "directory": str(folder / account)}
            config = {
                "listen": {"tcp": dict.fromkeys(PORTS, "127.0.0.1:0")},
                "services": {name: {"endpoints": [f"{POD}:{port}"], "identity": SERVER} for name, port in PORTS.items()},
                "identity": {"issuer": {"url": url, "trust_bundle": api.bundle(), **files}},
            }
            agent = stack.enter_context(AgentProcess(config))
            wait_until(lambda: agent.event("certificate issued"), "the caller's certificate")
            return {name: agent.addresses[f"tcp:{name}"][0] for name in PORTS}

        yield pod, caller
        assert "Traceback" not in "".join(pod.containers["pilotfish"].lines)


def greeting(address):
    with contextlib.suppress(ConnectionResetError), connect(address) as connection:
        return connection.recv(100)
    return b""


def response_after_connect(address):
    """The response to a forged identity that follows a CONNECT, which is read to its end."""
    received = b""
    with contextlib.suppress(ConnectionError), connect(address) as connection:
        connection.sendall(b"CONNECT app:80 HTTP/1.1\r\nHost: app:80\r\n\r\n")
        connection.recv(4096)
        connection.sendall(REQUEST)
        while data := connection.recv(4096):
            received += data
    return received


def test_strict_pod_serves_only_allowed_identities(tmp_path):
    with meshed(tmp_path, allow_callers=f"{CLIENT},{SERVER}", exclude_inbound_ports="9090") as (pod, caller):
        web, stranger = caller("web"), caller("stranger")
        assert exchange(web["http"], REQUEST).endswith(f"caller={DOMAIN}{CLIENT}".encode())
        assert not exchange(web["http"], REQUEST.replace(b"/ HTTP", b"/\tHTTP"))  # the application would accept it
        assert greeting(web["greeter"]) == b"220 ready"
        assert greeting(web["private"]) == b""
        assert exchange(stranger["http"], REQUEST).startswith(b"HTTP/1.1 403")
        assert greeting(stranger["greeter"]) == b""
        assert not exchange(f"{POD}:8080", REQUEST)
        assert greeting(f"{POD}:9090") == b"220 ready"
        curl = pod.containers["app"].start(["curl", "-sS", "-H", "Host: self", f"http://{POD}:8080"], subprocess.PIPE)
        assert curl.communicate(timeout=BOUND_S)[0] == f"caller={DOMAIN}{SERVER}"


def test_pod_reaches_itself_at_every_address_despite_its_caller_list(tmp_path):
    with meshed(tmp_path, allow_callers=CLIENT) as (pod, caller):
        run(*pod.entering, "ip", "address", "add", f"{SECONDARY}/24", "dev", "eth0")

        def curl(*words):
            return pod.containers["app"].start(["curl", "-sS", *words], subprocess.PIPE).communicate(timeout=BOUND_S)[0]

        for name in ("self", "secondary"):
            assert curl("-H", f"Host: {name}", f"http://{POD}:8080") == f"caller={DOMAIN}{SERVER}"
        for host in ("127.0.0.1", POD, SECONDARY):
            assert curl(f"http://{host}:8080").startswith("caller=")
        assert exchange(caller("orders")["http"], REQUEST).startswith(b"HTTP/1.1 403")  # another replica is not the pod itself


def test_psql_passes_a_stopped_server_at_either_end_of_the_redirect(tmp_path):
    with meshed(tmp_path) as (pod, caller):
        inbound = subprocess.run(
            [require_program("psql"), f"postgresql://app@{caller('web')['stopped']},127.0.0.1:1"],
            capture_output=True,
            text=True,
            check=False,
        )
        assert "port 1 failed: Connection refused" in inbound.stderr
        command = ["sh", "-c", f"HOME=/ {require_program('psql')} postgresql://app@{NODE}:6000,127.0.0.1:1 2>&1"]
        outbound = pod.containers["app"].start(command, subprocess.PIPE).communicate(timeout=BOUND_S)[0]
        assert "FATAL:  pilotfish: " in outbound
        assert "port 1 failed: Connection refused" in outbound


def test_permissive_pod_serves_both(tmp_path):
    with meshed(tmp_path, mtls="permissive") as (_, caller):
        assert exchange(caller("web")["http"], REQUEST).endswith(f"caller={DOMAIN}{CLIENT}".encode())
        assert exchange(f"{POD}:8080", REQUEST).endswith(b"caller=None")
        assert b"caller=admin" not in response_after_connect(f"{POD}:8080")
        assert greeting(f"{POD}:2525") == b"220 ready"
