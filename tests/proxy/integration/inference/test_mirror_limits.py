"""Mirrors respect token limits that agents share through Redis."""

import json

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.model_server import chat_body, model_client
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

USAGE = json.dumps({"usage": {"prompt_tokens": 500, "completion_tokens": 500}})
REPLY = response(USAGE, headers=[("Content-Type", "application/json")])
LIMIT = {"tokens": 900, "per": "1000h", "key": "header:X-User", "shared": "budget"}


def chat(client, user, host="llm"):
    headers = {"X-User": user, "Host": host}
    return client.post("/v1/chat/completions", json=chat_body("Hello"), headers=headers).status_code


@pytest.mark.parametrize(("limited", "status"), [("llm", 429), ("shadow", 200)])
def test_no_copy_passes_a_limit_that_another_agent_has_used_up(limited, status):
    with RedisServer() as redis, Upstream(REPLY) as main, Upstream(REPLY) as shadow:
        services = {
            name: {"hosts": [name], "endpoints": [server.address], "model_api": {"metrics_path": ""}}
            for name, server in (("llm", main), ("shadow", shadow))
        }
        services[limited]["rate_limits"] = [LIMIT]
        config = {"services": services, "tiers": {"l2": {"nodes": [redis.address], "timeout": "10s"}}}
        with AgentProcess(config) as agent, model_client(agent) as client:
            assert chat(client, "ann", limited) == 200
        shadow.requests.clear()
        services["llm"]["routes"] = [{"mirror": [{"service": "shadow"}]}]
        with AgentProcess(config) as agent, model_client(agent) as client:
            assert [chat(client, "ann"), chat(client, "bo")] == [status, 200]
            wait_until(lambda: any(seen.header("x-user") == "bo" for seen in shadow.requests), "a copy")
        assert [seen.header("x-user") for seen in shadow.requests] == ["bo"]
