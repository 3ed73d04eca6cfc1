"""Header blocks of a few bytes that refer to a large entry of the HPACK table."""

import contextlib
import socket
from pathlib import Path

import ngh2
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.http2 import Peer, encode

pytestmark = pytest.mark.xdist_group("http2_header_expansion")
HEADERS, CONTINUATION = 1, 9
END_STREAM, END_HEADERS = 1, 4
REFUSED_STREAM = 7
GET_OK = b"\x82\x86\x04\x03/ok\x01\x03web"
STATUS_200 = b"\x88"
LARGE_ENTRY = b"\x40\x07x-large\x7f\xa1\x1e" + b"v" * 4000
"""Adds a field to the table."""
REFERENCE = b"\xbe"
GROWTH_MIB_MAX = 48


@pytest.fixture
def origin():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        yield listener


@pytest.fixture
def agent(origin):
    """A new one for each test, because a process has only one memory peak."""
    routes = [{"match": {"path": "/ok"}, "respond": {"body": "ok"}}]
    web = {"hosts": ["web"], "endpoints": [f"127.0.0.1:{origin.getsockname()[1]}"], "protocol": "http2", "routes": routes}
    with AgentProcess({"services": {"web": web}, "http": {"heads_bytes_max": "8MiB"}}) as running:
        assert_serves(running)
        yield running


def assert_serves(agent):
    with Peer.connect(agent.egress) as client:
        assert client.fetch("web", "/ok")[0] == 200


@contextlib.contextmanager
def bounded_memory(agent):
    def peak_mib():
        return int(Path(f"/proc/{agent.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) // 1024

    before = peak_mib()
    yield
    assert peak_mib() - before < GROWTH_MIB_MAX


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def one_frame(stream, block):
    return frame(HEADERS, END_STREAM | END_HEADERS, stream, block)


def two_frames(stream, block):
    return frame(HEADERS, END_STREAM, stream, block[:-1]) + frame(CONTINUATION, END_HEADERS, stream, block[-1:])


def megabyte_blocks(start, count, framing=one_frame):
    """Each stays just under the size that closes a connection by itself."""
    first = framing(1, start + LARGE_ENTRY)
    return first + b"".join(framing(stream, start + REFERENCE * 250) for stream in range(3, 2 * count, 2))


def send_until_closed(peer, data):
    with contextlib.suppress(ConnectionError):
        peer.sock.sendall(data)
        while peer.sock.recv(1 << 20):
            pass


@pytest.mark.parametrize("framing", [one_frame, two_frames])
def test_requests_that_expand_far_beyond_the_limit_close_the_connection(agent, framing):
    with bounded_memory(agent), Peer.connect(agent.egress) as client:
        send_until_closed(client, megabyte_blocks(GET_OK, 200, framing))
    assert_serves(agent)


def test_responses_that_expand_far_beyond_the_limit_close_the_connection(agent, origin):
    with bounded_memory(agent), Peer.connect(agent.egress) as client:
        streams = [client.request("web") for _ in range(200)]
        with Peer(origin.accept()[0], ngh2.Role.SERVER) as server:
            server.expect(ngh2.RequestReceived, streams[-1])
            origin.close()  # so that retries fail
            send_until_closed(server, megabyte_blocks(STATUS_200, 200))
        assert client.response(streams[-1])[0] in (502, 503)


def send_at_once(client, count, headers):
    """The statuses of requests that leave in one write."""
    fields = encode([(":method", "GET"), (":scheme", "http"), (":authority", "web"), (":path", "/ok"), *headers])
    streams = [client.engine.send_request(fields, end_stream=True) for _ in range(count)]
    return [client.response(stream)[0] for stream in streams]


def test_many_requests_with_a_large_repeated_cookie_are_served(agent):
    with Peer.connect(agent.egress) as client:
        assert send_at_once(client, 1000, [("cookie", "c" * 3000)]) == [200] * 1000


def test_many_ordinary_oversized_requests_fail_only_their_streams(agent):
    with Peer.connect(agent.egress) as client:
        assert send_at_once(client, 60, [("x-large", "a" * 60_000)]) == [431] * 60
        assert client.fetch("web", "/ok")[0] == 200


def test_trailers_count_towards_the_headers_of_open_streams(agent):
    trailers = encode([("x-large", "v" * 3000)] * 10)
    with Peer.connect(agent.egress) as client:
        streams = [client.request("web", method="POST", end=False) for _ in range(400)]
        for stream in streams:
            client.engine.send_trailers(stream, trailers)
        assert client.response(streams[-1])[0] == 431


@pytest.mark.parametrize(("fields", "count"), [([("x-large", "v" * 3000)] * 10, 100), ([("x", "v")] * 120, 600)], ids=["large", "many"])
def test_the_copies_of_forwarded_headers_count_towards_the_connections_budget(agent, fields, count):
    """Counted once, the headers of these requests would fit."""
    headers = encode([(":method", "GET"), (":scheme", "http"), (":authority", "web"), (":path", "/waits"), *fields])
    with Peer.connect(agent.egress) as client:
        streams = [client.engine.send_request(headers, end_stream=True) for _ in range(count)]
        assert client.expect(ngh2.StreamClosed, streams[-1]).error_code == REFUSED_STREAM
        assert_serves(agent)
