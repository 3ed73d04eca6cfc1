"""Servers that accept connections but answer late."""

import contextlib
import socket
import time

import ngh2
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.http2 import Peer

pytestmark = pytest.mark.xdist_group("transparency")


def test_http2_client_waits_for_a_busy_http1_server():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        web = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{server.getsockname()[1]}"], "timeouts": {"connect": "2s"}}
        with AgentProcess({"services": {"web": web}}) as agent, Peer.connect(agent.egress) as client:
            streams = [client.request("web") for _ in range(25)]
            with contextlib.ExitStack() as unanswered:
                served = 0
                while served < len(streams):
                    connection = unanswered.enter_context(server.accept()[0])
                    if connection.recv(65_536).startswith(b"GET / HTTP/1.1"):  # and not the HTTP/2 preface
                        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
                        served += 1
            assert [client.response(stream)[::2] for stream in streams] == [(200, b"ok")] * 25


@pytest.mark.slow
def test_http2_server_may_answer_the_preface_after_the_connect_timeout():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        web = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{server.getsockname()[1]}"], "protocol": "http2", "timeouts": {"connect": "4s"}}
        with AgentProcess({"services": {"web": web}}) as agent, Peer.connect(agent.egress) as client:
            stream = client.request("web")
            accepted = server.accept()[0]
            time.sleep(5)
            with Peer(accepted, ngh2.Role.SERVER) as upstream:
                upstream.respond(upstream.expect(ngh2.RequestReceived).stream_id, b"ok")
                assert client.response(stream)[::2] == (200, b"ok")
