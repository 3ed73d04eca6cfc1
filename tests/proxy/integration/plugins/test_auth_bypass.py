"""Neither passthrough nor request trailers get around the `auth` plugin."""

import subprocess
import sys
from http.client import HTTPConnection

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.proxy.integration.plugins.test_smoke_bundled import ANN, auth, running

REMOTE = "192.0.2.1"
NAMESPACE = f"unshare -rn sh -c 'ip link set lo up && ip addr add {REMOTE}/32 dev lo && %s'"


def test_trailers_cannot_supply_an_identity():
    with running(auth()) as (upstream, agent), RawClient(agent.egress) as client:
        client.send(f"POST / HTTP/1.1\r\nHost: x\r\nX-Api-Key: {ANN}\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
        client.send(b"0\r\nX-User: bob\r\nX-Forwarded-For: a\r\nX-Sum: 1\r\n\r\n")
        assert client.reply("POST").status == 200
        assert upstream.requests[0].body == b"0\r\nX-Sum: 1\r\n\r\n"


def test_remote_clients_cannot_pass_through_to_the_application():
    if subprocess.run(NAMESPACE % "true", shell=True, check=False).returncode:
        pytest.skip("needs ip and unprivileged network namespaces")
    subprocess.run(NAMESPACE % f"{sys.executable} -m tests.proxy.integration.plugins.test_auth_bypass", shell=True, check=True, timeout=120)


def check_passthrough(pinned):
    def status(source, method, target):
        connection = HTTPConnection(*agent.egress, timeout=30, source_address=(source, 0))
        connection.request(method, target)
        return connection.getresponse().status

    with Upstream(lambda _: response("ok")) as application, Upstream(lambda _: response("ok")) as other:
        config = {
            "listen": {"ingress": "127.0.0.1:0"},
            "application": {"endpoints": [application.address]},
            "egress": {"unmatched": "pass", "pin_connections": pinned},
        }
        with AgentProcess(config) as agent:
            for host in ("127.0.0.1", "localhost", "127.1", "0.0.0.0"):
                authority = application.address.replace("127.0.0.1", host)
                assert status("127.0.0.1", "GET", f"http://{authority}/") == 200
                assert status(REMOTE, "GET", f"http://{authority}/") == 503
                assert status(REMOTE, "CONNECT", authority) == 503
            assert len(application.requests) == 4
            assert status(REMOTE, "GET", f"http://{other.address}/") == 200


if __name__ == "__main__":
    check_passthrough(pinned=True)
    check_passthrough(pinned=False)
