"""What a fallback must not repeat, lose or leak, seen through OpenAI's client."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import openai
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.model_server import END, STREAM_HEAD, chunk, model_client
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("fallback")
JSON = [("Content-Type", "application/json")]


def event(kind, **members):
    return b"event: %b\ndata: %b\n\n" % (kind.encode(), json.dumps({"type": kind, **members}).encode())


def item(kind):
    return event("response.output_item.added", item={"type": kind})


def error(status, message="failed", headers=(), **members):
    return response(json.dumps({"error": {"message": message, **members}}), status, [*JSON, *headers])


def stored(response_id):
    return response(json.dumps({"id": response_id, "object": "response", "output": []}), 200, JSON)


CREATED = event("response.created", response={"id": "resp_streamed", "object": "response"})
SERVER_ERROR = event("error", code="server_error")


@pytest.fixture(scope="module")
def running():
    with Upstream() as main, Upstream() as spare:
        lenient = {"outlier": {"enabled": False}, "breaker": {"enabled": False}}
        llm = {"hosts": ["llm"], "endpoints": [main.address], "model_api": {"fallback": "spare", "metrics_path": ""}, **lenient}
        other = {"endpoints": [spare.address], "request_headers": {"set": {"Authorization": "Bearer second"}}, **lenient}
        router = {"hosts": ["router"], "model_api": {"models": {"m": "llm", "keyed": "spare"}}}
        config = {"services": {"llm": llm, "spare": other, "router": router}, "http": {"responses_bytes_max": "1MiB"}}
        with AgentProcess(config) as agent, model_client(agent) as http:
            options = {"api_key": "first", "max_retries": 0, "default_headers": {"Host": "llm"}, "timeout": 60}
            with openai.OpenAI(base_url=f"{agent.url}/v1", **options) as client:
                yield agent, http, client, main, spare


@pytest.fixture
def rig(running):
    for upstream, name in zip(running[3:], ("resp_main", "resp_spare"), strict=True):
        upstream.requests.clear()
        upstream.handler = lambda _, name=name: stored(name)
    return running


@pytest.mark.parametrize(
    ("output", "repeats"),
    [
        *((item(kind), 0) for kind in ("mcp_call", "web_search_call", "code_interpreter_call", "future_call")),
        (event("response.mcp_call.in_progress"), 0),
        *((event("content_block_start", content_block={"type": kind}), 0) for kind in ("server_tool_use", "mcp_tool_use")),
        (item("message") + event("response.content_part.added"), 1),
        (event("content_block_start", content_block={"type": "text", "text": ""}), 1),
    ],
    ids=range(9),
)
def test_a_started_tool_is_not_run_again(rig, output, repeats):
    _, http, _, main, spare = rig
    for ending in (SERVER_ERROR, b""):
        main.handler = lambda _, ending=ending: STREAM_HEAD + chunk(CREATED + output + ending) + END
        assert (output in http.post("/v1/responses", json={"model": "m", "stream": True}).content) == (not repeats)
    assert len(spare.requests) == 2 * repeats


@pytest.mark.parametrize("extra", [{"tools": [{"type": "mcp"}]}, {"mcp_servers": [{"type": "url"}]}, {"background": True}], ids=range(3))
def test_a_request_with_side_effects_falls_back_only_if_it_was_turned_away(rig, extra):
    _, http, _, main, spare = rig
    for failure, status in ((error(500), 500), (Close, 502), (error(429), 200)):
        main.handler = lambda _, failure=failure: failure
        assert http.post("/v1/responses", json={"model": "m", **extra}).status_code == status
    assert len(spare.requests) == 1


@pytest.mark.parametrize(
    ("progress", "background"), [(item("web_search_call"), False), (item("reasoning"), False), (b"", True)], ids=range(3)
)
def test_progress_reaches_the_client_before_any_text(rig, progress, background):
    _, _, client, main, _ = rig
    release = threading.Event()
    main.handler = lambda _: [STREAM_HEAD + chunk(CREATED + progress), lambda: release.wait(120) and None, END]
    try:
        with client.responses.create(model="m", input="hi", stream=True, background=background) as events:
            assert next(events).type == "response.created"
            assert background or next(events).type == "response.output_item.added"
    finally:
        release.set()


def test_a_service_that_only_routes_passes_custom_headers_but_no_credentials(rig):
    _, _, client, _, spare = rig
    headers = {"Host": "router", "X-Title": "game", "X-Api-Key": "first"}
    client.responses.create(model="keyed", input="hi", extra_headers=headers, extra_query={"trace": "1", "code": "first"})
    (received,) = spare.requests
    assert (received.header("x-title"), received.header("x-api-key")) == ("game", None)
    assert (received.target, received.header("authorization")) == ("/v1/responses?trace=1", "Bearer second")


def test_only_known_headers_and_parameters_reach_another_provider(rig):
    _, _, client, main, spare = rig
    main.handler = lambda _: error(429)
    spare.handler = lambda _: response("{}", 200, [*JSON, ("Set-Cookie", "session=second")])
    headers = {"OpenAI-Beta": "2", **dict.fromkeys(("x-ms-client-principal", "x-portkey-config", "anthropic-user-profile-id"), "first")}
    query = {"code": "first", "api-version": "2", "invented": "first"}
    reply = client.responses.with_raw_response.create(model="m", input="hi", extra_headers=headers, extra_query=query)
    (received,) = spare.requests
    assert [name for name in headers if received.header(name)] == ["OpenAI-Beta"]
    assert (received.target, received.header("authorization")) == ("/v1/responses?api-version=2", "Bearer second")
    assert (received.header("content-type"), reply.headers.get("set-cookie")) == ("application/json", None)


@pytest.mark.parametrize("status", [400, 401, 404])
def test_a_fallbacks_refusal_is_reported_to_the_operator_instead_of_the_client(rig, status):
    agent, _, client, main, spare = rig
    main.handler = lambda _: error(429, "slow down", [("Retry-After", "7")])
    spare.handler = lambda _: error(status)
    before = agent.metric("pilotfish_model_fallbacks_skipped_total", service="llm", reason="refused")
    with pytest.raises(openai.RateLimitError, match="slow down") as raised:
        client.responses.create(model="m", input="hi")
    assert raised.value.response.headers["retry-after"] == "7"
    assert agent.metric("pilotfish_model_fallbacks_skipped_total", service="llm", reason="refused") == before + 1
    wait_until(lambda: any("fallback refused" in line and f'"status": {status}' in line for line in agent.stderr), "the log line")


@pytest.mark.parametrize(
    ("failure", "status"), [(Close, 502), (error(429, "x" * 900_000), 429), (STREAM_HEAD + chunk(SERVER_ERROR) + END, 502)], ids=range(3)
)
def test_a_failure_without_a_usable_response_stays_retryable(rig, failure, status):
    _, http, _, main, spare = rig
    main.handler = lambda _: failure
    spare.handler = lambda _: error(401)
    assert (http.post("/v1/responses", json={"model": "m"}).status_code, len(spare.requests)) == (status, 1)


@pytest.mark.parametrize("state", [{"previous_response_id": "resp_of_main"}, {"conversation": "conv_1"}], ids=range(2))
def test_a_follow_up_is_not_sent_to_a_fallback_without_its_history(rig, state):
    _, _, client, main, spare = rig
    main.handler = lambda _: error(429)
    spare.handler = lambda request: error(404) if request.method == "GET" else stored("resp_without_history")
    with pytest.raises(openai.RateLimitError):
        client.responses.create(model="m", input="hi", **state)
    assert "POST" not in [request.method for request in spare.requests]


def test_a_fallbacks_response_is_followed_up_and_retrieved_there(rig):
    _, _, client, main, spare = rig
    main.handler = lambda _: error(500)
    first = client.responses.create(model="m", input="hi").id
    client.responses.create(model="m", input="more", previous_response_id=first)
    client.responses.retrieve(first)
    client.responses.cancel(first)
    assert (len(main.requests), [request.header("authorization") for request in spare.requests]) == (1, ["Bearer second"] * 4)


@pytest.mark.parametrize("status", [400, 404, 503])
def test_an_agent_finds_a_fallbacks_response_that_it_has_not_seen(rig, status):
    _, _, client, main, spare = rig
    main.handler = lambda _: error(status, code="previous_response_not_found")
    assert client.responses.create(model="m", input="more", previous_response_id=f"resp_a{status}").id == "resp_spare"
    assert client.responses.retrieve(f"resp_b{status}").id == "resp_spare"
    targets = [f"/v1/responses/resp_a{status}", "/v1/responses", f"/v1/responses/resp_b{status}"]
    assert [request.target for request in spare.requests] == targets


def test_the_search_reaches_a_fallback_after_an_error_without_a_code(rig):
    _, _, client, main, _ = rig
    main.handler = lambda _: error(400, "Previous response with id 'resp_bare' not found.")
    assert client.responses.create(model="m", input="more", previous_response_id="resp_bare").id == "resp_spare"


@pytest.mark.parametrize("action", ["compact", "input_tokens"])
def test_compacting_and_counting_find_a_fallbacks_response(rig, action):
    _, _, client, main, spare = rig
    call = client.responses.compact if action == "compact" else client.responses.input_tokens.count
    main.handler = lambda _: error(400, code="previous_response_not_found")
    for _ in range(2):
        call(model="m", previous_response_id=f"resp_{action}")
    targets = [f"/v1/responses/resp_{action}", f"/v1/responses/{action}", f"/v1/responses/{action}"]
    assert (len(main.requests), [request.target for request in spare.requests]) == (1, targets)


def test_a_fallback_does_not_compact_for_another_service(rig):
    _, _, client, main, spare = rig
    main.handler = lambda _: error(429)
    with pytest.raises(openai.RateLimitError):
        client.responses.compact(model="m", input="hi")
    assert not spare.requests


def test_an_id_that_no_service_knows_gets_the_first_services_error(rig):
    _, _, client, main, spare = rig
    main.handler = lambda _: error(400, "expired", code="previous_response_not_found")
    spare.handler = lambda _: error(404)
    with pytest.raises(openai.BadRequestError, match="expired"):
        client.responses.create(model="m", input="more", previous_response_id="resp_gone")
    main.handler = lambda _: error(400, "too long")
    with pytest.raises(openai.BadRequestError, match="too long"):
        client.responses.create(model="m", input="more", previous_response_id="resp_gone")
    assert len(spare.requests) == 1


LARGE = {"input": [{"image_url": "x" * 1_500_000}], "model": "m"}


@pytest.mark.parametrize("host", ["llm", "router"])
def test_large_requests_wait_for_memory_and_keep_their_fallback(rig, host):
    _, http, _, main, _ = rig
    main.handler = lambda _: error(500)
    with ThreadPoolExecutor(4) as pool:
        statuses = pool.map(lambda _: http.post("/v1/responses", json=LARGE, headers={"Host": host}).status_code, range(4))
        assert list(statuses) == [200] * 4


@pytest.mark.slow
@pytest.mark.parametrize("host", ["llm", "router"])
def test_a_slow_calls_copy_delays_an_upload_but_does_not_fail_it(rig, host):
    agent, http, _, main, _ = rig
    release = threading.Event()
    main.handler = lambda _: [lambda: release.wait(120) and None, stored("resp_slow")]
    with ThreadPoolExecutor(1) as pool:
        try:
            slow = pool.submit(http.post, "/v1/responses", json=LARGE)
            wait_until(lambda: main.requests, "the slow call")
            main.handler = lambda _: stored("resp_main")
            assert http.post("/v1/responses", json=LARGE, headers={"Host": host, "X-Request-Timeout-Ms": "10000"}).status_code == 200
        finally:
            release.set()
        assert slow.result().status_code == 200
    wait_until(lambda: agent.metric("pilotfish_slow_reader_bytes") == 0, "the copies to be released")


INTERACTIONS = "/v1beta/interactions"
GENERATE = "/v1beta/models/m:generateContent"


def interaction(name, status="completed"):
    return response(json.dumps({"id": name, "status": status, "steps": []}), 200, JSON)


def step_event(kind, **members):
    return b"event: %b\ndata: %b\n\n" % (kind.encode(), json.dumps({"event_type": kind, **members}).encode())


def test_a_fallbacks_interaction_is_followed_up_and_retrieved_there(rig):
    _, http, _, main, spare = rig
    main.handler = lambda _: error(503)
    spare.handler = lambda request: error(404) if "of_main" in request.target else interaction("v1_spare")
    assert http.post(INTERACTIONS, json={"model": "m", "input": "hi"}).json()["id"] == "v1_spare"
    assert http.post(INTERACTIONS, json={"model": "m", "input": "more", "previous_interaction_id": "v1_spare"}).status_code == 200
    assert http.get(f"{INTERACTIONS}/v1_spare", headers={"Host": "router"}).status_code == 200
    assert (len(main.requests), len(spare.requests)) == (1, 3)
    assert http.post(INTERACTIONS, json={"model": "m", "input": "more", "previous_interaction_id": "v1_of_main"}).status_code == 503
    assert [request.method for request in spare.requests[3:]] == ["GET"]


@pytest.mark.parametrize(
    ("output", "repeats"),
    [
        (step_event("step.start", step={"type": "model_output"}), 1),
        (step_event("step.start", step={"type": "model_output"}) + step_event("error", error={"code": "unavailable"}), 1),
        (step_event("step.start", step={"type": "code_execution_call"}), 0),
        (step_event("step.delta", delta={"type": "text", "text": "Hi"}), 0),
        (step_event("interaction.completed", interaction={"id": "v1_a", "status": "completed"}), 0),
    ],
    ids=range(5),
)
def test_an_interactions_stream_falls_back_until_its_first_output(rig, output, repeats):
    _, http, _, main, spare = rig
    created = step_event("interaction.created", interaction={"id": "v1_a", "status": "in_progress"})
    main.handler = lambda _: STREAM_HEAD + chunk(created + output) + END
    assert (output in http.post(INTERACTIONS, json={"model": "m", "input": "hi", "stream": True}).content) == (not repeats)
    assert len(spare.requests) == repeats


def with_part(part):
    return {"messages": [{"role": "user", "content": [part]}]}


@pytest.mark.parametrize(
    ("path", "members", "status"),
    [
        ("/v1/messages", {"thread": {"type": "continue", "previous_message_id": "msg_1"}}, 503),
        ("/v1/messages", {"container": "container_1"}, 503),
        ("/v1/messages", {"resumption": {"type": "enabled", "token": "t"}}, 503),
        ("/v1/messages", with_part({"type": "image", "source": {"type": "file", "file_id": "file_011"}}), 503),
        ("/v1/chat/completions", with_part({"type": "file", "file": {"file_id": "file-1"}}), 503),
        ("/v1/chat/completions", {"extra_body": {"google": {"cached_content": "cachedContents/1"}}}, 503),
        ("/v1/responses", {"input": [{"type": "item_reference", "id": "msg_1"}]}, 503),
        ("/v1/responses", {"tools": [{"type": "file_search", "vector_store_ids": ["vs_1"]}]}, 503),
        (GENERATE, {"cachedContent": "cachedContents/1"}, 503),
        (GENERATE, {"contents": [{"parts": [{"fileData": {"fileUri": "https://generativelanguage.googleapis.com/v1beta/files/a"}}]}]}, 503),
        (INTERACTIONS, {"continuation_token": "t"}, 503),
        (INTERACTIONS, {"agent": "deep-research"}, 503),
        (INTERACTIONS, {"environment": "env_1"}, 503),
        ("/v1/messages", {"thread": {"type": "create"}, "container": None, "diagnostics": {"previous_message_id": "msg_1"}}, 200),
        ("/v1/messages", with_part({"type": "tool_use", "input": {"file_id": "7", "container": "box"}}), 200),
        ("/v1/chat/completions", {"conversation": "a label", **with_part({"type": "text", "text": '{"file_id": "file-1"}'})}, 200),
    ],
    ids=range(16),
)
def test_a_call_that_depends_on_its_providers_state_does_not_fall_back(rig, path, members, status):
    _, http, _, main, spare = rig
    main.handler = lambda _: error(503)
    assert http.post(path, json={"model": "m", **members}).status_code == status
    assert len(spare.requests) == (status == 200)
