"""Token limits for the Responses API over a WebSocket."""

import asyncio

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from agent.proxy.inference.core.websocket_frames import MessageReader, text_frame
from tests.harness.agent import AgentProcess


async def responses(request):
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for _ in socket:
        await socket.send_json({"type": "response.created", "response": {"instructions": "word " * 20_000}})
        await socket.send_json({"type": "response.output_text.delta", "delta": "a"})
        await socket.send_json({"type": "response.completed", "response": {"usage": {"input_tokens": 500, "output_tokens": 100}}})
    return socket


async def turn(socket):
    """Ask for one response, and return the event that ends it."""
    await socket.send_json({"type": "response.create"})
    while (event := await socket.receive_json(timeout=60))["type"] not in ("response.completed", "error"):
        pass
    return event


def test_each_response_on_a_socket_is_charged():
    async def scenario():
        application = web.Application()
        application.router.add_get("/v1/responses", responses)
        async with TestServer(application) as server, aiohttp.ClientSession() as http:
            limits = [{"tokens": 1_000, "per": "1000h"}]
            llm = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{server.port}"], "model_api": {"metrics_path": ""}, "rate_limits": limits}
            with AgentProcess({"services": {"llm": llm}}) as agent:
                async with http.ws_connect(agent.url + "/v1/responses", compress=15) as socket:
                    assert [(await turn(socket))["type"] for _ in range(2)] == ["response.completed"] * 2
                    assert (await turn(socket))["error"]["code"] == "rate_limit_exceeded"
                    assert (await socket.receive(timeout=60)).data == 1008
                assert agent.metric("pilotfish_model_tokens_total", gen_ai_token_type="input", source="reported") >= 1_000
                with pytest.raises(aiohttp.WSServerHandshakeError, match="429"):
                    await http.ws_connect(agent.url + "/v1/responses")

    asyncio.run(scenario())


@pytest.mark.parametrize("size", [1, 3, 1_000])
def test_messages_are_found_however_their_frames_are_split(size):
    ping, first_half, empty_last_half = b"\x89\x01x", b"\x01\x02ab", b"\x80\x00"
    data = text_frame(b"c" * 300) + first_half + ping + empty_last_half + text_frame(b"d")
    reader, text = MessageReader(), b""
    for at in range(0, len(data), size):
        for fragment in reader.feed(data[at : at + size]):
            text += b"<" * fragment.starts_message + fragment.data + b">" * fragment.ends_message
    assert (text, reader.is_between_messages) == (b"<" + b"c" * 300 + b"><ab><d>", True)
