"""A large model call, whose body a thread parses, is treated like a small one."""

import gzip
import json
from random import Random

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.model_server import chat_body, model_client, stream, token
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

TEXT = Random(1).randbytes(1_500_000).hex()


@pytest.mark.parametrize("encoding", ["", "gzip"])
def test_it_is_routed_by_a_model_at_its_end_and_falls_back(encoding):
    with Upstream(response("busy", 429)) as main, Upstream(stream("spare")) as spare:
        services = {
            "llm": {"hosts": ["llm"], "model_api": {"models": {"large-*": "main"}}},
            "main": {"endpoints": [main.address], "model_api": {"fallback": "spare", "metrics_path": ""}},
            "spare": {"endpoints": [spare.address], "model_api": {"metrics_path": ""}},
        }
        body = json.dumps(chat_body(TEXT, model="large-1"), sort_keys=True).encode()
        body, headers = (gzip.compress(body, 1), {"Content-Encoding": encoding}) if encoding else (body, {})
        with AgentProcess({"services": services}) as agent, model_client(agent) as client:
            assert token("spare") in client.post("/v1/chat/completions", content=body, headers=headers).content
            wait_until(lambda: agent.metric("pilotfish_model_tokens_total", gen_ai_request_model="large-1") > 0, "the call to be counted")
        assert main.requests[0].body == spare.requests[0].body == body
