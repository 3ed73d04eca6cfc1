"""The probe listener runs the probes that a pod declares, and nothing else."""

import asyncio
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from aiohttp import ClientSession, TCPConnector, web
from aiohttp.test_utils import TestServer as LocalServer
from msgspec.structs import replace

from agent.fleet.kubernetes.declared_probes import METRICS_PATH, ProbeConfig, probe_config
from agent.fleet.kubernetes.probes import ProbeServer
from tests.fleet.unit.injector.test_pod import agent_of, injected, pod
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.tcp_server import split, tcp_server
from tests.harness.proxy.upstream import Upstream, response


def status(handler, declared, port, method="GET", path=None, headers=None):
    """Inject a pod with this probe, and send its listener a request: by default the kubelet's."""
    probe = {handler: {"port": 8080, **declared}, "timeoutSeconds": 30}
    spec = injected(pod({"mode": "transparent", "inbound-port": "8080"}, {"readinessProbe": probe}))
    path = path or spec["containers"][0]["readinessProbe"]["httpGet"]["path"]
    config = replace(probe_config(agent_of(spec)["command"][-1]), hosts=("127.0.0.1",), port=0, application_port=port)

    async def send():
        server = ProbeServer(config)
        url = f"http://127.0.0.1:{await server.start()}{path}"
        try:
            async with ClientSession() as session, session.request(method, url, headers=headers) as reply:
                return reply.status
        finally:
            await server.stop()

    return asyncio.run(send())


def test_only_the_declared_request_reaches_the_application():
    declared, key = {"path": "/ok?full=1", "httpHeaders": [{"name": "X-Key", "value": "$(k)"}]}, {"X-Key": "$(k)"}
    with Upstream(response("ok")) as app:
        for method, path, headers in (("POST", None, key), ("GET", "/orders", key), ("GET", "/ok?full=2", key), ("GET", None, {})):
            assert status("httpGet", declared, app.port, method, path, headers) == 403
        assert status("httpGet", declared, app.port, headers={**key, "X-User": "ann"}) == 200
        (request,) = app.requests
        assert (request.target, request.header("X-Key"), request.header("X-User")) == ("/ok?full=1", "$(k)", None)


def test_a_local_redirect_is_followed():
    with Upstream(lambda request: response("", 302, [("Location", "/b")]) if request.target == "/a" else response("", 500)) as app:
        assert status("httpGet", {"path": "/a"}, app.port) == 500


def test_a_tcp_probe_fails_until_the_application_listens():
    with socket.socket() as app:
        app.bind(("127.0.0.1", 0))
        assert status("tcpSocket", {}, app.getsockname()[1]) == 503
        app.listen()
        assert status("tcpSocket", {}, app.getsockname()[1]) == 200


@pytest.mark.parametrize(("service", "expected"), [("up", 200), ("down", 503)])
def test_a_grpc_probe_reports_the_serving_status(service, expected):
    check = grpc.unary_unary_rpc_method_handler(lambda request, _: b"\x08\1" if request == b"\n\2up" else b"\x08\2")
    with ThreadPoolExecutor(1) as pool:
        app = grpc.server(pool, [grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": check})])
        port = app.add_insecure_port("127.0.0.1:0")
        app.start()
        try:
            assert status("grpc", {"service": service}, port) == expected
        finally:
            app.stop(0).wait()


def test_an_https_probe_accepts_any_certificate(tmp_path):
    files = Authority().write(tmp_path, "spiffe://test/app")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    with socket.create_server(("127.0.0.1", 0)) as app, ThreadPoolExecutor(1) as pool:
        app.settimeout(30)
        result = pool.submit(status, "httpGet", {"scheme": "HTTPS", "path": "ok"}, app.getsockname()[1])
        with context.wrap_socket(app.accept()[0], server_side=True) as connection:
            assert connection.recv(4096).startswith(b"GET /ok ")
            connection.sendall(response("ok"))
        assert result.result() == 200


def test_metrics_are_relayed_whole():
    body = b"requests_total 1\n" * 10_000

    async def scrape(port):
        server = ProbeServer(ProbeConfig(("127.0.0.1",), 0, 0, (), f"{port}/stats"))
        url = f"http://127.0.0.1:{await server.start()}"
        try:
            async with ClientSession() as session, session.get(url + METRICS_PATH) as scraped, session.get(url + "/stats") as other:
                return await scraped.read(), other.status
        finally:
            await server.stop()

    def serve(connection):
        assert connection.recv(4096).startswith(b"GET /stats ")
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    with tcp_server(serve) as address:
        assert asyncio.run(scrape(split(address)[1])) == (body, 403)


def test_only_the_kubelet_runs_a_lifecycle_hook():
    manifest = pod({"inbound-port": "8080"}, {"lifecycle": {"preStop": {"httpGet": {"port": 8080, "path": "/quit"}}}})
    spec, other_pod = injected(manifest), injected(manifest)

    def headers_of(spec):
        return {one["name"]: one["value"] for one in spec["containers"][0]["lifecycle"]["preStop"]["httpGet"]["httpHeaders"]}

    async def get(url, source, headers):
        async with ClientSession(connector=TCPConnector(local_addr=(source, 0))) as session, session.get(url, headers=headers) as reply:
            return reply.status

    async def scenario(port):
        server = ProbeServer(replace(probe_config(agent_of(spec)["command"][-1]), hosts=("127.0.0.1",), port=0, application_port=port))
        url = f"http://127.0.0.1:{await server.start()}/quit"
        kubelet, neighbour = "127.0.0.2", "127.0.0.3"
        try:
            async with LocalServer(web.Application(middlewares=[server.kubelet.observe])) as health:
                await get(health.make_url("/metrics"), neighbour, {})
                for source in (kubelet, neighbour):
                    await get(health.make_url("/readyz"), source, {"User-Agent": "kube-probe/1.34"})
            calls = ((kubelet, {}), (kubelet, headers_of(other_pod)), (neighbour, headers_of(spec)), (kubelet, headers_of(spec)))
            return [await get(url, source, headers) for source, headers in calls]
        finally:
            await server.stop()

    with Upstream(response("ok")) as app:
        assert asyncio.run(scenario(app.port)) == [403, 403, 403, 200]
        (request,) = app.requests
        assert (request.target, request.header("X-Pilotfish-Hook")) == ("/quit", None)
