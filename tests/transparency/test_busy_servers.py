"""Servers that accept connections but answer late."""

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
        web = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{server.getsockname()[1]}"], "timeouts": {"connect": "1s"}}
        with AgentProcess({"services": {"web": web}}) as agent, Peer.connect(agent.egress) as client:
            streams = [client.request("web") for _ in range(25)]
            with server.accept()[0] as probe:
                assert probe.recv(3) == b"PRI"
                for _ in streams:
                    with server.accept()[0] as connection:
                        assert connection.recv(65_536).startswith(b"GET / HTTP/1.1")
                        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
            assert [client.response(stream)[::2] for stream in streams] == [(200, b"ok")] * 25


def test_http2_server_may_answer_the_preface_after_the_connect_timeout():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        web = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{server.getsockname()[1]}"], "protocol": "http2", "timeouts": {"connect": "0.5s"}}
        with AgentProcess({"services": {"web": web}}) as agent, Peer.connect(agent.egress) as client:
            stream = client.request("web")
            accepted = server.accept()[0]
            time.sleep(0.8)
            with Peer(accepted, ngh2.Role.SERVER) as upstream:
                upstream.respond(upstream.expect(ngh2.RequestReceived).stream_id, b"ok")
                assert client.response(stream)[::2] == (200, b"ok")
