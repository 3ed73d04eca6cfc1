"""TLS origination and termination."""

import contextlib
import ssl
from pathlib import Path

import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net import host_certificate
from tests.harness.proxy.tcp_server import connect, exchange, read_all, split, tcp_server
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.xdist_group("tls")


def https_server(files, clients=None):
    """Responds with the SNI and the request, and closes without close_notify."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    context.sni_callback = lambda sock, name, _: setattr(sock, "sni", name)
    if clients:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(clients)

    def handle(connection):
        with context.wrap_socket(connection, server_side=True) as tls:
            tls.sendall(response(f"sni={tls.sni} ".encode() + tls.recv(65_536), length=False))

    return tcp_server(handle)


@pytest.fixture(scope="module")
def origin(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    server, client, rotating = (host_certificate.write(folder, name) for name in ("server", "client", "rotating"))
    with https_server(server) as public, https_server(server, client.certificate) as private:
        services = {
            "system": {"endpoints": [f"https://localhost:{split(public)[1]}"]},
            "given": {"endpoints": [public], "tls": {"authorities": server.certificate, "server_name": "localhost"}},
            "untrusted": {"endpoints": [public], "tls": {"authorities": client.certificate}},
            "misnamed": {"endpoints": [public], "tls": {"server_name": "other.example"}},
            "missing": {"endpoints": [public], "tls": {"authorities": str(folder / "absent.pem")}},
            "rotating": {"endpoints": [private], "tls": rotating._asdict()},
        }
        config = {"services": {name: {"hosts": [name], **service} for name, service in services.items()}}
        with (
            AgentProcess(config, environ={"SSL_CERT_FILE": server.certificate}) as agent,
            httpx.Client(proxy=agent.url, verify=False, trust_env=False, timeout=BOUND_S) as http,
        ):
            yield http, folder, split(public)[1]


def test_https_endpoint_sets_sni_and_host(origin):
    http, _, port = origin
    assert http.get("http://system/v1").text.startswith(f"sni=localhost GET /v1 HTTP/1.1\r\nHost: localhost:{port}\r\n")


def test_tls_block_keeps_the_host(origin):
    assert origin[0].get("http://given/").text.startswith("sni=localhost GET / HTTP/1.1\r\nHost: given\r\n")


def test_connect_tunnel_is_not_encrypted_twice(origin):
    assert origin[0].get("https://system/").text.startswith("sni=system GET /")


@pytest.mark.parametrize(
    ("service", "reason"), [("untrusted", "verify failed"), ("misnamed", "Hostname mismatch"), ("missing", "cannot read the TLS files")]
)
def test_unverified_server_is_refused(origin, service, reason):
    assert reason in origin[0].get(f"http://{service}/").json()["detail"]


def test_client_certificate_reloads(origin):
    http, folder, _ = origin
    refused = http.get("http://rotating/")
    assert refused.is_server_error
    for suffix in ("pem", "key"):
        (folder / f"client.{suffix}").replace(folder / f"rotating.{suffix}")
    wait_until(lambda: http.get("http://rotating/").is_success, "the new client certificate")


def test_termination_reloads_without_dropping_connections(tmp_path):
    files = host_certificate.write(tmp_path, "server")
    request = b"GET / HTTP/1.1\r\nHost: app\r\nConnection: close\r\n\r\n"
    listen = {"ingress": "127.0.0.1:0", "tls": files._asdict()}
    with Upstream() as app, AgentProcess({"listen": listen, "application": {"endpoints": [app.address]}}) as agent:
        address = agent.addresses["ingress"][0]

        def secure():
            context = ssl.create_default_context(cafile=files.certificate)
            return context.wrap_socket(connect(address), server_hostname="localhost")

        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(secure())]
            Path(files.key).write_text("half written")
            wait_until(lambda: agent.event("certificates_unreadable"), "the bad key to be reported")
            connections.append(stack.enter_context(secure()))
            host_certificate.write(tmp_path, "server")
            connections.append(stack.enter_context(wait_until(secure, "the new certificate")))
            for connection in connections:
                connection.sendall(request)
                assert read_all(connection).startswith(b"HTTP/1.1 200")
        assert not exchange(address, request)
        assert [b"X-Forwarded-Proto: https\r\n" in seen.head for seen in app.requests] == [True] * 3


def test_http2_and_health_checks_over_tls_with_client_certificates(tmp_path):
    server, client = (host_certificate.write(tmp_path, name) for name in ("server", "client"))
    listen = {"ingress": "127.0.0.1:0", "tls": {**server._asdict(), "authorities": client.certificate}}
    with Upstream() as app, AgentProcess({"listen": listen, "application": {"endpoints": [app.address], "protocol": "http1"}}) as inbound:
        anonymous = {"hosts": ["anonymous"], "endpoints": inbound.addresses["ingress"], "tls": {"authorities": server.certificate}}
        known = {**anonymous, "hosts": ["known"], "protocol": "http2", "health": {"path": "/health", "interval": "100ms"}}
        known["tls"] = {**anonymous["tls"], **client._asdict()}
        with (
            AgentProcess({"services": {"anonymous": anonymous, "known": known}}) as agent,
            httpx.Client(proxy=agent.url, verify=False, trust_env=False, timeout=BOUND_S) as http,
        ):
            assert http.get("http://known/").text == "ok"
            assert http.get("http://anonymous/").is_server_error
            wait_until(lambda: any(seen.head.startswith(b"GET /health") for seen in app.requests), "a health check")
