"""A process that serves modelled engines through an OpenAI-style API. Prints its ports."""

import asyncio
import json
import sys
from functools import partial
from pathlib import Path

import msgspec
import uvloop
from aiohttp import web

from loadtest.balancing.workload import BYTES_PER_TOKEN
from loadtest.chat.engine import Engine, Job

TOKEN = b'data: {"choices":[{"index":0,"delta":{"content":"x"}}]}\n\n'
USAGE = b'data: {"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":%d}}\n\ndata: [DONE]\n\n'


async def handle(engine: Engine, metrics: bool, request: web.BaseRequest) -> web.StreamResponse:
    """Like vLLM, it sends the response head at once. Only the first token has an event, to save CPU."""
    if request.path == "/metrics":
        text = f"vllm:num_requests_running {len(engine.batch)}\nvllm:num_requests_waiting {len(engine.queue)}\n"
        return web.Response(text=text) if metrics else web.Response(status=404)
    if request.method == "GET":  # also answers the SGLang router's start-up probes; a local path keeps it from downloading a tokenizer
        return web.json_response(
            {
                "model_path": str(Path(__file__).parent),
                "served_model_name": "chat",
                "is_generation": True,
                "prompt": engine.prompt_tokens,
                "reused": engine.reused_tokens,
            }
        )
    body = msgspec.json.decode(await request.content.read())
    blocks = [(message["content"].partition(" ")[0], len(message["content"]) // BYTES_PER_TOKEN) for message in body["messages"]]
    started, ended = asyncio.Event(), asyncio.Event()
    engine.submit(Job(blocks, body["max_completion_tokens"], started.set, ended.set))
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    await started.wait()
    await response.write(TOKEN)
    await ended.wait()
    await response.write_eof(
        USAGE % (sum(tokens for _, tokens in blocks), body["max_completion_tokens"]) if metrics else b"data: [DONE]\n\n"
    )
    return response


async def serve(speeds: list[float], metrics: bool) -> None:
    loop = asyncio.get_running_loop()
    handlers = [web.Server(partial(handle, Engine(speed, loop.call_later), metrics)) for speed in speeds]
    servers = [await loop.create_server(handler, "127.0.0.1", 0) for handler in handlers]
    print([server.sockets[0].getsockname()[1] for server in servers], flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    uvloop.run(serve(*json.loads(sys.argv[1])))
