"""TCP services: balancing, health checks, metrics, backpressure and refusals."""

import contextlib
import socket
import threading

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.tcp_server import connect, echo, exchange, read_all, tcp_server
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.xdist_group("tcp")


@pytest.fixture(scope="module")
def agent():
    with (
        tcp_server(lambda sock: sock.sendall(b"a")) as first,
        tcp_server(lambda sock: sock.sendall(b"b")) as second,
        tcp_server(echo) as echoing,
        socket.socket() as unused,
    ):
        unused.bind(("127.0.0.1", 0))
        dead = f"127.0.0.1:{unused.getsockname()[1]}"
        services = {
            "balanced": {"endpoints": [first, second, dead], "balance": {"policy": "round_robin"}},
            "checked": {"endpoints": [first, dead], "health": {"tcp": True, "interval": "20ms"}, "retries": {"attempts": 0}},
            "echo": {"endpoints": [echoing], "limits": {"requests_max": 1}},
            "dead": {"endpoints": [dead]},
        }
        listen = {"tcp": dict.fromkeys(services, "127.0.0.1:0"), "transparent": "127.0.0.1:0"}
        with AgentProcess({"listen": listen, "services": services}) as running:
            yield running


def test_connections_are_balanced_and_retried(agent):
    assert {exchange(agent.addresses["tcp:balanced"][0]) for _ in range(12)} == {b"a", b"b"}


def test_unhealthy_endpoint_is_skipped(agent):
    wait_until(lambda: agent.event("unhealthy"), "the failed check")
    assert {exchange(agent.addresses["tcp:checked"][0]) for _ in range(8)} == {b"a"}


def test_limit_and_metrics(agent):
    address = agent.addresses["tcp:echo"][0]
    with connect(address) as held:
        held.sendall(b"12345")
        assert held.recv(9) == b"12345"
        assert agent.metric("pilotfish_tcp_open_connections", service="echo") == 1
        assert exchange(address, b"over the limit") is None
    wait_until(lambda: agent.metric("pilotfish_tcp_open_connections", service="echo") == 0, "the connection to close")
    assert exchange(address, b"67") == b"67"
    assert agent.metric("pilotfish_tcp_bytes_total", service="echo", direction="sent") == 7
    assert agent.metric("pilotfish_tcp_connections_total", service="echo", result="relayed") == 2


def test_unreachable_service_resets_and_logs(agent):
    assert exchange(agent.addresses["tcp:dead"][0], b"hello") is None
    wait_until(lambda: any("cannot connect" in event.get("reason", "") for event in agent.events), "the reason in the log")


@pytest.mark.parametrize("listener", ["egress", "transparent"])
def test_other_protocols_are_refused_without_a_destination(agent, listener):
    def refused():
        for opening in (b"*1\r\n$4\r\nPING\r\n", b"AMQP\0\0\t\1", b"\0\0\0\x08\x04\xd2\x16/", b"\x16\x03\x01\x02\0"):
            with connect(agent.addresses[listener][0]) as connection:
                connection.sendall(opening)
                assert connection.recv(12) == b"HTTP/1.1 400"  # not the head timeout's 408
        return any(event.get("listener") == listener and "no destination" in event["reason"] for event in agent.events)

    wait_until(refused, "the reason in the log, which is rate limited")


def test_slow_reader_pushes_back_through_mtls():
    release = threading.Event()

    def count_later(connection):
        release.wait(BOUND_S)
        connection.sendall(b"%d" % len(read_all(connection)))

    with tcp_server(count_later) as app, sidecars(app, protocol="tcp") as (client, _), connect(client.addresses["tcp:app"][0]) as sender:
        sender.settimeout(0.3)
        sent, most = 0, 256 << 20
        with contextlib.suppress(TimeoutError):
            while sent < most:
                sent += sender.send(bytes(1 << 20))
        release.set()
        assert sent < most
        sender.settimeout(BOUND_S)
        sender.shutdown(socket.SHUT_WR)
        assert int(read_all(sender)) == sent
