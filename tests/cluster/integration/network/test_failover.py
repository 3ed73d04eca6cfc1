"""Callers learn that a gateway cannot deliver, and lose no request to it."""

import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.client import HTTPConnection
from queue import SimpleQueue

import pytest
from h2.connection import H2Connection

from agent.cli.main import main
from agent.core.http.undelivered import connection_tag
from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import closed_address, loopback_address
from tests.harness.net.gateway_pair import PATIENT, MtlsGateways, Pair
from tests.harness.net.gateways import PORT, connect, ping, refuses, reload
from tests.harness.net.tunnel_server import echo_server
from tests.harness.proxy.grpc_server import GrpcServer, call, channel, drain
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


def is_ready(agent):
    connection = HTTPConnection(*agent.admin, timeout=60)
    connection.request("GET", "/readyz")
    with connection.getresponse() as reply:
        connection.close()
        return reply.status == 200


def problems(agent):
    return " ".join(problem["text"] for problem in agent.get("/status")["network"]["problems"] if problem["severe"])


def post(agent, body):
    connection = HTTPConnection(*agent.egress, timeout=60)
    connection.request("POST", "/", body, {"Host": "chat"})
    with connection.getresponse() as reply:
        connection.close()
        return reply.status


@pytest.mark.slow
def test_a_tunnel_without_a_path_refuses_until_it_has_one():
    with echo_server() as server, Pair() as pair:
        reload(pair.start(server).near, unready_timeout="0s")
        pair.far.stop()
        wait_until(lambda: refuses(pair.tunnel) and not is_ready(pair.near), "the gateway to withdraw")
        for services in ({"chat": {"hosts": ["chat"], "endpoints": [server]}}, {}):
            pair.near.config["services"] = services
            reload(pair.near)
            assert is_ready(pair.near) == bool(services)
        pair.gateway("ap", {}, exports=pair.exports)
        reload(pair.near, tunnels=pair.tunnels | {"second": pair.tunnels["second"] | {"region": "ap"}})
        wait_until(lambda: is_ready(pair.near), "readiness for the other region")
        assert refuses(pair.tunnel)
        pair.gateway("us", {}, exports=pair.exports)
        for tunnel in (pair.tunnel, pair.second_tunnel):
            with connect(tunnel) as sock:
                ping(sock)


@pytest.mark.slow
def test_a_load_balancer_that_checks_readiness_cannot_keep_the_links_down():
    with echo_server() as server, Pair() as pair:
        reload(pair.start(server).near, unready_timeout="1h")
        pair.far.stop()
        wait_until(lambda: not is_ready(pair.near), "the gateway to withdraw")
        restarted = pair.gateway("us", {}, gateways={"eu": {"address": closed_address()}})
        wait_until(lambda: is_ready(pair.near), "readiness for a gateway that cannot connect back")
        restarted.stop()
        wait_until(lambda: not is_ready(pair.near), "the gateway to withdraw again")
        reload(pair.near, unready_timeout="100ms")
        wait_until(lambda: is_ready(pair.near), "readiness after the timeout")
        assert refuses(pair.tunnel)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["stops", "hangs", "loses its server"])
def test_posts_that_never_left_go_to_the_other_tunnel_once(fault):
    with Upstream(response()) as server, Pair() as failing, Pair() as working:
        addresses = [pair.start(server.address).address for pair in (failing, working)]
        service = {"hosts": ["chat"], "endpoints": addresses, "balance": {"policy": "round_robin"}}
        with AgentProcess({"services": {"chat": service}}) as sidecar:
            if fault == "stops":
                failing.far.signal(signal.SIGTERM)
            elif fault == "hangs":
                failing.far.signal(signal.SIGSTOP)
                failing.callback(failing.far.signal, signal.SIGCONT)
            else:
                reload(failing.far, exports={"chat": {"address": closed_address()}})
            bodies = [b"%d" % number for number in range(20)]
            assert {post(sidecar, body) for body in bodies} == {200}
        assert [seen.body for seen in server.requests] == bodies


@pytest.mark.slow
@pytest.mark.parametrize("fault", [MtlsGateways.stop_one, MtlsGateways.cut_off_one])
def test_posts_go_to_the_other_gateway_over_mtls_too(fault, tmp_path):
    with MtlsGateways() as gateways, AgentProcess(gateways.start(tmp_path).caller_config) as sidecar:
        fault(gateways)
        bodies = [b"%d" % number for number in range(20)]
        assert {post(sidecar, body) for body in bodies} == {200}
        assert gateways.posted() == bodies


def test_a_request_that_may_have_arrived_is_not_sent_again():
    with socket.create_server(("127.0.0.1", 0)) as listener, Pair() as pair:
        pair.start(f"127.0.0.1:{listener.getsockname()[1]}")
        with connect(pair.tunnel) as client, listener.accept()[0] as accepted:
            client.sendall(b"POST / HTTP/1.1\r\nHost: chat\r\nVia: 1.1 pilotfish\r\nContent-Length: 0\r\n\r\n")
            assert accepted.recv(4) == b"POST"
            reload(pair.far, exports={})
            with pytest.raises(ConnectionResetError):
                client.recv(1)
        wait_until(lambda: "does not export" in problems(pair.near), "the missing export")


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["near", "far"])
def test_a_stopping_gateway_waits_for_a_silent_reply_and_no_longer(stopped):
    head, end = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", b"1\r\na\r\n0\r\n\r\n"
    with socket.create_server(("127.0.0.1", 0)) as listener, Pair() as pair:
        gateway = getattr(pair.start(f"127.0.0.1:{listener.getsockname()[1]}", **PATIENT), stopped)
        with connect(pair.tunnel) as client, listener.accept()[0] as accepted, client.makefile("rb") as reply:
            client.sendall(b"GET / HTTP/1.1\r\nHost: chat\r\n\r\n")
            accepted.recv(1000)
            accepted.sendall(head)
            assert reply.read(len(head)) == head
            reload(pair.near, unready_timeout="0s")
            gateway.signal(signal.SIGTERM)
            wait_until(lambda: not is_ready(pair.near), "the tunnels to close")
            with pytest.raises(subprocess.TimeoutExpired):
                gateway.process.wait(1.5)
            accepted.sendall(end)
            assert reply.read() == end
            assert gateway.process.wait(30) == 0


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["near", "far"])
def test_grpc_calls_leave_a_stopping_gateway_and_open_ones_finish(stopped):
    with GrpcServer() as server, Pair() as pair:
        gateway = getattr(pair.start(server.address, **PATIENT), stopped)
        stub = pair.enter_context(channel(pair.address))
        requests = SimpleQueue()
        pair.callback(requests.put, None)
        replies = stub.stream_stream("/t.Test/Chat")(iter(requests.get, None), timeout=60)
        requests.put(b"before")
        assert next(replies) == b"BEFORE"
        gateway.signal(signal.SIGTERM)
        wait_until(lambda: call(stub, "Name") == "UNAVAILABLE", "new calls to need another connection")
        requests.put(b"after")
        requests.put(None)
        assert drain(replies) == ([b"AFTER"], "OK")
        assert gateway.process.wait(30) == 0


def test_a_misspelt_or_dead_export_fails_the_status():
    def exit_code():
        return main(["network", "--admin", pair.near.addresses["admin"]])

    with echo_server() as server, Pair() as pair:
        reload(pair.start(server).far, exports={"caht": {"address": server}})
        wait_until(lambda: "tunnel chat leads to 'chat', which us does not export" in problems(pair.near), "the misspelling")
        assert exit_code() == 1
        reload(pair.far, exports={"chat": {"address": closed_address()}})
        with pytest.raises(ConnectionResetError), connect(pair.tunnel) as sock:
            sock.recv(1)
        wait_until(lambda: "cannot connect to the export" in problems(pair.near), "the dead export")
        assert "export chat fails" in problems(pair.far)
        reload(pair.far, exports=pair.exports)
        wait_until(lambda: exit_code() == 0, "the repair")


@pytest.mark.slow
def test_a_second_gateway_of_a_region_is_named():
    with echo_server() as server, Pair() as pair:
        pair.start(server).gateway("eu", {}, name="eu-too", bind=f"{loopback_address()}:{PORT}")
        wait_until(lambda: pair.far.event("network_duplicate_gateway"), "the log line")
        assert pair.far.event("network_duplicate_gateway")["agents"] == ["eu", "eu-too"]
        assert "two gateways claim the region eu" in problems(pair.far)


@pytest.mark.slow
def test_the_file_limit_bounds_connections_and_one_tunnel_leaves_room_for_another():
    with echo_server() as server, Pair() as pair, ExitStack() as held:
        pair.start(server, ("prlimit", "--nofile=200:200"))
        for _ in range(134):  # 8/9 of the 150 that 200 files allow
            ping(held.enter_context(connect(pair.tunnel)))
        wait_until(lambda: refuses(pair.tunnel), "the full tunnel to refuse")
        assert "tunnel chat refuses connections" in problems(pair.near)
        with connect(pair.second_tunnel) as sock:
            ping(sock)
        held.close()
        with connect(pair.tunnel) as sock:
            ping(sock)


def test_an_http2_client_may_repeat_calls_that_reached_no_server():
    client = H2Connection()
    client.initiate_connection()
    client.send_headers(1, [(":method", "POST"), (":scheme", "http"), (":authority", "chat"), (":path", "/")], end_stream=True)
    with Pair() as pair:
        pair.start(closed_address()).near.signal(signal.SIGSTOP)  # so that it finds the connection and its first bytes together
        with connect(pair.tunnel) as sock, sock.makefile("rb") as reply:
            sock.sendall(client.data_to_send())
            pair.near.signal(signal.SIGCONT)
            events = client.receive_data(reply.read())
    assert (events[-1].error_code, events[-1].last_stream_id) == (0, 0)


@pytest.mark.slow
def test_an_agent_dials_one_address_again_when_a_gateway_behind_it_refuses():
    """As behind a Service, whose connections go to working and failing gateways."""
    refusals = []

    def serve(listener):
        while len(refusals) < 6:
            connection, caller = listener.accept()
            with connection, connection.makefile("rb") as request:
                while request.readline() != b"\r\n":
                    pass
                assert request.read(5) == b"hello"
                refusals.append(len(refusals) not in (1, 5))
                refusal = b"503 Unavailable\r\nX-Pilotfish-Undelivered: " + connection_tag(caller)
                status = refusal if refusals[-1] else b"200 OK"
                connection.sendall(b"HTTP/1.1 %b\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(30)
        pool.submit(serve, listener)
        with AgentProcess({"services": {"chat": {"hosts": ["chat"], "endpoints": [f"127.0.0.1:{listener.getsockname()[1]}"]}}}) as sidecar:
            assert [post(sidecar, b"hello") for _ in range(2)] == [200, 200]  # the second takes more than the default two retries
