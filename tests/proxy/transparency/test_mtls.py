"""The hop between two sidecars, whose HTTP/1 connections share an mTLS connection."""

import contextlib
import signal
import socket
import ssl
from pathlib import Path

import httpx
import pytest

from agent.proxy.tls_contexts import MESH_ALPN
from tests.harness.agent import AgentProcess
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.namespace import own_network, run
from tests.harness.proxy.sidecars import CLIENT, DOMAIN, SERVER, identity, sidecars
from tests.harness.wait import wait_until
from tests.proxy.transparency.clients import script
from tests.proxy.transparency.servers import serve

pytestmark = pytest.mark.xdist_group("transparency")


@pytest.fixture
def application(deployments):
    return deployments("node").paths[0].address


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


@pytest.fixture
def http():
    with httpx.Client(timeout=60, verify=False) as client:
        yield client


def open_streams(http, agent, count, gate):
    """Responses that have begun, and end once `gate` exists."""
    headers = script(text="a", pieces=2, gate=str(gate))
    return [http.send(http.build_request("GET", agent.url, headers=headers), stream=True) for _ in range(count)]


def finish(streams, gate):
    gate.touch()
    assert [stream.read() for stream in streams] == [b"aa"] * len(streams)


def handshakes(agent):
    return agent.metric("pilotfish_tls_handshakes_total", result="ok")


def test_authorities_may_hold_only_an_intermediate_ca(application, http):
    with sidecars(application, Authority("issuing CA", Authority("root"))) as (client, _):
        assert http.get(client.url, headers=script(text="ok")).text == "ok"


@pytest.mark.parametrize(("streams_max", "connections"), [(1024, 1), (4, 3), (1, 10)])
def test_streams_share_connections(application, stack, http, tmp_path, streams_max, connections):
    client, server = stack.enter_context(sidecars(application, server_http={"sidecar_streams_max": streams_max}))
    finish(open_streams(http, client, 10, tmp_path / "gate"), tmp_path / "gate")
    assert handshakes(server) == connections
    seen = http.get(client.url, headers=script(echo=["x-pilotfish-identity"])).json()
    assert seen["x-pilotfish-identity"] == DOMAIN + CLIENT


def test_full_sidecar_answers_further_streams_with_503(application, stack, http, tmp_path):
    client, _ = stack.enter_context(sidecars(application, server_http={"connections_max": 3}))
    streams = open_streams(http, client, 5, tmp_path / "gate")
    assert [stream.status_code for stream in streams] == [200, 200, 200, 503, 503]
    finish(streams[:3], tmp_path / "gate")


def test_connections_through_a_load_balancer_are_not_shared(application, stack, http, tmp_path):
    def balancer(address):
        config = {"listen": {"tcp": {"pods": "127.0.0.1:0"}}, "services": {"pods": {"endpoints": [address], "protocol": "tcp"}}}
        return stack.enter_context(AgentProcess({**config, "drain": {"timeout": "0.1s"}})).addresses["tcp:pods"][0]

    client, server = stack.enter_context(sidecars(application, link=balancer))
    finish(open_streams(http, client, 5, tmp_path / "gate"), tmp_path / "gate")
    assert handshakes(server) == 5


def test_sidecar_that_cannot_multiplex_gets_plain_http(stack, tmp_path):
    authority = Authority()
    files = authority.write(tmp_path / "server", DOMAIN + SERVER)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    context.set_alpn_protocols([MESH_ALPN])
    listener = stack.enter_context(context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True))
    listener.settimeout(60)
    app = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{listener.getsockname()[1]}"], "identity": SERVER, "timeouts": {"connect": "60s"}}
    agent = stack.enter_context(AgentProcess({"services": {"app": app}, "identity": identity(authority, tmp_path / "client", CLIENT)}))
    clients = [stack.enter_context(socket.create_connection(agent.egress, 60)) for _ in range(3)]
    for client in clients:
        client.sendall(b"GET / HTTP/1.1\r\nHost: app\r\n\r\n")
    for server in [stack.enter_context(listener.accept()[0]) for _ in clients]:
        assert server.recv(65_536).startswith(b"GET / HTTP/1.1")
        server.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
    assert [client.recv(12) for client in clients] == [b"HTTP/1.1 204"] * 3


def test_stalled_download_does_not_hold_up_its_neighbours(application, stack, http):
    client, server = stack.enter_context(sidecars(application))
    large = script(text="0123456789", repeat=100_000, pieces=30)
    stalled = stack.enter_context(http.stream("GET", client.url, headers=large))
    wait_until(lambda: server.metric("pilotfish_slow_reader_bytes"), "backpressure to reach the server's sidecar")
    assert len(http.get(client.url, headers=large).content) == 30_000_000
    assert stalled.read() == b"0123456789" * 3_000_000
    assert handshakes(server) == 1


@pytest.mark.parametrize("side", [0, pytest.param(1, marks=pytest.mark.slow)], ids=["client", "server"])
def test_new_streams_use_a_renewed_certificate(application, stack, http, tmp_path, side):
    def shakes_hands_again():
        streams.extend(open_streams(http, agents[0], 1, gate))
        return handshakes(agents[1]) > 1

    authority, gate = Authority(), tmp_path / "gate"
    agents = stack.enter_context(sidecars(application, authority))
    streams = open_streams(http, agents[0], 1, gate)
    authority.write(Path(agents[side].config["identity"]["certificate"]).parent, DOMAIN + (CLIENT, SERVER)[side])
    wait_until(shakes_hands_again, "a new handshake", interval_s=0.5)
    finish(streams, gate)


def test_draining_sidecar_finishes_its_streams_and_takes_no_more(application, stack, http, tmp_path):
    client, server = stack.enter_context(sidecars(application))
    server.write({**server.config, "drain": {"timeout": "60s", "idle": "0s"}})
    server.post("/reload")
    streams = open_streams(http, client, 3, tmp_path / "gate")
    server.signal(signal.SIGTERM)
    wait_until(lambda: http.get(client.url).status_code == 503, "new requests to be refused")
    finish(streams, tmp_path / "gate")
    assert server.process.wait(30) == 0


def test_stream_beyond_the_connection_limit_gets_503(application, stack, http, tmp_path):
    client, _ = stack.enter_context(sidecars(application, server_http={"connections_max": 3}))
    responses = open_streams(http, client, 4, tmp_path / "gate")
    assert [response.status_code for response in responses] == [200, 200, 200, 503]
    finish(responses[:3], tmp_path / "gate")


@pytest.mark.slow
def test_shared_connection_notices_a_vanished_node_although_a_stream_has_written(stack, tmp_path):
    """The write suspends TCP keepalives, on which the other, silent stream depends."""
    stack.enter_context(own_network())
    client, server = stack.enter_context(sidecars(stack.enter_context(serve("node"))))
    http = stack.enter_context(httpx.Client(timeout=200))
    (silent,) = open_streams(http, client, 1, tmp_path / "never")
    port = server.addresses["ingress"][0].rpartition(":")[2]
    run("nft", "-f", "-", stdin=f"table ip cut {{\n chain in {{\n type filter hook input priority 0; tcp dport {port} drop;\n }}\n}}\n")
    assert http.post(client.url).status_code in (503, 504)
    with pytest.raises(httpx.RemoteProtocolError):
        silent.read()
