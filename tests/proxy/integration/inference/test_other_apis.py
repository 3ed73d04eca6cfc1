"""Token limits, routing and fallback for the Gemini and Realtime APIs, and the charge for responses that cannot be read."""

import asyncio
import contextlib
import itertools
import json
import socket as sockets
import threading

import aiohttp
import httpx
import ngh2
import pytest
from aiohttp import web

from tests.harness.agent import AgentProcess
from tests.harness.proxy.http2 import Peer, encode

pytestmark = pytest.mark.xdist_group("other_model_apis")
USERS = itertools.count()
PROMPT = {"contents": [{"role": "user", "parts": [{"text": "What news?"}]}]}
CANDIDATES = {"candidates": [{"content": {"role": "model", "parts": [{"text": "None."}]}}]}
USAGE = {"promptTokenCount": 20, "candidatesTokenCount": 200, "thoughtsTokenCount": 1800, "totalTokenCount": 2020}
DONE = {"type": "response.done", "response": {"usage": {"input_tokens": 20, "output_tokens": 2000}}}
CREATED = {"type": "response.created", "response": {"usage": None}}
TRANSCRIBED = {"type": "conversation.item.input_audio_transcription.completed", "usage": {"type": "duration", "seconds": 200}}


async def echo_events(request):
    """Each of the client's messages lists the events to send."""
    socket = web.WebSocketResponse(protocols=["realtime"])
    await socket.prepare(request)
    await socket.send_json({"type": "session.created", "target": request.path_qs, "headers": dict(request.headers)})
    async for message in socket:
        with contextlib.suppress(ConnectionError):  # the agent may close the socket
            for event in message.json():
                await socket.send_json(event)
    return socket


async def provider(request):
    if "Upgrade" in request.headers:
        return await echo_events(request)
    await request.read()
    headers = {"X-Target": request.path_qs, "X-Key": request.headers.get("X-Goog-Api-Key", "")}
    headers["X-Encodings"] = request.headers.get("Accept-Encoding", "")
    if "/busy:" in request.path:
        return web.json_response({"error": {"code": 503, "status": "UNAVAILABLE"}}, status=503)
    if "/broken:" in request.path:
        return web.Response(text='data: {"error": {"code": 500}}\r\n\r\n', content_type="text/event-stream")
    if "size" in request.query:
        headers["Content-Encoding"] = request.query.get("encoding", "identity")
        return web.Response(body=b"a " * (int(request.query["size"]) // 2), content_type="text/plain", headers=headers)
    last = CANDIDATES if "fields" in request.query else CANDIDATES | {"usageMetadata": USAGE}
    if request.query.get("alt") == "sse":
        text = "".join(f"data: {json.dumps(event)}\r\n\r\n" for event in (CANDIDATES, last))
        return web.Response(text=text, content_type="text/event-stream", headers=headers)
    return web.json_response([CANDIDATES] * 50 + [last] if "stream" in request.path else last, headers=headers)


@pytest.fixture(scope="module")
def port():
    loop, application = asyncio.new_event_loop(), web.Application()
    application.router.add_route("*", "/{path:.*}", provider)
    runner = web.AppRunner(application, shutdown_timeout=0.1)
    loop.run_until_complete(runner.setup())
    loop.run_until_complete(web.TCPSite(runner, "127.0.0.1", 0).start())
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield runner.addresses[0][1]
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.run_until_complete(runner.cleanup())
    loop.close()


@pytest.fixture(scope="module")
def agent(port):
    limits = [{"tokens": 5_000, "per": "1000h", "key": "header:X-Goog-Api-Key"}]
    endpoints = [f"127.0.0.1:{port}"]
    other = {"metrics_path": "", "model": "other", "client_credentials": "drop"}
    services = {
        "llm": {"hosts": ["llm"], "endpoints": endpoints, "model_api": {"metrics_path": "", "fallback": "other"}, "rate_limits": limits},
        "other": {"endpoints": endpoints, "model_api": other},
        "router": {"hosts": ["router"], "model_api": {"models": {"m": "limited"}}},
        "limited": {"endpoints": endpoints, "model_api": {"metrics_path": ""}, "rate_limits": limits},
        "renamer": {"hosts": ["renamer"], "model_api": {"models": {"m": "other"}}, "rate_limits": limits},
    }
    with AgentProcess({"services": services}) as running:
        yield running


def new_user(host):
    return {"Host": host, "X-Goog-Api-Key": f"key{next(USERS)}"}


def served(agent, host, target, body=PROMPT, headers=None):
    """How many calls a new user gets before a 429."""
    with httpx.Client(base_url=agent.url, headers=new_user(host) | (headers or {}), timeout=60, trust_env=False) as client:
        for count in range(10):
            with client.stream("POST", target, json=body) as response:
                list(response.iter_raw())
            if response.status_code != 200:
                assert response.status_code == 429
                return count
    return None


@pytest.mark.parametrize("host", ["llm", "router", "renamer"])
@pytest.mark.parametrize("method", ["generateContent", "streamGenerateContent", "streamGenerateContent?alt=sse"])
def test_gemini_calls_are_charged_their_usage(agent, host, method):
    assert served(agent, host, f"/v1beta/models/m:{method}") == 3


def test_counting_gemini_tokens_is_routed_and_free(agent):
    assert served(agent, "router", "/v1beta/models/m:countTokens") is None


@pytest.mark.parametrize("model", ["busy", "broken"])
def test_gemini_falls_back_with_another_model_and_without_the_key(agent, model):
    target = f"/v1beta/models/{model}:streamGenerateContent?alt=sse&key=secret"
    response = httpx.post(agent.url + target, json=PROMPT, headers=new_user("llm"), timeout=60, trust_env=False)
    assert (response.headers["X-Target"], response.headers["X-Key"]) == ("/v1beta/models/other:streamGenerateContent?alt=sse", "")
    assert "None." in response.text


@pytest.mark.parametrize(
    ("target", "fields", "headers", "calls"),
    [
        ("/v1beta/models/m:generateContent?fields=candidates", {"generation_config": {"max_output_tokens": 3_000}}, {}, None),
        ("/v1/chat/completions?size=12000&encoding=br", {"max_tokens": 3_000}, {}, 2),
        ("/generate?size=20", {}, {}, None),
        ("/generate?size=12000", {}, {}, 2),
        ("/generate?size=12000", {}, {"Connection": "upgrade", "Upgrade": "other"}, 2),
        ("/v1/rerank?size=20", {}, {}, None),
    ],
    ids=["usage filtered out", "unknown encoding", "unknown API", "long", "ignored upgrade", "generates nothing"],
)
def test_a_response_that_cannot_be_read_is_charged_by_its_size(agent, target, fields, headers, calls):
    assert served(agent, "llm", target, PROMPT | fields, headers) == calls


def test_only_readable_encodings_are_offered_under_a_limit(agent):
    headers = new_user("llm") | {"Accept-Encoding": "br, gzip;q=0.5, zstd"}
    response = httpx.post(agent.url + "/v1beta/models/m:generateContent", json=PROMPT, headers=headers, timeout=60, trust_env=False)
    assert response.headers["X-Encodings"] == "gzip;q=0.5"


def test_a_grpc_call_is_relayed_and_charged_by_its_size():
    headers = [("content-type", "application/grpc"), ("te", "trailers")]
    with sockets.create_server(("127.0.0.1", 0)) as origin:
        origin.settimeout(60)
        llm = {"hosts": ["llm"], "endpoints": [f"127.0.0.1:{origin.getsockname()[1]}"], "protocol": "http2"}
        llm |= {"model_api": {"metrics_path": ""}, "rate_limits": [{"tokens": 2_000, "per": "1000h"}]}
        with AgentProcess({"services": {"llm": llm}}) as agent, Peer.connect(agent.egress) as client:
            call = client.request("llm", "/models.Service/Generate", headers, "POST", end=False)
            client.send(call, bytes(5))
            client.flush()
            with Peer(origin.accept()[0], ngh2.Role.SERVER) as server:
                stream = server.expect(ngh2.RequestReceived).stream_id
                server.engine.send_response(stream, encode([(":status", "200"), headers[0]]))
                server.send(stream, bytes(12_000), end=False)
                server.engine.send_trailers(stream, encode([("grpc-status", "0")]))
                server.flush()
                assert (b"grpc-status", b"0") in client.expect(ngh2.TrailersReceived, call).headers
            refused = client.request("llm", "/models.Service/Generate", headers, "POST", end=False)
            assert b"rate limit" in dict(client.expect(ngh2.ResponseReceived, refused).headers)[b"grpc-message"].replace(b"%20", b" ")


async def turns(agent, host, target, events):
    """How often a new user receives all these events before the socket is closed, and the socket's first event."""
    protocols = ["realtime", "openai-insecure-api-key.secret"]
    async with aiohttp.ClientSession() as http, http.ws_connect(agent.url + target, headers=new_user(host), protocols=protocols) as socket:
        session = await socket.receive_json(timeout=60)
        for count in range(10):
            await socket.send_json(events)
            for _ in events:
                if (await socket.receive_json(timeout=60)).get("status") == 429:
                    return count, session
    return None, session


@pytest.mark.parametrize("host", ["llm", "router", "renamer"])
def test_realtime_responses_are_charged_their_usage(agent, host):
    audio = {"type": "response.output_audio.delta", "delta": "QUJD" * 10_000}
    count, session = asyncio.run(turns(agent, host, "/v1/realtime?model=m", [CREATED, audio, {"type": "error"}, DONE]))
    assert count == 3
    is_renamed = host == "renamer"
    assert session["target"] == "/v1/realtime?model=" + ("other" if is_renamed else "m")
    assert ("secret" in str(session["headers"])) != is_renamed


@pytest.mark.parametrize(
    ("target", "events", "expected"),
    [
        ("/v1/realtime", [{"type": "session.updated"}], None),
        ("/v1/realtime", [TRANSCRIBED], 3),
        ("/v1/realtime", [CREATED], 5),
        ("/ws/GenerativeService.BidiGenerateContent", [{"usageMetadata": USAGE}], 3),
        ("/unknown", [{"words": "a " * 4_000}], 3),
        ("/voice", [{"audio": "QUJD" * 1_600}] * 10, None),
    ],
    ids=["no response", "transcription", "overlapping responses", "Gemini Live", "unknown API", "ten seconds of speech"],
)
def test_other_events_on_a_socket(agent, target, events, expected):
    assert asyncio.run(turns(agent, "llm", target, events))[0] == expected
