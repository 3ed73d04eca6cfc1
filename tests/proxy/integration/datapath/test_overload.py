"""Uploads, memory and descriptors under more load than the agent can hold."""

import contextlib
import signal
import socket
import struct
from types import SimpleNamespace

import pytest

from agent.runtime.sockets import is_down, was_reset
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
PIECE = bytes(262_144)


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


@pytest.fixture
def deaf(stack):
    """A listening socket whose connections nobody reads."""
    server = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=1024))
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)  # loopback's large segments would hide megabytes in the kernel
    server.settimeout(60)
    return server


def address(server):
    return f"127.0.0.1:{server.getsockname()[1]}"


def buffered(agent):
    return agent.metric("pilotfish_slow_reader_bytes")


def push(clients):
    for client in clients:
        with contextlib.suppress(BlockingIOError):
            client.send(PIECE)


@pytest.mark.parametrize("kind", ["http", "tcp", "mtls"])
def test_stalled_uploads_are_counted_and_released_when_the_clients_reset(stack, deaf, kind):
    if kind == "mtls":
        agents = stack.enter_context(sidecars(address(deaf)))
    else:
        config = {"listen": {"tcp": {"app": "127.0.0.1:0"}}, "services": {"app": {"hosts": ["*"], "endpoints": [address(deaf)]}}}
        agents = [stack.enter_context(AgentProcess(config))]
    host, port = agents[0].addresses["tcp:app" if kind == "tcp" else "egress"][0].split(":")
    clients = [stack.enter_context(socket.create_connection((host, int(port)))) for _ in range(5)]
    for client in clients:
        client.sendall(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 9000000000\r\n\r\n")
        client.setblocking(False)
    wait_until(lambda: push(clients) or all(buffered(agent) > 20_000 for agent in agents), "the uploads to stall")
    for client in clients:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()
    for agent in agents:
        wait_until(lambda agent=agent: buffered(agent) == 0 == agent.metric("pilotfish_connections"), "the agent to notice the resets")


@pytest.mark.parametrize("method", [b"PUT", b"POST"])
def test_request_body_is_kept_only_while_it_could_be_resent(stack, deaf, method):
    """Even a single endpoint can return a POST undelivered, if it is a gateway or a sidecar."""
    agent = stack.enter_context(AgentProcess({"services": {"app": {"hosts": ["*"], "endpoints": [address(deaf)]}}}))
    client = stack.enter_context(socket.create_connection(agent.egress, 60))
    client.sendall(method + b" / HTTP/1.1\r\nHost: a\r\nContent-Length: 40000\r\n\r\n" + bytes(39_999) + b"!")
    server = stack.enter_context(deaf.accept()[0])
    while not server.recv(65_536).endswith(b"!"):
        pass
    assert buffered(agent) == 40_000
    server.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    assert client.recv(12) == b"HTTP/1.1 200"
    assert buffered(agent) == 0


def test_requests_get_503_when_memory_is_short(stack, deaf):
    config = {"services": {"app": {"hosts": ["*"], "endpoints": [address(deaf)], "protocol": "http1"}}, "drain": {"timeout": "0.1s"}}
    agent = stack.enter_context(AgentProcess(config, environ={"PILOTFISH_MEMORY_LIMIT": "1MiB"}))
    client = stack.enter_context(Peer.connect(agent.egress))
    streams = [client.request("app") for _ in range(257)]
    status, headers, _ = client.response(streams[-1])
    assert (status, headers["x-pilotfish-reason"]) == (503, "OM")
    assert agent.metric("pilotfish_requests_in_flight") == 256


def test_tcp_clients_over_the_limit_wait_their_turn(stack, deaf):
    services = {"app": {"endpoints": [address(deaf)], "protocol": "tcp"}}
    agent = stack.enter_context(
        AgentProcess({"listen": {"tcp": {"app": "127.0.0.1:0"}}, "services": services, "http": {"connections_max": 2}})
    )
    host, port = agent.addresses["tcp:app"][0].split(":")
    clients = [stack.enter_context(socket.create_connection((host, int(port)), 60)) for _ in range(8)]
    for client in clients:
        client.shutdown(socket.SHUT_WR)
    for _ in clients:
        with deaf.accept()[0] as server:
            server.sendall(b"ok")
    assert [client.recv(2) for client in clients] == [b"ok"] * 8


def test_no_client_is_dropped_when_descriptors_run_out(stack):
    upstream = stack.enter_context(Upstream(response("ok")))
    config = {"services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}}
    agent = stack.enter_context(AgentProcess(config, wrapper=("sh", "-c", 'ulimit -n 64; exec "$@"', "sh")))
    agent.signal(signal.SIGSTOP)  # so that no client seems idle, which would let the agent close it
    stack.callback(agent.signal, signal.SIGCONT)
    clients = [stack.enter_context(RawClient(agent.egress)) for _ in range(200)]
    for client in clients:
        client.send(GET)
    agent.signal(signal.SIGCONT)
    statuses = set()
    for client in clients:
        statuses.add(client.reply().status)
        client.close()
    assert statuses <= {200, 503}
    wait_until(lambda: stack.enter_context(RawClient(agent.egress)).get().status == 200, "service to resume")


def test_orderly_end_of_a_paused_connection_is_not_a_reset(deaf):
    with socket.create_connection(deaf.getsockname(), 60) as client, deaf.accept()[0] as accepted:
        transport = SimpleNamespace(get_extra_info=lambda name: accepted)
        accepted.shutdown(socket.SHUT_WR)
        assert client.recv(1) == b""
        client.sendall(b"unread")
        client.shutdown(socket.SHUT_WR)
        wait_until(lambda: is_down(transport), "both sides to have ended")
        assert not was_reset(transport)
