"""Ambiguous requests are rejected, the connection is closed, and no upstream sees them."""

import contextlib
import re
from collections.abc import Iterator

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.proxy.conformance.framing_vectors import BODY_BYTES_MAX, SMUGGLED, VECTORS, Vector, request

STATUS_LINE = re.compile(rb"HTTP/1\.1 \d{3} ")
pytestmark = pytest.mark.xdist_group("framing_requests")


def whole(received: Received) -> bool:
    """Whether a strict upstream would see a complete request."""
    if received.header("transfer-encoding"):
        return received.body.endswith(b"0\r\n\r\n")
    return len(received.body) == int(received.header("content-length") or 0)


class Bench:
    """An agent with a single upstream connection at a time, so that forwarded requests are ordered."""

    def __init__(self, agent: AgentProcess, upstream: Upstream) -> None:
        self.agent = agent
        self.upstream = upstream
        self.marks = 0

    def seen_since(self, count: int) -> list[bytes]:
        """Request lines of the complete upstream requests after the first `count`. A marker request flushes any still in flight."""
        self.marks += 1
        mark = f"/mark{self.marks}"
        with RawClient(self.agent.egress, 5.0) as client:
            assert client.get(mark).status == 200
        lines = [received.lines[0] for received in self.upstream.requests[count:] if whole(received)]
        assert lines.pop() == b"GET " + mark.encode() + b" HTTP/1.1"
        return lines


@pytest.fixture(scope="module")
def bench() -> Iterator[Bench]:
    with Upstream(lambda received: response(received.lines[0])) as upstream:
        service = {
            "hosts": ["*"],
            "endpoints": [upstream.address],
            "limits": {"connections_max": 1},
            "outlier": {"enabled": False},
            "breaker": {"enabled": False},
        }
        config = {"services": {"web": service}, "http": {"body_bytes_max": BODY_BYTES_MAX}}
        with AgentProcess(config) as agent:
            yield Bench(agent, upstream)


def send_and_read_all(bench: Bench, pieces: list[bytes]) -> bytes:
    """Read until the agent closes, which may happen while we are still sending."""
    with RawClient(bench.agent.egress, 5.0) as client:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            for piece in pieces:
                client.send(piece)
        return client.rest()


def check_refused(bench: Bench, vector: Vector, pieces: list[bytes]) -> None:
    before = len(bench.upstream.requests)
    answer = send_and_read_all(bench, pieces)
    head, _, body = answer.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 %d " % vector.status), (vector.name, answer[:300])
    assert b"\r\nConnection: close" in head
    assert b"application/problem+json" in head
    assert len(STATUS_LINE.findall(answer)) == 1, "one refusal, and no answer to what was hidden behind it"
    assert body.startswith(b"{") and body.endswith(b"}\n")
    assert bench.seen_since(before) == []


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: f"{vector.group}: {vector.name}")
def test_rejected_in_one_write(bench: Bench, vector: Vector) -> None:
    """When the whole message arrives in one read, the agent does not even connect upstream."""
    before = len(bench.upstream.requests)
    check_refused(bench, vector, [vector.raw])
    targets = [received.target for received in bench.upstream.requests[before:]]
    assert [target for target in targets if target != "/large"] == [f"/mark{bench.marks}"], "not even a beginning of it"


@pytest.mark.parametrize("vector", [v for v in VECTORS if len(v.raw) < 1000], ids=lambda vector: f"{vector.group}: {vector.name}")
def test_rejected_byte_by_byte(bench: Bench, vector: Vector) -> None:
    """The response is the same for any split, and the upstream never gets a complete request."""
    check_refused(bench, vector, [vector.raw[at : at + 1] for at in range(len(vector.raw))])


@pytest.mark.parametrize("vector", [v for v in VECTORS if v.group != "sizes"][::5], ids=lambda vector: f"{vector.group}: {vector.name}")
def test_refused_behind_a_good_request(bench: Bench, vector: Vector) -> None:
    """The valid pipelined request is answered first, then come the rejection and the close."""
    good = b"GET /good HTTP/1.1\r\nHost: test\r\n\r\n"
    before = len(bench.upstream.requests)
    with RawClient(bench.agent.egress, 5.0) as client:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            client.send(good + vector.raw)
        assert client.reply().body == b"GET /good HTTP/1.1"
        answer = client.rest()
    assert answer.startswith(b"HTTP/1.1 %d " % vector.status), answer[:300]
    assert len(STATUS_LINE.findall(answer)) == 1
    assert bench.seen_since(before) == [b"GET /good HTTP/1.1"]


@pytest.mark.parametrize("named", [b"content-length", b"Content-Length, host", b"close, content-length", b"transfer-encoding, x"])
def test_connection_options_cannot_unframe_a_request(bench: Bench, named: bytes) -> None:
    """Honoring `Connection: Content-Length` would leave a body that the upstream reads as a request."""
    before = len(bench.upstream.requests)
    with RawClient(bench.agent.egress, 5.0) as client:
        client.send(request(b"Connection: " + named, b"Content-Length: %d" % len(SMUGGLED), body=SMUGGLED))
        assert client.reply("POST").status == 200
    assert bench.seen_since(before) == [b"POST /a HTTP/1.1"]
    received = bench.upstream.requests[before]
    assert received.body == SMUGGLED
    assert received.header("host") == "test"
    assert received.header("content-length") == str(len(SMUGGLED))


@pytest.mark.parametrize("named", [b"transfer-encoding", b"Transfer-Encoding, close", b"host"])
def test_connection_options_cannot_unframe_chunks(bench: Bench, named: bytes) -> None:
    before = len(bench.upstream.requests)
    chunks = b"%x\r\n%b\r\n0\r\n\r\n" % (len(SMUGGLED), SMUGGLED)
    with RawClient(bench.agent.egress, 5.0) as client:
        client.send(request(b"Connection: " + named, b"Transfer-Encoding: chunked", body=chunks))
        assert client.reply("POST").status == 200
    assert bench.seen_since(before) == [b"POST /a HTTP/1.1"]
    assert bench.upstream.requests[before].header("transfer-encoding") == "chunked"
    assert bench.upstream.requests[before].body == chunks


def test_upstream_gets_one_normalized_framing(bench: Bench) -> None:
    """Leading zeros, odd case, chunk extensions and the client's chunk sizes are not forwarded."""
    before = len(bench.upstream.requests)
    with RawClient(bench.agent.egress, 5.0) as client:
        client.send(request(b"content-LENGTH:   0005", body=b"hello"))
        assert client.reply("POST").status == 200
        client.send(request(b"transfer-ENCODING: ChUnKeD", body=b"0005;a=b\r\nhello\r\n000;x\r\nX-Trailer: a\r\n\r\n"))
        assert client.reply("POST").status == 200
    assert [received.lines[0] for received in bench.upstream.requests[before:]] == [b"POST /a HTTP/1.1"] * 2
    first, second = bench.upstream.requests[before : before + 2]
    assert (first.header("content-length"), first.body) == ("5", b"hello")
    assert second.header("content-length") is None
    assert (second.header("transfer-encoding"), second.body) == ("chunked", b"5\r\nhello\r\n0\r\nX-Trailer: a\r\n\r\n")
