"""mTLS and authorization between real agents with certificates from files."""

import shutil
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.sidecars import CLIENT, DOMAIN, SERVER, identity, sidecars
from tests.harness.proxy.tcp_server import connect, echo, exchange, tcp_server
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.xdist_group("mtls")
HEADER = "X-Pilotfish-Identity"


def report_caller(request):
    lines = [line.partition(b": ")[2] for line in request.head.split(b"\r\n") if b"identity" in line.partition(b":")[0].lower()]
    cached = [("Cache-Control", "max-age=600")] if b"/cached" in request.head else []
    return response(b",".join(lines), headers=cached)


def configure(agent, **settings):
    agent.write({**agent.config, "identity": {**agent.config["identity"], "mode": "strict", "authorization": None, **settings}})
    agent.post("/reload")


def fetch(url, method="GET", verify=False, **options):
    return httpx.request(method, url, trust_env=False, timeout=BOUND_S, verify=verify, **options)


def ingress(server, scheme="http"):
    return f"{scheme}://{server.addresses['ingress'][0]}"


@pytest.fixture(scope="module")
def running():
    with Upstream(report_caller) as app, sidecars(app.address) as (client, server):
        server.config["application"]["cache"] = {"enabled": True}
        yield client, server


@pytest.fixture
def pair(running):
    configure(running[1])
    return running


@pytest.mark.parametrize("headers", [{}, {HEADER: "admin"}, {"x_pilotfish_identity": "admin"}, {"Connection": HEADER}])
def test_application_sees_only_the_verified_identity(pair, headers):
    client, _ = pair
    for url in (client.url, f"http://{client.addresses['tcp:app'][0]}"):
        assert fetch(url, headers=headers).text == DOMAIN + CLIENT


def test_strict_refuses_plaintext(pair):
    _, server = pair
    with pytest.raises(httpx.TransportError):
        fetch(ingress(server))
    wait_until(lambda: (server.event("access denied") or {}).get("reason") == "plaintext", "the denial in the log")


def test_permissive_keeps_callers_apart(pair):
    client, server = pair
    configure(server, mode="permissive")
    headers = {"Host": "app", HEADER: DOMAIN + CLIENT}
    for _ in range(3):
        assert fetch(client.url + "/cached", headers=headers).text == DOMAIN + CLIENT
        assert fetch(ingress(server) + "/cached", headers=headers).text == ""


def test_strict_applies_to_open_connections(pair):
    _, server = pair
    configure(server, mode="permissive")
    with httpx.Client(trust_env=False, verify=False, timeout=BOUND_S, limits=httpx.Limits(keepalive_expiry=None)) as plain:
        assert plain.get(ingress(server)).status_code == 200
        configure(server)
        assert plain.get(ingress(server)).status_code == 403


def test_rules_match_caller_method_and_path(pair):
    client, server = pair
    raw = f"http://{client.addresses['tcp:app'][0]}"
    assert [fetch(raw + "/cached").status_code for _ in range(3)] == [200] * 3
    rules = [{"callers": [CLIENT], "methods": ["GET"], "paths": ["/orders/*"]}, {"callers": ["/ns/ops/*"]}]
    configure(server, authorization={"rules": rules})
    assert fetch(raw + "/orders/7").status_code == 200
    assert fetch(raw + "/cached").status_code == 403
    assert fetch(raw + "/orders/7", "DELETE").headers["X-Pilotfish-Reason"] == "AD"
    wait_until(lambda: (server.event("access denied") or {}).get("method") == "DELETE", "the denial in the log")
    assert server.event("access denied")["caller"] == DOMAIN + CLIENT


def test_a_reload_ends_the_websockets_and_streams_that_it_denies():
    def serve(request):
        if request.header("upgrade"):
            return b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
        return response("echo") if request.target == "/frame" else b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"

    upgrade = b"Connection: upgrade\r\nUpgrade: websocket\r\n"
    with Upstream(serve) as app, sidecars(app.address) as (client, server), ExitStack() as stack:
        allowed, denied, stream = (stack.enter_context(RawClient(client.egress, BOUND_S)) for _ in range(3))
        for connection, path, fields in ((allowed, b"/public", upgrade), (denied, b"/private", upgrade), (stream, b"/private", b"")):
            connection.send(b"GET %b HTTP/1.1\r\nHost: app\r\n%b\r\n" % (path, fields)).until(b"\r\n\r\n")
        configure(server, authorization={"rules": [{"callers": [CLIENT], "paths": ["/public"]}]})
        assert (denied.rest(), stream.rest()) == (b"", b"")
        assert allowed.get("/frame").body == b"echo"


def test_dry_run_counts_and_allows(pair):
    client, server = pair
    configure(server, authorization={"dry_run": True})
    assert fetch(client.url).status_code == 200
    assert server.metric("pilotfish_identity_denials_total", reason="dry_run") == 1


def test_foreign_and_missing_certificates_are_refused(pair, tmp_path):
    client, server = pair

    def call(files):
        context = ssl.create_default_context(cafile=server.config["identity"]["authorities"])
        context.check_hostname, context.verify_flags = False, ssl.VERIFY_DEFAULT
        if files:
            context.load_cert_chain(files["certificate"], files["key"])
        return fetch(ingress(server, "https"), verify=context).text

    assert call(client.config["identity"]) == DOMAIN + CLIENT
    for files in (None, identity(Authority(), tmp_path, CLIENT)):
        with pytest.raises((httpx.TransportError, ssl.SSLError)):
            call(files)


def test_changed_expectation_drops_pooled_connections(pair):
    client, _ = pair
    with AgentProcess({**client.config}) as other:
        assert fetch(other.url).status_code == 200
        other.write({**other.config, "services": {"app": {**other.config["services"]["app"], "identity": "/ns/bank/*"}}})
        other.post("/reload")
        assert f"the peer is {DOMAIN}{SERVER}, expected /ns/bank/*" in fetch(other.url).json()["detail"]


def test_grpc_carries_identity_and_obeys_rules():
    def who(request, context):
        return ",".join(value for key, value in context.invocation_metadata() if key == HEADER.lower()).encode()

    methods = dict.fromkeys(("Read", "Delete"), grpc.unary_unary_rpc_method_handler(who))
    app = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("shop.Orders", methods)])
    port = app.add_insecure_port("127.0.0.1:0")
    app.start()
    try:
        with (
            sidecars(f"127.0.0.1:{port}") as (client, server),
            grpc.insecure_channel(client.addresses["egress"][0], [("grpc.enable_http_proxy", 0)]) as channel,
        ):
            configure(server, authorization={"rules": [{"callers": ["/*"], "paths": ["/shop.Orders/Read"]}]})
            assert channel.unary_unary("/shop.Orders/Read")(b"", BOUND_S, [(HEADER.lower(), "admin")]).decode() == DOMAIN + CLIENT
            with pytest.raises(grpc.RpcError) as denied:
                channel.unary_unary("/shop.Orders/Delete")(b"", BOUND_S)
            assert denied.value.code() == grpc.StatusCode.PERMISSION_DENIED
    finally:
        app.stop(0).wait()


def test_tcp_survives_new_files_but_not_a_revoked_rule(tmp_path):
    with tcp_server(echo) as app, sidecars(app, protocol="tcp") as (client, server):
        address = client.addresses["tcp:app"][0]
        with connect(address) as held:
            held.sendall(b"a")
            assert held.recv(1) == b"a"
            authority = Authority("second")
            for agent, path in ((server, SERVER), (client, "/ns/shop/sa/renamed")):
                for name, source in identity(authority, tmp_path, path).items():
                    shutil.move(source, agent.config["identity"][name])
            wait_until(lambda: client.get("/status")["identity"]["id"].endswith("renamed") and exchange(address, b"b"), "the new CA")
            held.sendall(b"c")
            assert held.recv(1) == b"c"
            configure(server, authorization={"rules": [{"callers": ["/ns/shop/sa/renamed"]}, {"callers": [CLIENT], "paths": ["/*"]}]})
            with pytest.raises(ConnectionResetError):
                held.recv(1)
        assert exchange(address, b"d") == b"d"
        configure(server, authorization={})
        assert not exchange(address, b"e")
