"""Services with `model_api`, in running agents."""

import gzip
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx
import jsonschema
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.process.browser import Browser, chromium
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.model_server import END, ROLE, STREAM_HEAD, chat_body, chunk, model_client, stream, token
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

CHAT = "/v1/chat/completions"
SECRET = "the vault opens at dawn"
USAGE = {"stream_options": {"include_usage": True}}
"""What the token limit adds to a stream."""
pytestmark = pytest.mark.xdist_group("model_api")


@pytest.fixture(scope="module")
def running():
    with Upstream() as main, Upstream() as spare:
        api = {"models": {"large-*": "spare"}, "fallback": "spare", "body_bytes_max": "200KiB", "metrics_path": ""}
        llm = {"hosts": ["llm"], "endpoints": [main.address], "model_api": api, "request_headers": {"set": {"X-Key": "main"}}}
        llm |= {"outlier": {"enabled": False}, "rate_limits": [{"tokens": 1_000_000, "per": "1000h", "key": "header:X-User"}]}
        other = {
            "endpoints": [spare.address],
            "model_api": {"model": "spare-1", "metrics_path": ""},
            "request_headers": {"set": {"X-Spare": "1"}},
        }
        with AgentProcess({"services": {"llm": llm, "spare": other}, "why": {"header": True}}) as agent, model_client(agent) as client:
            yield agent, client, main, spare


@pytest.fixture
def rig(running, request):
    _, client, main, spare = running
    client.headers["X-User"] = request.node.name
    for upstream, text in ((main, "main"), (spare, "spare")):
        upstream.requests.clear()
        upstream.handler = lambda _, text=text: stream(text)
    return running


@pytest.mark.parametrize(
    "setting", [pytest.param({"model_api": {}}, marks=pytest.mark.slow), {"balance": {"policy": "ml_optimized"}}], ids=["marked", "policy"]
)
def test_agents_agree_on_a_conversations_server(setting):
    """The servers respond without delay, so a stalled process may displace some turns. By chance, one conversation in 16 would stay."""
    with ExitStack() as stack:
        servers = [stack.enter_context(Upstream(stream(str(number)))) for number in range(4)]
        config = {"services": {"llm": {"hosts": ["*"], "endpoints": [one.address for one in servers], **setting}}}
        clients = [stack.enter_context(model_client(stack.enter_context(AgentProcess(config)))) for _ in range(2)]
        numbers = itertools.count()

        def converse():
            turns = [f"{next(numbers)} " * 5_000, "reply", "more", "reply", "more"]
            return {clients[turn % 2].post(CHAT, json=chat_body(*turns[: 2 * turn + 1])).text for turn in range(3)}

        def agree():
            used = [converse() for _ in range(12)]
            return sum(len(replies) == 1 for replies in used) >= 10 and len(set.union(*used)) > 1

        wait_until(agree, "conversations to stay on their servers")


def test_a_model_is_routed_with_the_destinations_headers(rig):
    _, client, main, spare = rig
    assert token("spare") in client.post(CHAT, json=chat_body(SECRET, model="large-70b")).content
    (received,) = spare.requests
    assert json.loads(received.body) == chat_body(SECRET, model="spare-1") | USAGE
    assert (received.header("x-spare"), received.header("x-key"), main.requests) == ("1", None, [])


FAILURES = {
    "429": response("busy", 429),
    "500": response("broken", 500),
    "closed": Close,
    "cut before a token": [STREAM_HEAD + chunk(ROLE), Close],
    "error event": STREAM_HEAD + chunk(b'event: error\ndata: {"type":"error"}\n\n') + END,
    "empty": STREAM_HEAD + END,
    "ended before a token": STREAM_HEAD + chunk(ROLE) + END,
}


@pytest.mark.parametrize("failure", FAILURES)
def test_a_failure_before_the_first_token_falls_back(rig, failure):
    agent, client, main, _ = rig
    main.handler, before = lambda _: FAILURES[failure], agent.metric("pilotfish_model_fallbacks_total")
    assert client.post(CHAT, json=chat_body(SECRET * 5_000)).content == ROLE + token("spare") + b"data: [DONE]\n\n"
    assert agent.metric("pilotfish_model_fallbacks_total", service="llm", fallback="spare") == before + 1
    assert [cluster["in_flight"] for cluster in agent.get("/clusters")] == [0, 0]


def test_client_errors_and_started_streams_do_not_fall_back(rig):
    _, client, main, spare = rig
    main.handler = lambda _: response("too long", 400)
    assert client.post(CHAT, json=chat_body("hi")).text == "too long"
    main.handler = lambda _: [STREAM_HEAD + chunk(token("half")), Close]
    with pytest.raises(httpx.RemoteProtocolError):
        client.post(CHAT, json=chat_body("hi"))
    assert spare.requests == []


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize(
    "body",
    [b'{"messages": [', b"[" * 100_000, json.dumps(chat_body("x" * 900_000)).encode()],
    ids=["cut", "nested", "large"],
)
def test_unreadable_bodies_are_forwarded_untouched(rig, body, chunked):
    _, client, main, _ = rig
    assert token("main") in client.post(CHAT, content=iter([body[:5], body[5:]]) if chunked else body).content
    received = main.requests[0].body
    assert (b"".join(received.split(b"\r\n")[1::2]) if chunked else received) == body


@pytest.mark.parametrize(
    "events", [b'data: {"error":{"message":"too long","code":400}}\n\n', ROLE + b"data: [DONE]\n\n"], ids=["rejected", "no output"]
)
def test_a_stream_without_tokens_is_not_always_a_failure(rig, events):
    _, client, main, spare = rig
    main.handler = lambda _: STREAM_HEAD + chunk(events) + END
    assert (client.post(CHAT, json=chat_body("hi")).content, spare.requests) == (events, [])


@pytest.mark.parametrize(
    ("path", "extra"),
    [
        *((path, {}) for path in ("/v1/messages/count_tokens", "/v1/rerank", "/v1/audio/speech", "/vendor/call", CHAT + "/")),
        (CHAT, {"user": "\ud83d"}),
        (CHAT, {"bias": float("-inf")}),
        (CHAT, {"stream": "yes"}),
        (CHAT, {"padding": "x" * 900_000}),
    ],
    ids=range(9),
)
def test_any_json_that_names_a_model_is_routed(rig, path, extra):
    _, client, _, spare = rig
    body = chat_body("hi", model="large-1") | extra
    assert token("spare") in client.post(path, content=json.dumps(body), headers={"Content-Type": "application/json"}).content
    assert json.loads(spare.requests[0].body) | USAGE == body | {"model": "spare-1"} | USAGE


def test_a_form_is_routed_and_its_file_is_not_charged_as_text(rig):
    _, client, _, spare = rig
    for _ in range(2):
        reply = client.post("/v1/audio/transcriptions", data={"model": "large-1"}, files={"file": bytes(5_000_000)})
        assert token("spare") in reply.content
    assert b'name="model"\r\n\r\nspare-1\r\n--' in spare.requests[0].body and bytes(5_000_000) in spare.requests[0].body


@pytest.mark.parametrize("model", ["large-1", "small"])
def test_a_compressed_body_is_routed_or_falls_back_with_the_new_model(rig, model):
    _, client, main, spare = rig
    main.handler, body = lambda _: response("busy", 429), gzip.compress(json.dumps(chat_body(SECRET, model=model) | USAGE).encode())
    assert token("spare") in client.post(CHAT, content=body, headers={"Content-Encoding": "gzip"}).content
    assert [one.body for one in main.requests] == ([body] if model == "small" else [])
    assert (json.loads(spare.requests[0].body), spare.requests[0].header("content-encoding")) == (
        chat_body(SECRET, model="spare-1") | USAGE,
        None,
    )


def test_a_call_that_may_change_state_does_not_fall_back(rig):
    _, client, main, _ = rig
    main.handler = lambda _: response("broken", 500)
    assert client.post("/v1/fine_tuning/jobs", json={"model": "small"}).status_code == 500


def test_counting_tokens_uses_none(rig):
    _, client, main, _ = rig
    main.handler = lambda _: response('{"input_tokens": 2000000}')
    assert [client.post("/v1/messages/count_tokens", json=chat_body("hi")).status_code for _ in range(2)] == [200, 200]


@pytest.mark.slow
@pytest.mark.parametrize("http", [{}, {"responses_bytes_max": "1MiB"}])
def test_a_photo_never_reaches_the_wrong_model(http):
    """The official clients write `model` after `messages`. The last service gets the client's model, not the second's."""
    with Upstream(stream("a")) as wrong, Upstream(response("busy", 429)) as busy, Upstream(stream("a")) as right:
        services = {
            "llm": {"hosts": ["llm"], "endpoints": [wrong.address], "model_api": {"models": {"vision": "busy"}, "metrics_path": ""}},
            "busy": {"endpoints": [busy.address], "model_api": {"model": "renamed", "fallback": "right", "metrics_path": ""}},
            "right": {"endpoints": [right.address]},
        }
        body = {"messages": [{"role": "user", "content": [{"image_url": {"url": "x" * 7_000_000}}]}], "model": "vision"}
        with AgentProcess({"services": services, "http": http}) as agent, model_client(agent) as client:
            assert client.post(CHAT, json=body).status_code == 200
        assert (wrong.requests, [json.loads(one.body) for one in right.requests]) == ([], [body])


def test_an_upload_that_stalls_before_its_model_is_not_sent_to_another(rig):
    agent, _, main, _ = rig
    with RawClient(agent.egress) as client:
        client.send(b'POST %b HTTP/1.1\r\nHost: llm\r\nX-Request-Timeout-Ms: 200\r\nContent-Length: 99\r\n\r\n{"mess' % CHAT.encode())
        assert client.until(b"\r\n\r\n")[9:12] in (b"408", b"504")  # 504 if the agent itself stalled past the deadline
    assert main.requests == []


def test_a_client_that_expects_100_gets_it(rig):
    agent, body = rig[0], json.dumps(chat_body("hi", model="large-1")).encode()
    with RawClient(agent.egress) as client:
        client.send(b"POST %b HTTP/1.1\r\nHost: llm\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n" % (CHAT.encode(), len(body)))
        assert client.until(b"\r\n\r\n").startswith(b"HTTP/1.1 100")
        client.send(body)
        assert token("spare") in client.reply().body


def test_http2_clients_are_routed_and_fall_back(rig):
    agent, _, main, _ = rig
    main.handler = lambda _: response("busy", 429)
    with model_client(agent, http1=False, http2=True) as client:
        for model in ("small", "large-1"):
            assert token("spare") in client.post(CHAT, json=chat_body("x" * 100_000, model=model)).content


def test_tokens_are_reported_and_prompts_are_not(rig):
    agent, client, main, _ = rig
    main.handler = lambda _: stream("a", "b", "c", usage=(70, 3))
    client.post(CHAT, json=chat_body(SECRET, model="metered"))
    client.post(CHAT, json=chat_body(SECRET, model=SECRET))
    labels = {"service": "llm", "gen_ai_request_model": "metered", "gen_ai_operation_name": "chat"}
    assert [agent.metric("gen_ai_client_token_usage_sum", gen_ai_token_type=kind, **labels) for kind in ("input", "output")] == [70, 3]
    for name in ("time_to_first_token", "time_per_output_token", "request_duration"):
        assert agent.metric(f"gen_ai_server_{name}_seconds_count", **labels) == 1
    why = client.post(CHAT, json=chat_body(SECRET), headers={"X-Pilotfish-Why": "1"})
    steps = {step["step"]: step for step in why.json()["steps"]}
    assert (steps["model"]["model"], steps["tokens"]["input_tokens"], steps["tokens"]["output_tokens"]) == ("small", 70, 3)
    assert steps["first token"]["at_ms"] > 0
    options = ("--proxy", agent.url, "--admin", agent.addresses["admin"], "-H", "X-User: why", "--data", json.dumps(chat_body(SECRET)))
    shown = pilotfish("why", f"http://llm{CHAT}", *options).stdout
    assert "first token" in shown and SECRET not in shown + why.text + agent.call("/metrics")[1].decode() + "".join(agent.stderr)


def test_a_users_tokens_are_limited(rig):
    _, client, main, _ = rig
    main.handler = lambda _: stream("a", usage=(100_000, 500_000))
    assert [client.post(CHAT, json=chat_body("hi")).status_code for _ in range(3)] == [200, 200, 429]
    assert client.post(CHAT, json=chat_body("hi"), headers={"X-User": "another"}).status_code == 200


def test_media_in_an_unread_body_is_not_charged_as_text(rig):
    _, client, _, _ = rig
    body = chat_body([{"type": "image_url", "image_url": {"url": "QUJD" * 1_200_000}}])
    assert [client.post(CHAT, json=body).status_code for _ in range(2)] == [200, 200]


def test_embeddings_fall_back_only_to_the_same_model(rig):
    agent, client, main, spare = rig
    main.handler = lambda _: response("broken", 500)
    assert [client.post("/v1/embeddings", json={"model": model, "input": "a"}).status_code for model in ("small", "spare-1")] == [500, 200]
    assert (len(spare.requests), agent.metric("pilotfish_model_fallbacks_skipped_total", reason="other_embedding_model")) == (1, 1)


def test_an_error_after_the_first_token_counts_as_one(rig):
    agent, client, main, spare = rig
    events = token("a") + b'data: {"error":{"message":"engine died"}}\n\n'
    main.handler = lambda _: STREAM_HEAD + chunk(events) + END

    def failures():
        return next(cluster["endpoints"][0]["failures"] for cluster in agent.get("/clusters") if cluster["name"] == "llm")

    before = failures()
    assert (client.post(CHAT, json=chat_body("hi", model="dies")).content, spare.requests) == (events, [])
    assert agent.metric("gen_ai_server_request_duration_seconds_count", gen_ai_request_model="dies", error_type="stream_error") == 1
    assert failures() == before + 1


def test_a_stream_that_repeats_long_instructions_still_falls_back(rig):
    _, client, main, _ = rig
    body = {"model": "small", "input": "hi", "instructions": "word " * 10_000}
    created = b"data: %b\n\n" % json.dumps({"type": "response.created", "response": body}).encode()
    main.handler = lambda _: STREAM_HEAD + chunk(created) * 2 + chunk(b'data: {"type":"error","code":"server_error"}\n\n') + END
    assert token("spare") in client.post("/v1/responses", json=body).content


@pytest.mark.parametrize(
    ("replacement", "expected"), [(stream("spare"), token("spare")), (response("no", 401), b"event: error")], ids=["stream", "refusal"]
)
def test_keepalives_reach_the_client_and_fallback_stays_possible(rig, replacement, expected):
    _, client, main, spare = rig
    release = threading.Event()
    main.handler = lambda _: [STREAM_HEAD + chunk(b": ping\n\n"), lambda: release.wait(120) and None, Close]
    spare.handler = lambda _: replacement
    try:
        with client.stream("POST", CHAT, json=chat_body("hi")) as reply:
            pieces = reply.iter_raw()
            assert next(pieces).startswith(b":")
            release.set()
            assert expected in b"".join(pieces)
    finally:
        release.set()


def test_a_client_that_leaves_is_still_charged(rig):
    agent, client, main, _ = rig
    release = threading.Event()
    main.handler = lambda _: [STREAM_HEAD + chunk(token("a") * 5), lambda: release.wait(60) and None, Close]
    with client.stream("POST", CHAT, json=chat_body("hi", model="left")) as started:
        next(started.iter_raw())
    labels = {"gen_ai_request_model": "left", "gen_ai_token_type": "output", "source": "estimated"}
    try:
        assert wait_until(lambda: agent.metric("pilotfish_model_tokens_total", **labels), "the call to end") == 2  # five characters
    finally:
        release.set()


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ("model_api: {fallback: nowhere}", "expected another service"),
        ("model_api: {models: {big: nowhere}}", "model_api.models.big"),
        ("rate_limits: [{tokens: 5}]", "needs `model_api`"),
        ("model_api: {}, rate_limits: [{tokens: 5, shared: chat}]", "Redis under `tiers`"),
        ("model_api: {}, rate_limits: [{tokens: 5, requests: 5}]", "exactly one of requests and tokens"),
    ],
)
def test_invalid_settings_are_explained(tmp_path, service, message):
    (tmp_path / "agent.yaml").write_text(f"services: {{llm: {{endpoints: ['127.0.0.1:1'], {service}}}}}")
    assert message in pilotfish("check", "--config", str(tmp_path / "agent.yaml")).stderr


@pytest.mark.slow
def test_a_service_may_only_route_by_model():
    with Upstream(stream("a")) as server:
        services = {
            "llm": {"hosts": ["llm"], "model_api": {"models": {"small": "pool", "large-*": "pool"}}},
            "pool": {"endpoints": [server.address]},
        }
        with AgentProcess({"services": services}) as agent, model_client(agent) as client:
            assert [client.post(CHAT, json=chat_body("hi", model=model)).status_code for model in ("small", "unknown")] == [200, 503]
            for _ in range(2):
                assert [model["id"] for model in client.get("/v1/models").json()["data"]] == ["small"]


@pytest.mark.slow
def test_calls_and_load_reports_pass_through_mtls():
    def serve(request):
        return response("llamacpp:requests_processing 2\n") if request.target == "/metrics" else stream("a", usage=(9, 1))

    with Upstream(serve) as app, sidecars(app.address, model_api={}) as (caller, server), model_client(caller) as client:
        assert token("a") in client.post(CHAT, json=chat_body("x" * 500_000)).content
        for agent in (caller, server):
            wait_until(lambda agent=agent: agent.metric("pilotfish_model_server_requests", state="running") == 2, "the server's load")
            assert agent.metric("gen_ai_client_token_usage_sum") == 10


@pytest.mark.slow
def test_a_full_buffer_budget_forwards_requests_unread():
    with Upstream(stream("a")) as server:
        services = {"llm": {"hosts": ["llm"], "endpoints": [server.address], "model_api": {"metrics_path": ""}}}
        with AgentProcess({"services": services, "http": {"responses_bytes_max": "1MiB"}}) as agent, model_client(agent) as client:
            for size in (3_000_000, 300_000):  # the second is read, because the first left nothing in the budget
                assert token("a") in client.post(CHAT, json=chat_body("x" * size)).content
                assert json.loads(server.requests[-1].body) == chat_body("x" * size)
                assert agent.metric("pilotfish_model_unread_requests_total", reason="memory") == 1


@pytest.fixture(scope="module")
def fleet():
    """A caller, a model server's agent and a coordinator."""

    def serve(request):
        load = 'vllm:num_requests_running{engine="0"} 8\nvllm:num_requests_waiting{engine="0"} 3\nvllm:kv_cache_usage_perc 0.5\n'
        return response(load) if request.target == "/metrics" else stream("a", "b", usage=(40, 2))

    with Upstream(serve) as app, CoordinatorProcess({"agents": {"heartbeat": "250ms"}}) as head:
        control, api = {"coordinators": head.addresses["agents"], "interval": "100ms"}, {"metrics_interval": "100ms"}
        served = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [app.address], "model_api": api}}
        with AgentProcess({**served, "agent": {"id": "server"}, "control": {**control, "service": "llm"}}) as server:
            services = {"llm": {"hosts": ["llm"], "endpoints": server.addresses["ingress"], "model_api": api}}
            with AgentProcess({"services": services, "control": control}) as caller, model_client(caller) as client:

                def summaries():
                    client.post(CHAT, json=chat_body("hi"))
                    rows = ask(head, "GET", "/v1/inference")[1]
                    return len(rows) == 2 and all(row["output_tokens_per_s"] for row in rows) and rows

                yield head, caller, summaries


def test_server_load_and_token_rates_reach_the_coordinator(fleet):
    head, caller, summaries = fleet
    rows = wait_until(summaries, "token rates from both sides")
    jsonschema.validate(rows, ask(head, "GET", "/v1/openapi.json")[1]["components"]["schemas"]["Inference"])
    assert [(row["service"], row["model"], row["measured_at"]) for row in rows] == [("llm", "small", side) for side in ("client", "server")]
    assert rows[0]["input_tokens_per_s"] == pytest.approx(20 * rows[0]["output_tokens_per_s"], rel=0.05)
    wait_until(lambda: caller.metric("pilotfish_model_server_requests", state="waiting") == 3, "the server's queue")

    def replica():
        summaries()
        metrics = ask(head, "GET", "/v1/agents/server")[1]["sections"]["replica"]["metrics"]
        return metrics.get("queue_time_s") and metrics["output_tokens_per_s"] and metrics

    assert wait_until(replica, "metrics for scaling").items() >= {"queue": 3, "kv_cache": 0.5}.items()


@pytest.mark.slow
@pytest.mark.skipif(chromium() is None, reason="there is no Chromium")
def test_the_console_shows_model_traffic(fleet):
    head, _, summaries = fleet
    wait_until(summaries, "token rates")
    with Browser() as browser:
        browser.open(f"http://{head.addresses['coordinator'][0]}/")
        browser.shows("#inference", "llm", "small", "server")
        assert browser.problems == []


CREDENTIALS = ("authorization", "x-api-key", "api-key", "x-goog-api-key", "cookie", "openai-organization", "helicone-auth")


def test_credentials_do_not_reach_another_provider():
    own_key = {"request_headers": {"set": {"Authorization": "Bearer second"}}}
    destinations = {
        "own-key": (own_key, False),
        "same-operator": ({}, True),
        "told-to-drop": ({"model_api": {"client_credentials": "drop", "metrics_path": ""}}, False),
        "told-to-pass": ({**own_key, "model_api": {"client_credentials": "pass", "metrics_path": ""}}, True),
    }
    with Upstream(response("busy", 429)) as busy, Upstream(stream("a")) as second:
        services = {}
        for name, (settings, _) in destinations.items():
            api = {"fallback": name, "models": {"routed": name}, "metrics_path": ""}
            services[f"to-{name}"] = {"hosts": [name], "endpoints": [busy.address], "model_api": api}
            services[name] = {"endpoints": [second.address], **settings}
        with AgentProcess({"services": services}) as agent, model_client(agent) as client:
            for (name, (settings, passes)), model in itertools.product(destinations.items(), ("small", "routed")):
                headers = {"Host": name, "Anthropic-Version": "1", **dict.fromkeys(CREDENTIALS, "first")}
                client.post(CHAT + "?key=first&api-version=2", json=chat_body("hi", model=model), headers=headers).raise_for_status()
                received = second.requests[-1]
                expected = dict.fromkeys(CREDENTIALS, "first" if passes else None)
                if "request_headers" in settings:
                    expected["authorization"] = "Bearer second"
                assert {header: received.header(header) for header in CREDENTIALS} == expected
                assert received.target == CHAT + ("?key=first&api-version=2" if passes else "?api-version=2")
                assert received.header("anthropic-version") == "1"


@pytest.mark.slow
def test_a_shared_limit_holds_across_agents_and_survives_losing_redis():
    with RedisServer() as redis, Upstream(stream("a", usage=(500, 100))) as server, ExitStack() as stack:
        limit = {"tokens": 1_000, "per": "1000h", "key": "header:X-User", "shared": "chat"}
        api = {"metrics_path": "", "body_bytes_max": "100KiB"}
        llm = {"hosts": ["llm"], "endpoints": [server.address], "model_api": api, "rate_limits": [limit]}
        config = {"services": {"llm": llm}, "tiers": {"l2": {"nodes": [redis.address], "timeout": "10s"}}}
        agents = [stack.enter_context(AgentProcess(config)) for _ in range(3)]
        clients = [stack.enter_context(model_client(agent)) for agent in agents]

        def call(client, user, text="word " * 400):
            return client.post(CHAT, json=chat_body(text) | {"max_tokens": 100}, headers={"X-User": user}).status_code

        assert [call(client, "one") for client in clients] == [200, 200, 429]
        unread = "word " * 200_000  # keeps arriving while Redis is asked
        assert (call(clients[2], "two", unread), json.loads(server.requests[-1].body)["messages"][1]["content"]) == (200, unread)
        redis.kill()
        assert [call(clients[0], "three") for _ in range(3)] == [200, 200, 429]
        assert agents[0].metric("pilotfish_model_shared_limit_errors_total") > 0


@pytest.mark.slow
def test_routed_uploads_wait_for_memory():
    with Upstream(stream("a")) as server:
        services = {"llm": {"hosts": ["llm"], "model_api": {"models": {"vision": "pool"}}}, "pool": {"endpoints": [server.address]}}
        body = {"messages": [{"role": "user", "content": [{"image_url": {"url": "x" * 2_000_000}}]}], "model": "vision"}
        config = {"services": services, "http": {"responses_bytes_max": "1MiB"}}
        with AgentProcess(config) as agent, model_client(agent) as client, ThreadPoolExecutor(8) as pool:
            assert set(pool.map(lambda _: client.post(CHAT, json=body).status_code, range(8))) == {200}
