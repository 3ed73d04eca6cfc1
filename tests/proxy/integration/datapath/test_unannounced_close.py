"""Servers that announce keep-alive, but serve no further request after some kind of response, as llama.cpp after a stream."""

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Close, Upstream
from tests.harness.wait import BOUND_S, wait_until

STREAM = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n6\r\ndata:\n\r\n0\r\n\r\n"


def agent_for(upstream, **limits):
    return AgentProcess({"services": {"web": {"hosts": ["*"], "endpoints": [upstream.address], "limits": limits}}})


@pytest.mark.parametrize("limits", [{}, {"connections_max": 1}], ids=["idle connections", "waiting requests"])
def test_a_post_avoids_a_connection_that_has_just_carried_a_stream(limits):
    with (
        Upstream(lambda _: [STREAM, Close]) as upstream,
        agent_for(upstream, **limits) as agent,
        httpx.Client(timeout=BOUND_S) as client,
        ThreadPoolExecutor(6) as users,
    ):
        statuses = users.map(lambda _: client.post(agent.url, content=b"{}").status_code, range(120))
        assert set(statuses) == {200}


def test_a_server_that_keeps_connections_after_streams_has_them_reused():
    with Upstream(STREAM) as upstream, agent_for(upstream) as agent, httpx.Client(timeout=BOUND_S) as client:

        def has_reused():
            client.post(agent.url, content=b"{}")
            return len(upstream.requests) > upstream.connections

        wait_until(has_reused, "a connection to settle")
        before = upstream.connections
        assert {client.post(agent.url, content=b"{}").status_code for _ in range(20)} == {200}
        assert upstream.connections == before
