"""An application sees a remote peer's forwarding headers unchanged, and not as if a local proxy had sent them."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net.namespace import own_network
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import response

PRIVATE, PUBLIC = "10.0.0.5", "11.0.0.5"
"""Both exist only on the loopback interface of the test's own network namespace."""
CLAIMS = ("X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: https")


class Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.wfile.write(response(f"{self.client_address[0]}|{self.headers['X-Forwarded-For']}|{self.headers['X-Forwarded-Proto']}"))


@pytest.mark.parametrize("is_cached", [False, True])
def test_the_application_can_tell_claims_from_facts(is_cached):
    with own_network(f"{PRIVATE}/32", f"{PUBLIC}/32"), ThreadingHTTPServer(("127.0.0.1", 0), Application) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        application = {"endpoints": [f"127.0.0.1:{server.server_port}"], "cache": {"enabled": is_cached}}
        services = {"peer": {"hosts": ["peer"], "endpoints": [f"{PRIVATE}:15006"]}}
        try:
            with AgentProcess({"listen": {"ingress": "0.0.0.0:15006"}, "application": application, "services": services}) as agent:
                for address, claims, expected in [
                    ((PRIVATE, 15006), CLAIMS, f"{PRIVATE}|192.0.2.1|https"),
                    ((PRIVATE, 15006), (), f"127.0.0.1|{PRIVATE}|http"),
                    ((PUBLIC, 15006), CLAIMS, f"127.0.0.1|192.0.2.1, {PUBLIC}|http"),
                    (("127.0.0.1", 15006), CLAIMS, "127.0.0.1|192.0.2.1|https"),
                    (agent.egress, CLAIMS, f"{PRIVATE}|192.0.2.1|https"),
                    (agent.egress, (), f"127.0.0.1|{PRIVATE}|http"),
                ]:
                    with RawClient(address) as client:
                        assert client.get("/", "peer", *claims).body.decode() == expected
        finally:
            server.shutdown()
