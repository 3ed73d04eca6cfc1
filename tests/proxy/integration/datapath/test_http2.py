"""HTTP/2 frame by frame: the shared pipeline, flow control, GOAWAY and limits."""

import contextlib
import json
import random
import socket
from pathlib import Path

import ngh2
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.http2 import Peer, encode
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("http2")
GRPC = [("content-type", "application/grpc"), ("te", "trailers")]
PAGE = "p" * 300_000


@pytest.fixture(scope="module")
def agent():
    with Upstream(response(PAGE, headers=[("Cache-Control", "max-age=3600")])) as upstream:
        routes = [{"match": {"path": "/ok"}, "respond": {"body": "ok"}}]
        web = {"hosts": ["web"], "endpoints": [upstream.address], "protocol": "http1", "cache": {"enabled": True}, "routes": routes}
        with AgentProcess({"services": {"web": web}, "egress": {"unmatched": "pass"}, "why": {"header": True}}) as running:
            yield running


@pytest.fixture
def client(agent):
    with Peer.connect(agent.egress) as peer:
        yield peer


class Origin:
    def __init__(self, stack):
        self.stack = stack
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.listener.settimeout(60)
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"

    def accept(self):
        """The next connection and the headers of its first request, which is stream 1."""
        server = self.stack.enter_context(Peer(self.listener.accept()[0], ngh2.Role.SERVER))
        return server, dict(server.expect(ngh2.RequestReceived).headers)

    def config(self, **service):
        return {"services": {"app": {"hosts": ["*"], "endpoints": [self.address], **service}}}


@pytest.fixture
def origin():
    with contextlib.ExitStack() as stack:
        yield Origin(stack)


def test_cache_serves_streams(client):
    streams = [client.request("web", "/page") for _ in range(3)]
    assert [client.response(stream)[2] == PAGE.encode() for stream in streams] == [True] * 3
    _, headers, body = client.fetch("web", "/page")
    assert "hit" in headers["cache-status"] and body == PAGE.encode()
    assert client.fetch("web", "/page", [("range", "bytes=0-1")])[::2] == (206, b"pp")
    assert client.fetch("web", "/page", method="HEAD")[::2] == (200, b"")


def test_why_replaces_the_response(client):
    for path in ("/explained", "/ok"):
        explanation = json.loads(client.fetch("web", path, [("x-pilotfish-why", "1")])[2])
        assert (explanation["service"], explanation["status"]) == ("web", 200)


def test_http2_response_of_unknown_length_is_cached(origin):
    with AgentProcess(origin.config(cache={"enabled": True})) as agent, Peer.connect(agent.egress) as client:
        stream = client.request("app")
        origin.accept()[0].respond(1, b"stored", [("cache-control", "max-age=3600")])
        assert client.response(stream)[2] == client.fetch("app")[2] == b"stored"


def test_http1_client_reaches_an_http2_service(origin):
    with AgentProcess(origin.config(protocol="http2")) as agent, socket.create_connection(agent.egress) as sock:
        sock.sendall(b"POST /a HTTP/1.1\r\nHost: app\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n")
        server, headers = origin.accept()
        assert (headers[b":authority"], headers[b":path"], server.body(1)) == (b"app", b"/a", b"hi")
        server.respond(1, b"ok")
        assert sock.makefile("rb").read().endswith(b"\r\n\r\n2\r\nok\r\n0\r\n\r\n")


def test_engine_loads_on_first_use(origin):
    with AgentProcess(origin.config(), environ={"FRESH_PROCESS": "1"}) as agent:
        maps = Path(f"/proc/{agent.pid}/maps")
        assert "ngh2" not in maps.read_text()
        with Peer.connect(agent.egress):
            assert "ngh2" in maps.read_text()


def test_trailers_only_response_stays_one_frame(client, origin):
    client.request(origin.address, headers=GRPC, method="POST")
    server, _ = origin.accept()
    server.engine.send_response(1, encode([(":status", "200"), ("grpc-status", "5")]), end_stream=True)
    server.flush()
    event = client.expect(ngh2.ResponseReceived)
    assert event.end_stream and (b"grpc-status", b"5") in event.headers


@pytest.mark.parametrize(("error_code", "status"), [(None, b"14"), (2, b"13"), (8, b"1"), (11, b"8")])
def test_broken_call_ends_with_the_status_a_client_would_report(client, origin, error_code, status):
    client.request(origin.address, headers=GRPC, method="POST")
    server, _ = origin.accept()
    server.engine.send_response(1, encode([(":status", "200")]))
    server.sync()
    if error_code is None:
        server.sock.close()
    else:
        server.engine.reset_stream(1, error_code)
        server.flush()
    assert (b"grpc-status", status) in client.expect(ngh2.TrailersReceived).headers


def test_posts_refused_by_goaway_are_all_resent(client, origin):
    streams = [client.request(origin.address, method="POST", end=False) for _ in range(30)]
    for stream in streams:
        client.send(stream, b"%d" % stream)
    leaving, _ = origin.accept()
    leaving.engine.send_goaway(last_stream_id=0)
    leaving.flush()
    server, _ = origin.accept()
    for stream in streams:
        server.respond(stream, server.body(stream))
    assert [int(client.response(stream)[2]) for stream in streams] == streams


def test_post_that_may_have_run_is_not_resent(client, origin):
    stream = client.request(origin.address, method="POST")
    origin.accept()[0].sock.close()
    assert client.response(stream)[0] == 502


@pytest.mark.parametrize("upload", [False, True])
def test_slow_reader_stalls_only_its_own_stream(client, origin, upload):
    client.request(origin.address, method="POST", end=False)
    server, _ = origin.accept()
    server.engine.send_response(1, encode([(":status", "200")]))
    sender, receiver = (client, server) if upload else (server, client)
    sender.send(1, bytes(2_000_000), end=False)
    for _ in range(30):
        sender.sync()
    assert sender.engine.queued_body_size(1) > 1_500_000
    other = client.request(origin.address)
    server.respond(server.expect(ngh2.RequestReceived).stream_id, b"other")
    assert client.response(other)[2] == b"other"
    received = 0
    while received < 2_000_000:
        sender.sync()
        sender.flush()
        size = len(receiver.expect(ngh2.DataReceived, 1).data)
        receiver.engine.acknowledge_received_data(size, 1)
        receiver.sync()
        received += size


def test_disconnect_cancels_upstream_streams(client, origin):
    client.request(origin.address)
    server, _ = origin.accept()
    client.sock.close()
    assert server.expect(ngh2.StreamReset).error_code == 8
    assert server.expect(ngh2.GoAwayReceived).error_code == 0


@pytest.mark.parametrize("headers", [[("x-large", "v" * 3000)] * 200, [("x-many", "v")] * 2000], ids=["size", "count"])
def test_oversized_headers_fail_only_their_stream(client, headers):
    assert client.fetch("web", "/ok", headers)[0] == 431
    assert client.fetch("web", "/ok")[0] == 200


def test_far_oversized_headers_close_the_connection(client):
    with pytest.raises(ConnectionError):
        client.fetch("web", "/ok", [("x-large", "v" * 3000)] * 400)


@pytest.mark.parametrize(
    "options",
    [
        {"headers": [("x-a", "1\r\nx-b: 2")]},
        {"headers": [("x-a: 1\r\nx-b", "2")]},
        {"headers": [("transfer-encoding", "chunked")]},
        {"headers": [("content-length", "5")]},
        {"path": "/ok HTTP/1.1\r\nx-b: 2"},
        {"method": "GET /ok HTTP/1.1\r\nx-b:"},
        {"authority": "web\r\nx-b: 2"},
    ],
)
def test_malformed_requests_are_rejected(client, options):
    client.request(**{"authority": "web", "path": "/ok", **options})
    event = client.expect((ngh2.StreamReset, ngh2.GoAwayReceived, ngh2.ResponseReceived))
    assert event.error_code == 1


def test_reset_rate_is_bounded(origin):
    with AgentProcess({**origin.config(), "http": {"streams_max": 10}}) as agent, Peer.connect(agent.egress) as client:
        frames = bytearray()
        for _ in range(6000):
            stream = client.engine.send_request(encode([(":method", "GET"), (":scheme", "http"), (":authority", "a"), (":path", "/")]))
            frames += client.engine.data_to_send()
            client.engine.reset_stream(stream)
            frames += client.engine.data_to_send()
        client.sock.sendall(frames)
        assert client.expect(ngh2.GoAwayReceived).last_stream_id < stream
        wait_until(lambda: agent.metric("pilotfish_requests_in_flight") == 0, "the requests to end")


def test_body_limits_and_timeouts_apply_per_stream(origin):
    config = {**origin.config(timeouts={"connect": 0}), "http": {"body_bytes_max": 10}, "timeouts": {"body_idle": 0.1}}
    with AgentProcess(config) as agent, Peer.connect(agent.egress) as client:
        assert client.fetch("app", method="POST", end=False)[0] == 408
        assert client.fetch("app", headers=[("content-length", "11")], method="POST", end=False)[0] == 413
        stream = client.engine.send_request(encode([(":method", "PUT"), (":scheme", "http"), (":authority", "a"), (":path", "/")]))
        client.send(stream, bytes(11))
        assert client.response(stream)[0] == 413


def test_idle_connection_gets_goaway(origin):
    with AgentProcess({**origin.config(), "timeouts": {"http2_idle": 0.1}}) as agent, Peer.connect(agent.egress) as client:
        assert client.expect(ngh2.GoAwayReceived).error_code == 0


def test_corrupted_input_leaks_nothing(origin):
    engine = ngh2.Connection(ngh2.Role.CLIENT)
    engine.initiate_connection()
    for headers in (GRPC, [("cookie", "a=1"), ("content-length", "4")]):
        stream = engine.send_request(encode([(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", "/"), *headers]))
        engine.send_data(stream, b"data")
        engine.send_trailers(stream, [(b"checksum", b"1")])
    valid = engine.data_to_send()
    rng = random.Random(1)
    routes = [{"match": {"path": "/ok"}, "respond": {"body": "ok"}}, {"fault": {"delay": 60, "delay_share": 1}}]
    with AgentProcess(origin.config(routes=routes)) as agent:
        for _ in range(300):
            data = bytearray(valid)
            data[rng.randrange(18, len(data))] = rng.randrange(256)
            with socket.create_connection(agent.egress, 60) as sock, contextlib.suppress(ConnectionError):
                sock.sendall(data)
                sock.shutdown(socket.SHUT_WR)
                sock.makefile("rb").read()
        with Peer.connect(agent.egress) as client:
            assert client.fetch("app", "/ok")[0] == 200
        assert agent.metric("pilotfish_requests_in_flight") == 0


def test_health_check_uses_the_service_protocol(origin):
    with AgentProcess(origin.config(protocol="http2", health={"path": "/healthz", "timeout": 60})):
        assert origin.accept()[1][b":path"] == b"/healthz"
