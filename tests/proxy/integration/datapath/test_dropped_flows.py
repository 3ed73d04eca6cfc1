"""Connections between sidecars when the network drops packets, or a sidecar stalls or stops."""

import contextlib
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from agent.proxy.upstream.liveness import DEAD_SILENCE_S
from tests.harness.agent import AgentProcess
from tests.harness.faults.injection import dropping, open_flows, paused
from tests.harness.net.addresses import closed_address
from tests.harness.net.namespace import own_network
from tests.harness.proxy.model_server import END, STREAM_HEAD, chunk
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


class Hop:
    """Two sidecars in front of an application whose `/stream` stays open until `release` is set."""

    def __init__(self, stack, http2=False):
        self.release = threading.Event()
        application = stack.enter_context(Upstream(self._serve))
        self.client, self.server = stack.enter_context(sidecars(application.address))
        self.port = int(self.server.addresses["ingress"][0].rpartition(":")[2])
        self.http = stack.enter_context(httpx.Client(base_url=self.client.url, timeout=60, http1=not http2, http2=http2))
        stack.callback(self.release.set)

    def _serve(self, request):
        if not request.head.startswith(b"GET /stream"):
            return response()
        return [STREAM_HEAD + chunk(b"a"), lambda: self.release.wait(120) and None, chunk(b"b") + END]

    def open_stream(self):
        return self.http.send(self.http.build_request("GET", "/stream"), stream=True)

    def drop_flow(self):
        """Drop the one connection between the sidecars. New ones work."""
        outgoing, incoming = open_flows(self.client.pid, lambda peer: peer.port == self.port)
        return dropping(outgoing, incoming)

    def outage(self):
        return dropping(f"tcp sport {self.port}", f"tcp dport {self.port}")

    def stall(self):
        return paused(self.server.pid)


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


@pytest.mark.slow
@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
def test_a_dropped_flow_ends_its_streams_and_is_replaced(stack, http2):
    stack.enter_context(own_network())
    hop = Hop(stack, http2)
    silent = hop.open_stream()
    hop.http.post("/")  # leaves an idle stream in the pool
    stack.enter_context(hop.drop_flow())
    with pytest.raises(httpx.RemoteProtocolError):  # the kernel alone would take 90 s, and the client time out
        silent.read()
    for end in (hop.client, hop.server):  # before the next request, whose connection would also show the server that the path works
        wait_until(lambda end=end: end.metric("pilotfish_sidecar_flows_dropped_total") == 1, "both ends to close the connection")
    assert hop.http.post("/").status_code == 200


@pytest.mark.slow
@pytest.mark.parametrize("fault", [Hop.outage, Hop.stall], ids=["outage", "stall"])
def test_streams_survive_what_tcp_survives(stack, fault):
    stack.enter_context(own_network())
    hop = Hop(stack)
    stream = hop.open_stream()
    with fault(hop):
        time.sleep(DEAD_SILENCE_S + 3)
    hop.release.set()
    assert stream.read() == b"ab"


def test_a_stopping_sidecar_refuses_streams_before_it_closes_idle_ones(stack):
    """Otherwise a stream could be closed as idle while its first request is on the way."""
    hop = Hop(stack)
    hop.server.write({**hop.server.config, "drain": {"timeout": "600s", "idle": "600s"}})
    hop.server.post("/reload")
    stream = hop.open_stream()
    hop.server.signal(signal.SIGTERM)
    wait_until(lambda: hop.http.get("/").status_code == 503, "new streams to be refused")
    hop.release.set()
    assert stream.read() == b"ab"
    hop.server.kill()  # it may be exiting already, which a second SIGTERM would interrupt


def test_requests_that_cannot_connect_move_on_without_retry_budget():
    with Upstream() as alive:
        retries = {"budget": 0, "budget_min": 1, "backoff_base": "250ms"}
        endpoints = [alive.address, closed_address()]
        web = {"hosts": ["*"], "endpoints": endpoints, "balance": {"policy": "round_robin"}, "retries": retries}
        with AgentProcess({"services": {"web": web}}) as agent, httpx.Client(timeout=60) as http, ThreadPoolExecutor(8) as pool:
            assert set(pool.map(lambda _: http.post(agent.url).status_code, range(8))) == {200}
