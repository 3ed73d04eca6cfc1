"""Long responses and WebSockets block nothing else, and client disconnects are detected."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.wait import wait_until

STREAM = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n8\r\ndata: a\n\r\n"
SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello"
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket")


class Long:
    """An upstream whose streams and WebSockets last until the test is over."""

    def __init__(self) -> None:
        self.over = threading.Event()
        self.may_answer = threading.Event()
        self.fails = False
        self.upstream = Upstream(self._answer)

    def _answer(self, request: Received) -> Any:
        if self.fails:
            return response("", 500)
        if request.target == "/stream":
            return [STREAM, lambda: self.over.wait(60), b"0\r\n\r\n"]
        if request.target == "/ws":
            return [SWITCH, lambda: self.over.wait(60)]
        if request.target == "/events":
            return [lambda: self.may_answer.wait(60), STREAM, lambda: self.over.wait(60), b"0\r\n\r\n"]
        if request.target == "/late":
            return [lambda: self.over.wait(60), response("late")]
        return response("quick")

    def service(self, **settings: Any) -> dict[str, Any]:
        return {"services": {"web": {"hosts": ["*"], "endpoints": [self.upstream.address], "outlier": {"enabled": False}, **settings}}}


@pytest.fixture
def long() -> Iterator[Long]:
    long = Long()
    yield long
    long.may_answer.set()
    long.over.set()
    long.upstream.close()


def begin(stack: ExitStack, agent: AgentProcess, target: str) -> None:
    """A client that has received the start of an ongoing response."""
    client = stack.enter_context(RawClient(agent.egress))
    lines = UPGRADE if target == "/ws" else ()
    client.send("\r\n".join([f"GET {target} HTTP/1.1", "Host: test", *lines]).encode() + b"\r\n\r\n")
    client.until(b"hello" if target == "/ws" else b"data: a\n")


@pytest.mark.parametrize("target", ["/stream", "/ws"])
@pytest.mark.slow
def test_long_responses_do_not_consume_the_adaptive_limit(long: Long, target: str) -> None:
    with AgentProcess(long.service(concurrency={"limit_min": 1, "limit_max": 2})) as agent, ExitStack() as stack:
        for _ in range(6):
            begin(stack, agent, target)
        with RawClient(agent.egress) as client:
            assert [client.get("/").status for _ in range(4)] == [200] * 4


@pytest.mark.parametrize("target", ["/stream", "/ws"])
@pytest.mark.slow
def test_breaker_closes_while_probes_still_stream(long: Long, target: str) -> None:
    breaker = {"requests_min": 2, "open_for": "50ms", "probes": 2}
    with AgentProcess(long.service(breaker=breaker, retries={"attempts": 0})) as agent, ExitStack() as stack:
        long.fails = True
        with RawClient(agent.egress) as client:
            wait_until(lambda: client.get("/").header("x-pilotfish-reason") == "CB", "the breaker to open")
            long.fails = False
            wait_until(lambda: agent.get("/clusters")[0]["in_flight"] == 0, "nothing to be under way")
            wait_until(lambda: client.get("/").status == 200, "the first probe")
            begin(stack, agent, target)
            assert [client.get("/").status for _ in range(5)] == [200] * 5
            assert agent.get("/clusters")[0]["breaker"] == "closed"


@pytest.mark.parametrize(("version", "target"), [("1.0", "/late"), ("1.1", "/late"), ("1.1", "/stream")])
def test_client_disconnect_cancels_upstream_work(long: Long, version: str, target: str) -> None:
    with AgentProcess(long.service()) as agent:
        with RawClient(agent.egress) as client:
            client.send(f"GET {target} HTTP/{version}\r\nHost: test\r\n\r\n".encode())
            if target == "/stream":
                client.until(b"data: a\n\r\n")
            wait_until(lambda: agent.get("/clusters")[0]["in_flight"] == 1, "the request to be under way")
        wait_until(lambda: agent.get("/clusters")[0]["in_flight"] == 0, "the upstream to be left alone")


@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_half_closed_client_gets_the_full_response(long: Long, version: str) -> None:
    with AgentProcess(long.service()) as agent, RawClient(agent.egress) as client:
        client.send(f"GET /late HTTP/{version}\r\nHost: test\r\n\r\n".encode())
        client.sock.shutdown(1)
        assert client.exactly(8) == b"HTTP/1.1"  # sent early to probe the client
        long.over.set()
        client.buffer = b"HTTP/1.1" + client.buffer
        reply = client.reply()
        assert (reply.status, reply.body, client.rest()) == (200, b"late", b"")


def test_half_closed_client_gets_the_full_stream(long: Long) -> None:
    with AgentProcess(long.service()) as agent, RawClient(agent.egress) as client:
        client.send(b"GET /stream HTTP/1.1\r\nHost: test\r\n\r\n")
        client.sock.shutdown(1)
        head = client.until(b"data: a\n\r\n")
        assert client.exactly(1) == b"0"
        long.over.set()
        client.buffer = head + b"0" + client.buffer
        assert (client.reply().body, client.rest()) == (b"data: a\n", b"")


def test_concurrent_streams_start_for_every_client(long: Long) -> None:
    """Like browsers reconnecting an EventSource together: the first response is not shareable, and none ends."""
    with AgentProcess(long.service(cache={"enabled": True})) as agent, ExitStack() as stack:
        clients = [stack.enter_context(RawClient(agent.egress)) for _ in range(40)]
        for client in clients:
            client.send(b"GET /events HTTP/1.1\r\nHost: test\r\n\r\n")
        wait_until(lambda: agent.metric("pilotfish_requests_in_flight", service="web") == 40, "all to have asked")
        long.may_answer.set()
        for client in clients:
            client.until(b"data: a\n")
