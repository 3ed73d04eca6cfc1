"""Token limits under concurrent calls, in one agent and shared between two."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.model_server import chat_body, model_client, stream
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

CHAT = "/v1/chat/completions"
CALLS = 12
pytestmark = pytest.mark.xdist_group("token_limits")


class Rig:
    def __init__(self, server, agents, clients):
        self.server = server
        self.agents = agents
        self.clients = clients
        self.users = itertools.count()

    def new_user(self, host):
        """Returns a function that sends the user's requests. Those to a shared limit alternate between the agents."""
        headers = {"Host": host, "X-User": str(next(self.users))}
        clients = itertools.cycle(self.clients if host == "shared" else self.clients[:1])

        def send(method="POST", path=CHAT, **fields):
            body = chat_body("hi") | fields if method == "POST" else None
            return next(clients).request(method, path, json=body, headers=headers)

        return send

    def reply_with(self, tokens):
        self.server.handler = lambda _: stream("a", usage=(1, tokens))

    def call_at_once(self, count, send, tokens, **fields):
        """The statuses of calls that all reach an agent before any of them is answered."""
        release = threading.Event()
        self.server.handler = lambda _: [lambda: release.wait(60) and None, stream("a", usage=(1, tokens))]
        with ThreadPoolExecutor(count) as pool:
            calls = [pool.submit(send, **fields) for _ in range(count)]
            try:
                wait_until(lambda: self.in_flight() + sum(call.done() for call in calls) >= count, "the calls to arrive")
            finally:
                release.set()
            return sorted(call.result().status_code for call in calls)

    def in_flight(self):
        return sum(agent.metric("pilotfish_requests_in_flight") for agent in self.agents)


@pytest.fixture(scope="module")
def rig():
    with RedisServer() as redis, Upstream() as server, ExitStack() as stack:
        limit = {"tokens": 2_000, "per": "1000h", "key": "header:X-User"}
        shared = limit | {"shared": "chat"}
        pool = {"endpoints": [server.address], "model_api": {"metrics_path": ""}}
        services = {
            "own": {"hosts": ["own"], "rate_limits": [limit], **pool},
            "shared": {"hosts": ["shared"], "rate_limits": [shared], **pool},
            "router": {"hosts": ["router"], "rate_limits": [shared], "model_api": {"models": {"small": "shared"}}},
        }
        config = {"services": services, "tiers": {"l2": {"nodes": [redis.address], "timeout": "10s"}}}
        agents = [stack.enter_context(AgentProcess(config)) for _ in range(2)]
        yield Rig(server, agents, [stack.enter_context(model_client(agent)) for agent in agents])


@pytest.mark.parametrize("host", ["own", "shared"])
@pytest.mark.parametrize(
    ("fields", "tokens", "admitted"),
    [({"max_tokens": 500}, 500, 4), ({"max_tokens": 250, "n": 2}, 500, 4), ({}, 1_020, 2)],
    ids=["stated", "choices", "unstated"],
)
def test_short_replies_do_not_let_concurrent_calls_overshoot(rig, host, fields, tokens, admitted):
    send = rig.new_user(host)
    rig.reply_with(1)
    for _ in range(20):
        rig.new_user(host)()
    assert rig.call_at_once(CALLS, send, tokens, **fields) == [200] * admitted + [429] * (CALLS - admitted)


@pytest.mark.parametrize("host", ["own", "shared", "router"])
def test_a_large_maximum_with_short_replies_is_not_refused(rig, host):
    assert rig.call_at_once(3, rig.new_user(host), 5, max_tokens=32_000) == [200] * 3


@pytest.mark.parametrize("host", ["own", "router"])
def test_an_empty_bucket_refuses_only_requests_that_use_tokens(rig, host):
    send = rig.new_user(host)
    rig.reply_with(5_000)
    assert [send().status_code for _ in range(2)] == [200, 429]
    rig.server.handler = lambda _: response("{}")
    free = [("GET", "/v1/models"), ("POST", "/v1/messages/count_tokens"), ("POST", "/v1/batches/b/cancel"), ("POST", "/v1/files")]
    assert [send(*request).status_code for request in free] == [200] * 4
    assert send("POST", "/generate").status_code == 429


def test_background_responses_are_charged_although_they_report_no_usage(rig):
    send = rig.new_user("own")
    rig.server.handler = lambda _: response('{"id": "resp_1", "object": "response", "status": "queued", "usage": null}')
    assert [send(path="/v1/responses", background=True).status_code for _ in range(3)] == [200, 200, 429]


@pytest.mark.slow
def test_a_call_that_waits_in_vain_is_told_to_retry_soon(rig):
    send, release = rig.new_user("own"), threading.Event()
    rig.server.requests.clear()
    rig.server.handler = lambda _: [lambda: release.wait(60) and None, stream("a")]
    with ThreadPoolExecutor(3) as pool:
        first = pool.submit(send, max_tokens=32_000)
        wait_until(lambda: rig.server.requests, "the first call")
        refused = [call.result() for call in [pool.submit(send), pool.submit(send)]]
        release.set()
        assert [(reply.status_code, reply.headers["retry-after"]) for reply in refused] == [(429, "1")] * 2
        assert (first.result().status_code, send().status_code) == (200, 200)
