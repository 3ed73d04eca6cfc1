"""The metrics, the status and the access log agree on which requests have failed."""

import json
import threading

import grpc
import pytest

from agent.proxy.telemetry.counters import FAILURES, HANG_S, USUAL_WAITS_MAX, ServiceCounters
from agent.proxy.telemetry.outcomes import SILENCE_S, is_hang, is_stall
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.grpc_server import GrpcServer, call, channel
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.wait import wait_until

STREAM = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
EVENT = b"6\r\ndata\n\n\r\n"
NAMES = ("error", "missing", "broken", "hung", "stalled", "stopped", "subscribed", "uploading")


def endless():
    yield STREAM
    while True:
        yield EVENT
        yield lambda: threading.Event().wait(0.01)


def answer(request):
    answers = {"error": response(status=500), "missing": response(status=404), "broken": [STREAM, EVENT, Close], "hung": None}
    return {**answers, "stopped": endless()}.get(request.header("host"), STREAM + EVENT)


@pytest.fixture(scope="module")
def rig(tmp_path_factory):
    log = tmp_path_factory.mktemp("log") / "access.log"
    with Upstream(answer) as upstream, GrpcServer() as server:
        services = {name: {"hosts": [name], "endpoints": [upstream.address]} for name in NAMES}
        services["rpc"] = {"hosts": ["rpc"], "endpoints": [server.address]}
        with AgentProcess({"services": services, "log": {"access": {"path": str(log)}}}) as agent:
            yield agent, server, log


def failures(rig, service, requests=1):
    """The reasons of the service's failures, once its requests have ended."""
    agent, _, log = rig

    def logged():
        rows = [json.loads(line) for line in log.read_text().split("\n")[:-1]]
        return [row for row in rows if row["service"] == service]

    wait_until(lambda: len(logged()) == requests, "the access log")
    counts = {reason: int(agent.metric("pilotfish_requests_failed_total", service=service, reason=reason)) for reason in FAILURES}
    reasons = [reason for reason, count in counts.items() for _ in range(count)]
    assert [row["failure"] for row in logged() if "failure" in row] == reasons
    assert agent.get("/status")["services"][service]["failed"] == len(reasons)
    return reasons


@pytest.mark.parametrize(("service", "expected"), [("error", ["5xx"]), ("missing", []), ("broken", ["broken"])])
def test_responses(rig, service, expected):
    with RawClient(rig[0].egress) as client:
        client.send(b"POST / HTTP/1.1\r\nHost: %b\r\nConnection: close\r\nContent-Length: 0\r\n\r\n" % service.encode()).rest()
    assert failures(rig, service) == expected


@pytest.mark.parametrize(
    ("service", "method", "length", "expected"),
    [
        ("hung", "POST", 0, ["hung"]),
        ("stalled", "POST", 0, ["hung"]),
        ("stopped", "POST", 0, []),
        ("subscribed", "GET", 0, []),
        ("uploading", "POST", 9, []),
    ],
)
def test_clients_that_leave(rig, service, method, length, expected):
    agent = rig[0]
    client = RawClient(agent.egress).send(f"{method} / HTTP/1.1\r\nHost: {service}\r\nContent-Length: {length}\r\n\r\n".encode())
    wait_until(lambda: agent.metric("pilotfish_requests_in_flight", service=service), "the request")
    if service not in ("hung", "uploading"):
        client.until(EVENT)
    if service != "stopped":
        client.sock.settimeout(SILENCE_S + 0.2)
        with pytest.raises(TimeoutError):
            client.more()
    client.reset()
    assert failures(rig, service) == expected
    code = "0xx" if service in ("hung", "uploading") else "2xx"
    assert agent.metric("pilotfish_request_duration_seconds_count", service=service, code=code) == 1


def test_only_server_errors_of_grpc_fail(rig):
    agent, server, _ = rig
    with channel(f"127.0.0.1:{agent.egress[1]}", "rpc") as stub:
        assert call(stub, "Abort", b"no") == "NOT_FOUND"
        server.failure = grpc.StatusCode.INTERNAL
        assert call(stub, "Name") == "INTERNAL"
    assert failures(rig, "rpc", requests=2) == ["grpc"]


def test_a_wait_that_is_usual_for_the_service_is_no_hang():
    counters = ServiceCounters("model")
    assert (is_hang(counters, HANG_S / 2), is_hang(counters, 3.0)) == (False, True)
    for first_byte_s in (2.0, 4.0, 5.0):
        counters.record_first_byte(first_byte_s)
    for _ in range(100):
        counters.record_unanswered(30.0)
    assert (is_hang(counters, 3.0), is_hang(counters, 10.0)) == (False, True)


def test_stopping_a_slow_reply_among_quick_requests_is_no_hang():
    counters = ServiceCounters("chat")
    for _ in range(50):
        for first_byte_s in (3.0, *[0.002] * 100, *[0.3] * 20):
            counters.record_first_byte(first_byte_s)
        assert (is_hang(counters, 1.0), is_hang(counters, 2.5), is_hang(counters, 5.0)) == (False, False, True)


def test_a_slow_service_that_stops_responding_hangs():
    counters = ServiceCounters("model")
    for _ in range(1000):
        counters.record_first_byte(20.0)
    assert sum(is_hang(counters, 10.0) for _ in range(100)) == 100 - USUAL_WAITS_MAX


def test_a_pause_that_is_usual_for_the_service_is_no_stall():
    counters = ServiceCounters("model")
    counters.record_pause(3.0)
    assert (is_stall(counters, 4.0), is_stall(counters, 10.0)) == (False, True)
    for _ in range(100):
        counters.record_pause(0.05)
    assert (is_stall(counters, 0.5), is_stall(counters, 4.0)) == (False, True)
