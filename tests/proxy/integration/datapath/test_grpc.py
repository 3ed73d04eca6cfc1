"""Balancing, resilience and telemetry for gRPC calls."""

import contextlib
import json
import queue
import signal
import socket
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.grpc_server import GrpcServer, call, channel, drain
from tests.harness.telemetry.collector import Collector
from tests.harness.wait import wait_until

ROUND_ROBIN = {"policy": "round_robin"}


@contextlib.contextmanager
def proxied(*addresses, **service):
    config = {"services": {"app": {"hosts": ["*"], "endpoints": list(addresses), "balance": ROUND_ROBIN, **service}}}
    with AgentProcess({**config, "drain": {"idle": 0, "timeout": 60}}) as agent, channel(agent.addresses["egress"][0]) as stub:
        yield agent, stub


@pytest.fixture
def a():
    with GrpcServer("a") as server:
        yield server


@pytest.fixture
def b():
    with GrpcServer("b") as server:
        yield server


@pytest.fixture
def unreachable():
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{sock.getsockname()[1]}"


def names(stub, count, request=b""):
    return Counter(call(stub, "Name", request) for _ in range(count))


def test_a_replica_without_the_method_gets_no_more_than_its_share(a, b):
    b.failure = grpc.StatusCode.UNIMPLEMENTED
    with proxied(a.address, b.address, balance={}) as (_, stub):
        assert names(stub, 200)["UNIMPLEMENTED"] < 140


def test_calls_on_one_channel_are_balanced_and_counted(a, b):
    b.failure = grpc.StatusCode.NOT_FOUND  # the caller's error, which must not eject the endpoint
    with proxied(a.address, b.address) as (agent, stub):
        assert names(stub, 20) == {b"a": 10, "NOT_FOUND": 10}
        for status in ("OK", "NOT_FOUND"):
            assert agent.metric("pilotfish_grpc_calls_total", service="app", grpc_status=status) == 10
        call(stub, "Missing", metadata=[("x-request-id", "one")])
        assert agent.get("/why?id=one")["grpc_status"] == "UNIMPLEMENTED"


@pytest.mark.parametrize("message", [b"", b"headers first"])
def test_server_errors_eject_the_endpoint(a, b, message):
    b.failure = grpc.StatusCode.INTERNAL
    with proxied(a.address, b.address, outlier={"ejection_base": 300}) as (_, stub):
        assert names(stub, 30, message) == {b"a": 25, "INTERNAL": 5}


@pytest.mark.parametrize(("retries", "expected"), [({}, {b"a": 2, "UNAVAILABLE": 2}), ({"on": ["grpc-unavailable"]}, {b"a": 4})])
def test_unavailable_is_retried_only_on_request(a, b, retries, expected):
    b.failure = grpc.StatusCode.UNAVAILABLE
    with proxied(a.address, b.address, retries=retries) as (_, stub):
        assert names(stub, 4) == expected


def test_connection_failures_are_retried(a, unreachable):
    with proxied(unreachable, a.address) as (_, stub):
        assert names(stub, 4) == {b"a": 4}


def test_agent_errors_are_grpc_statuses(unreachable):
    with proxied(unreachable) as (_, stub), pytest.raises(grpc.RpcError) as raised:
        stub.unary_unary("/t.Test/Name")(b"")
    assert raised.value.code() == grpc.StatusCode.UNAVAILABLE
    assert f"cannot connect to {unreachable}" in raised.value.details()


def test_timeouts_end_the_call(a):
    with proxied(a.address, timeouts={"request": 0.1, "idle": 0.1}) as (_, stub):
        assert {call(stub, "Hang", message, timeout=None) for message in (b"", b"first")} == {"DEADLINE_EXCEEDED"}


def test_health_checks_follow_the_serving_status(a, b):
    a.serving.add(b"t.Test")
    health = {"grpc": True, "grpc_service": "t.Test", "interval": 0.05, "timeout": 30}
    with proxied(a.address, b.address, health=health) as (_, stub):
        wait_until(lambda: names(stub, 4) == {b"a": 4}, "b to be unhealthy")
        b.serving.add(b"t.Test")
        wait_until(lambda: b"b" in names(stub, 4), "b to recover")


def test_full_connections_do_not_block_calls():
    with GrpcServer(options=[("grpc.max_concurrent_streams", 2)]) as server, proxied(server.address) as (_, stub):
        streams = [stub.unary_stream("/t.Test/Hang")(b"open") for _ in range(7)]
        assert [next(stream) for stream in streams] == [b"open"] * 7


def test_old_connections_retire_without_cutting_streams(a):
    with proxied(a.address, limits={"connection_age_max": 0.05}) as (_, stub):
        requests = queue.Queue()
        stream = stub.stream_stream("/t.Test/Chat")(iter(requests.get, None))
        first = call(stub, "Peer")
        wait_until(lambda: call(stub, "Peer") != first, "a new connection")
        requests.put(b"late")
        requests.put(None)
        assert drain(stream) == ([b"LATE"], "OK")


def test_passthrough_connections_belong_to_one_client(a):
    with AgentProcess({"egress": {"unmatched": "pass"}}) as agent:
        address = agent.addresses["egress"][0]
        with channel(address, a.address) as first, channel(address, a.address) as second:
            assert call(first, "Peer") == call(first, "Peer") != call(second, "Peer")


def test_streams_finish_during_drain(a):
    with proxied(a.address) as (agent, stub):
        requests = queue.Queue()
        stream = stub.stream_stream("/t.Test/Chat")(iter(requests.get, None))
        requests.put(b"early")
        assert next(stream) == b"EARLY"
        agent.signal(signal.SIGTERM)
        wait_until(lambda: call(stub, "Name", timeout=2) != b"a", "GOAWAY to turn new calls away")
        requests.put(b"late")
        requests.put(None)
        assert drain(stream) == ([b"LATE"], "OK")
        assert agent.process.wait(60) == 0
        assert wait_until(lambda: agent.event("drained"), "the log")["cut"] == 0


def test_plugins_traces_and_access_log(a, b, tmp_path):
    a.failure = grpc.StatusCode.INTERNAL
    log = tmp_path / "access.log"
    with Collector() as collector:
        config = {
            "services": {"app": {"hosts": ["*"], "endpoints": [a.address]}, "shadow": {"hosts": ["shadow"], "endpoints": [b.address]}},
            "plugins": [{"name": "mirror", "config": {"mirrors": [{"to": "shadow"}]}}],
            "tracing": {"endpoint": collector.url, "sample": 1, "interval": "20ms"},
            "log": {"access": {"path": str(log), "sample": 0}},
        }
        with AgentProcess(config) as agent, channel(agent.addresses["egress"][0]) as stub:
            assert call(stub, "Name") == "INTERNAL"
            wait_until(lambda: b.calls == 1, "the mirrored call")
            (span,) = collector.wait(1)
    assert (span.failed, span.tags["rpc.grpc.status_code"], span.tags["network.protocol.version"]) == (True, 13, "2")
    assert span.tags["rpc.status_code"] == "INTERNAL"
    assert json.loads(log.read_text())["grpc_status"] == "INTERNAL"


def test_draining_sidecar_fails_no_call(a, b):
    config = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [a.address]}, "drain": {"delay": 0.1}}
    with AgentProcess(config) as leaving, proxied(leaving.addresses["ingress"][0], b.address) as (_, stub):

        def load(_):
            seen = names(stub, 4)
            while leaving.process.poll() is None:
                seen += names(stub, 4)
            return seen

        assert set(names(stub, 4)) == {b"a", b"b"}
        leaving.signal(signal.SIGTERM)
        with ThreadPoolExecutor(3) as pool:
            assert set(sum(pool.map(load, range(3)), Counter())) <= {b"a", b"b"}
