"""With default settings, POSTs leave a region that fails, and return to it."""

import json
import threading
from contextlib import ExitStack
from http.client import HTTPConnection

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

BODY = json.dumps({"model": "small", "messages": [{"role": "user", "content": "Hello"}]})


@pytest.mark.slow
@pytest.mark.parametrize("kind", [{}, {"model_api": {"metrics_path": ""}}], ids=["plain", "model"])
def test_errors_alone_move_the_traffic_and_probes_bring_it_back(kind):
    local_status = [500]

    def served_by():
        connection = HTTPConnection(*agent.egress, timeout=60)
        connection.request("POST", "/v1/chat/completions", BODY, {"Host": "chat", "Content-Type": "application/json"})
        with connection.getresponse() as reply:
            region = json.load(reply)["region"] if reply.status == 200 else None
        connection.close()
        return region

    with ExitStack() as stack:
        local = [stack.enter_context(Upstream(lambda _: response('{"region": "eu"}', status=local_status[-1]))) for _ in "abc"]
        remote = stack.enter_context(Upstream(response('{"region": "us"}')))
        endpoints = [{"address": server.address, "zone": zone} for server, zone in zip(local, "abc", strict=True)]
        service = {"hosts": ["chat"], "endpoints": [*endpoints, {"address": remote.address, "region": "us"}], **kind}
        agent = stack.enter_context(AgentProcess({"agent": {"region": "eu", "zone": "a"}, "services": {"chat": service}}))
        assert [served_by() for _ in range(40)].count("us") >= 30
        wait_until(lambda: agent.event("region ejected"), "the log line")
        local_status.append(200)
        wait_until(lambda: served_by() == "eu" and agent.event("region returned"), "the return")


@pytest.mark.slow
@pytest.mark.parametrize("kind", [{}, {"model_api": {"metrics_path": ""}}], ids=["plain", "model"])
def test_streams_that_send_no_first_event_move_the_traffic(kind):
    """A model server sends its response head before it asks its engine."""
    head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
    events = b"e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n"
    engine_works = threading.Event()
    engine_works.set()

    def call():
        connection = HTTPConnection(*agent.egress, timeout=60)
        stack.callback(connection.close)
        connection.request("POST", "/v1/chat/completions", BODY, {"Host": "chat", "Content-Type": "application/json"})
        return connection

    with ExitStack() as stack:
        local = stack.enter_context(Upstream(lambda _: [head, lambda: engine_works.wait(60), events]))
        remote = stack.enter_context(Upstream(lambda _: head + events))
        service = {"hosts": ["chat"], "endpoints": [local.address, {"address": remote.address, "region": "us"}], **kind}
        agent = stack.enter_context(AgentProcess({"agent": {"region": "eu"}, "services": {"chat": service}}))
        stack.callback(engine_works.set)
        assert call().getresponse().read() == b"data: [DONE]\n\n"
        engine_works.clear()
        for _ in range(3):
            call()
        wait_until(lambda: call() and agent.event("region ejected"), "the ejection", interval_s=0.25)
