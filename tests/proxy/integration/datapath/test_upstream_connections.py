"""Upstream connections in a running agent: pinning, maximum age, DNS, early responses, tunnel ports and keepalives."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from agent.proxy.upstream.dialer import PLAIN
from agent.proxy.upstream.liveness import KEEPALIVE_IDLE_S, FlowWatch
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("upstream_connections")
linux_only = pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="needs /proc/net/tcp")


def connection_number(request):
    return response(str(request.connection))


@pytest.fixture(scope="module")
def upstream():
    with Upstream() as server:
        yield server


@pytest.fixture(scope="module")
def agent(upstream):
    options = {
        "localhost": {},
        "aging": {"limits": {"connection_age_max": "100ms"}},
        "ageless": {"limits": {"connection_age_max": 0}},
        "cached": {"cache": {"enabled": True}},
    }
    services = {name: {"hosts": [name], "endpoints": [upstream.address], **more} for name, more in options.items()}
    with AgentProcess({"services": services, "egress": {"unmatched": "pass"}}) as process:
        yield process


def tcp_timers(remote_port):
    """The active kernel timer of each established connection to a port; 2 is keepalive."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return [int(row[5][:2]) for row in rows if row[2].endswith(f":{remote_port:04X}") and row[3] == "01"]


def test_passthrough_clients_keep_separate_connections(agent):
    with Upstream(connection_number) as server, RawClient(agent.egress) as one, RawClient(agent.egress) as two:
        assert [client.get("/", server.address).body for client in (one, two, one, two)] == [b"0", b"1", b"0", b"1"]


@pytest.mark.parametrize(
    ("egress", "expected"),
    [({"pin_connections": False}, [b"0", b"0", b"0"]), ({"passthrough": {"limits": {"connections_max": 1}}}, [b"0", b"1", b"2"])],
    ids=["unpinned", "idle connection yields at the cap"],
)
def test_passthrough_settings(egress, expected):
    with (
        Upstream(connection_number) as server,
        AgentProcess({"egress": {"unmatched": "pass", **egress}}) as agent,
        RawClient(agent.egress) as one,
        RawClient(agent.egress) as two,
    ):
        assert [client.get("/", server.address).body for client in (one, two, one)] == expected


@linux_only
def test_passthrough_connection_closes_with_its_client(agent):
    with Upstream() as server:
        with RawClient(agent.egress) as client:
            client.get("/", server.address)
            wait_until(lambda: tcp_timers(server.port), "the upstream connection")
        wait_until(lambda: not tcp_timers(server.port), "it to close before its idle timeout", 25)


@linux_only
def test_both_sides_have_keepalives(agent):
    with Upstream() as server, RawClient(agent.egress) as client:
        client.get("/", server.address)
        wait_until(lambda: 2 in tcp_timers(server.port) and 2 in tcp_timers(client.sock.getsockname()[1]), "keepalive timers")


@linux_only
def test_dialer_keeps_the_keepalives_of_a_watched_connection():
    """A handshake can finish, and start the watch, before the dialer's task resumes."""

    class Watched(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport
            self.watch = FlowWatch(transport, lambda: None, lambda: None)

    async def keepalive_options(port):
        protocol = Watched()
        await PLAIN.connect(protocol, "127.0.0.1", port)
        sock = protocol.transport.get_extra_info("socket")
        is_on = sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        idle_s = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
        protocol.watch.stop()
        protocol.transport.close()
        return is_on, idle_s

    with Upstream() as server:
        assert asyncio.run(keepalive_options(server.port)) == (1, KEEPALIVE_IDLE_S)


def test_busy_connections_retire_by_age(agent, upstream):
    upstream.handler = connection_number
    with RawClient(agent.egress) as client:
        kept, first = client.get("/", "ageless").body, int(client.get("/", "aging").body)
        wait_until(lambda: int(client.get("/", "aging").body) != first, "a new connection")
        assert client.get("/", "ageless").body == kept


def test_invalid_passthrough_name_gets_an_error(agent):
    with RawClient(agent.egress) as client:
        reply = client.get("/", "a..b")
    assert reply.status == 503
    assert b"not a valid DNS name" in reply.body


def test_connect_reaches_the_requested_port(agent, upstream):
    upstream.handler = lambda _: response("service")
    with Upstream(response("other")) as other:
        for port, expected in ((other.port, b"other"), (upstream.port, b"service")):
            with RawClient(agent.egress) as client:
                assert client.get(f"localhost:{port}", f"localhost:{port}", method="CONNECT").status == 200
                assert client.get().body == expected


def test_a_proxied_request_reaches_the_requested_port(agent, upstream):
    upstream.handler = lambda _: response("service")
    with Upstream(response("other")) as other, RawClient(agent.egress) as client:
        for port, expected in ((other.port, b"other"), (upstream.port, b"service"), (80, b"service")):
            assert client.get(f"http://localhost:{port}/", f"localhost:{port}").body == expected
        assert client.get("/", f"localhost:{other.port}").body == b"service"


def test_early_413_reaches_the_uploader(agent):
    body = bytes(4_000_000)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
        listener.settimeout(30)

        def reject():
            with listener.accept()[0] as sock:
                sock.recv(1024)
                sock.sendall(response("too large", 413))

        head = f"POST / HTTP/1.1\r\nHost: 127.0.0.1:{listener.getsockname()[1]}\r\nContent-Length: {len(body)}\r\n\r\n".encode()
        for _ in range(20):
            threads.submit(reject)
            with RawClient(agent.egress) as client:
                reply = client.send(head + body).reply()
            assert (reply.status, reply.body) == (413, b"too large")


def test_waiters_for_a_private_response_are_released(agent, upstream):
    gates = {"first": threading.Event(), "other": threading.Event()}
    private = response(headers=[("Cache-Control", "private")])
    upstream.handler = lambda request: [lambda: gates[request.header("x-user")].wait(60), private]
    upstream.requests.clear()
    with ExitStack() as stack:

        def send(user):
            return stack.enter_context(RawClient(agent.egress)).send(f"GET / HTTP/1.1\r\nHost: cached\r\nX-User: {user}\r\n\r\n".encode())

        clients = [send("first")]
        wait_until(lambda: upstream.requests, "the first request")
        clients += [send("other") for _ in range(40)]
        wait_until(lambda: agent.metric("pilotfish_cache_collapsed_total", service="cached") == 40, "the others to wait")
        gates["first"].set()
        wait_until(lambda: len(upstream.requests) == 1 + 40, "the released requests")
        gates["other"].set()
        assert {client.reply().status for client in clients} == {200}
