"""An application with many headers works once its operator has raised the limit for heads."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.upstream import Upstream, response


def fields(count):
    return [(f"x-field-{number}", "v") for number in range(count)]


def answer(request):
    return response("ok", headers=fields(int(request.header("x-wanted") or 0)))


def status_over_http1(agent, sent, wanted=0):
    lines = [f"{name}: {value}" for name, value in fields(sent)]
    with RawClient(agent.egress) as client:
        return client.get("/", "web", f"x-wanted: {wanted}", *lines).status


def status_over_http2(agent, sent, wanted=0):
    with Peer.connect(agent.egress) as client:
        return client.fetch("web", "/", [("x-wanted", str(wanted)), *fields(sent)])[0]


@pytest.mark.parametrize(("http", "count_max"), [({}, 128), ({"head_bytes_max": "8KiB"}, 128), ({"head_bytes_max": "64KiB"}, 256)])
def test_the_number_of_fields_follows_the_size_of_heads(http, count_max):
    with Upstream(answer) as upstream:
        web = {"hosts": ["web"], "endpoints": [upstream.address], "protocol": "http1"}
        with AgentProcess({"services": {"web": web}, "http": http}) as agent:
            for status in (status_over_http1, status_over_http2):
                assert status(agent, count_max - 10, wanted=count_max - 10) == 200
                assert status(agent, count_max + 1) == 431
                assert status(agent, 0, wanted=count_max + 1) == 502
