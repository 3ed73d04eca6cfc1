"""Token limits under concurrent calls, in one agent and shared between two."""

import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.model_server import END, STREAM_HEAD, chat_body, chunk, model_client, stream, token
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

CHAT = "/v1/chat/completions"
RESPONSES = "/v1/responses"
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
            "thinker": {"hosts": ["thinker"], "rate_limits": [limit], **pool},
            "large": {"hosts": ["large"], "rate_limits": [limit | {"tokens": 200_000}], **pool},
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


def test_calls_that_run_into_the_clients_deadline_are_charged(rig):
    headers, release = {"Host": "own", "X-User": "impatient", "X-Request-Timeout-Ms": "300"}, threading.Event()
    rig.server.handler = lambda _: [lambda: release.wait(60) and None]
    body = chat_body("hi", model="plain") | {"stream": False}
    try:
        assert [rig.clients[0].post(CHAT, json=body, headers=headers).status_code for _ in range(3)] == [504, 504, 429]
    finally:
        release.set()


@pytest.mark.parametrize(("is_stream", "status"), [(False, 429), (True, 200)])
def test_a_call_abandoned_before_its_response_is_charged_for_output_unless_it_streams(rig, is_stream, status):
    headers, release = {"Host": "own", "X-User": f"abandons-{is_stream}"}, threading.Event()
    rig.server.requests.clear()
    rig.server.handler = lambda _: [lambda: release.wait(60) and None]
    body = json.dumps(chat_body("hi", model="plain") | {"stream": is_stream})
    url = rig.clients[0].base_url
    try:
        for number in (1, 2):
            with closing(HTTPConnection(url.host, url.port)) as connection:
                connection.request("POST", CHAT, body, headers)
                wait_until(lambda number=number: len(rig.server.requests) == number, "the call")
            wait_until(lambda: rig.in_flight() == 0, "the call to end")
    finally:
        release.set()
    rig.reply_with(1)
    assert rig.clients[0].post(CHAT, json=chat_body("hi"), headers=headers).status_code == status


@pytest.mark.parametrize("sent", [b"", STREAM_HEAD + chunk(token("a"))], ids=["before the head", "after a token"])
@pytest.mark.parametrize(("model", "used", "status"), [("reasons", 100_000_000, 429), ("plain", 1, 200)])
def test_a_stopped_stream_is_charged_for_hidden_reasoning(rig, sent, model, used, status):
    rig.reply_with(used)
    assert rig.new_user("thinker")(model=model).status_code == 200
    headers, release = {"Host": "thinker", "X-User": f"stops-{model}-{len(sent)}"}, threading.Event()
    rig.server.requests.clear()
    rig.server.handler = lambda _: [sent, lambda: release.wait(60) and None]
    url = rig.clients[0].base_url
    try:
        with closing(HTTPConnection(url.host, url.port)) as connection:
            connection.request("POST", CHAT, json.dumps(chat_body("hi", model=model) | {"max_tokens": 5_000}), headers)
            wait_until(lambda: rig.server.requests, "the call")
            assert not release.wait(0.2)  # the model reasons
        wait_until(lambda: rig.in_flight() == 0, "the call to end")
    finally:
        release.set()
    rig.reply_with(1)
    assert rig.clients[0].post(CHAT, json=chat_body("hi"), headers=headers).status_code == status


def test_reasoning_that_shows_only_in_the_total_is_charged(rig):
    send = rig.new_user("own")
    usage = {"prompt_tokens": 5, "completion_tokens": 5, "total_tokens": 3_000}
    rig.server.handler = lambda _: response(json.dumps({"choices": [], "usage": usage}))
    assert [send().status_code for _ in range(2)] == [200, 429]


@pytest.mark.parametrize(("fields", "status"), [({"prompt": ["a", "b"]}, 429), ({"prompt": "a", "n": 2}, 429), ({"prompt": "a"}, 200)])
def test_choices_that_llama_cpp_leaves_out_of_its_usage_are_charged(rig, fields, status):
    send = rig.new_user("own")
    counts = {"usage": {"prompt_tokens": 1, "completion_tokens": 1}, "timings": {"predicted_n": 1}}
    rig.server.handler = lambda _: response(json.dumps({"choices": [{"text": "a"}, {"text": "word " * 2_000}], **counts}))
    assert [send(path="/v1/completions", **fields).status_code for _ in range(2)] == [200, status]


def background(status, usage=None):
    return {"id": "resp_1", "object": "response", "background": True, "status": status, "usage": usage}


def events(*responses):
    lines = [json.dumps({"type": f"response.{one['status']}", "response": one}) for one in responses]
    return STREAM_HEAD + b"".join(chunk(f"data: {line}\n\n".encode()) for line in lines) + END


USAGE = {"input_tokens": 1, "output_tokens": 1}
UNFINISHED = {
    "queued": response(json.dumps(background("queued"))),
    "usage so far": response(json.dumps(background("in_progress", USAGE))),
    "interrupted stream": events(background("queued")),
    "no response": Close,
}
FINISHED = {
    "at once": response(json.dumps(background("completed", USAGE))),
    "streamed": events(background("queued"), background("completed", USAGE)),
    "refused": response("{}", 400),
}


@pytest.mark.parametrize("host", ["own", "shared"])
@pytest.mark.parametrize("reply", UNFINISHED)
def test_an_unfinished_background_response_is_charged_its_maximum(rig, host, reply):
    send = rig.new_user(host)
    rig.server.handler = lambda _: UNFINISHED[reply]
    assert send(path=RESPONSES, background=True, max_output_tokens=5_000, max_tokens=1).status_code != 429
    rig.reply_with(1)
    assert send().status_code == 429


def test_leaving_a_background_stream_does_not_avoid_the_charge(rig):
    headers, release = {"Host": "own", "X-User": "leaves"}, threading.Event()
    rig.server.handler = lambda _: [events(background("queued")).removesuffix(END), lambda: release.wait(60) and None]
    body = {"model": "m", "input": "hi", "background": True, "stream": True, "max_output_tokens": 5_000}
    try:
        with rig.clients[0].stream("POST", RESPONSES, json=body, headers=headers) as reply:
            assert "queued" in next(reply.iter_lines())
        rig.reply_with(1)
        assert rig.clients[0].post(CHAT, json=chat_body("hi"), headers=headers).status_code == 429
    finally:
        release.set()


@pytest.mark.parametrize("reply", FINISHED)
def test_a_finished_background_response_is_charged_its_usage(rig, reply):
    send = rig.new_user("own")
    rig.server.handler = lambda _: FINISHED[reply]
    send(path=RESPONSES, background=True, max_output_tokens=5_000)
    rig.reply_with(1)
    assert send().status_code == 200


@pytest.mark.parametrize("flag", [True, "true"], ids=["in the request", "only in the response"])
def test_a_background_response_without_a_maximum_is_charged_a_large_one(rig, flag):
    send = rig.new_user("large")
    rig.server.handler = lambda _: UNFINISHED["queued"]
    assert [send(path=RESPONSES, background=flag).status_code for _ in range(3)] == [200, 200, 429]


def test_a_background_response_without_a_maximum_costs_at_most_one_bucket(rig):
    send = rig.new_user("own")
    rig.server.handler = lambda _: UNFINISHED["queued"]
    assert send(path=RESPONSES, background=True).status_code == 200
    refusal = send(path=RESPONSES, background=True)
    assert refusal.status_code == 429
    assert int(refusal.headers["Retry-After"]) < 1000 * 3600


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


def test_a_shared_limit_holds_where_scripts_cannot_read_the_time():
    with RedisServer(rename_command='TIME ""') as redis, Upstream() as server, ExitStack() as stack:
        limit = {"tokens": 2_000, "per": "1000h", "key": "header:X-User", "shared": "chat"}
        service = {"hosts": ["shared"], "rate_limits": [limit], "endpoints": [server.address], "model_api": {"metrics_path": ""}}
        config = {"services": {"shared": service}, "tiers": {"l2": {"nodes": [redis.address], "timeout": "10s"}}}
        agents = [stack.enter_context(AgentProcess(config)) for _ in range(2)]
        rig = Rig(server, agents, [stack.enter_context(model_client(agent)) for agent in agents])
        rig.reply_with(3_000)
        send = rig.new_user("shared")
        assert send().status_code == 200
        wait_until(lambda: any(float(redis.cli("ZSCORE", name, "level")) < 0 for name in redis.cli("KEYS", "pf:l:*")), "the charge")
        assert send().status_code == 429
