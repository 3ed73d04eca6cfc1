"""Client-chosen values that the agent retains use bounded memory, however long they are."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response

REQUESTS = 3_000
GROWN_MAX = 24 * 1024 * 1024


@pytest.mark.slow
@pytest.mark.parametrize(("target", "host", "status"), [("/{}", "{}" + "a" * 30_000, 400), ("/{}" + "a" * 16_000, "web", 200)])
def test_long_names_use_bounded_memory(target: str, host: str, status: int) -> None:
    with Upstream(response("no-store")) as upstream:
        limit = {"requests": 1_000_000, "key": "path"}
        web = {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}, "rate_limits": [limit]}
        with AgentProcess({"services": {"web": web}, "why": {"recent": 0}}) as agent:
            before = 0.0
            client = RawClient(agent.egress)
            for number in range(REQUESTS):
                reply = client.get(target.format(number), host.format(number))
                assert reply.status == status
                if reply.header("connection") == "close":
                    client.close()
                    client = RawClient(agent.egress)
                if number == 100:
                    before = agent.metric("process_resident_memory_bytes")
            client.close()
            assert agent.metric("process_resident_memory_bytes") - before < GROWN_MAX
