"""A chat server that knows nothing of Pilotfish. Every response names the pod and the version that sent it.

It logs when it has worked on which room, as lines of JSON.
"""

import asyncio
import json
import os
import socket
import time

from aiohttp import WSCloseCode, web

SENDER = {"pod": socket.gethostname(), "version": os.environ.get("VERSION", "1")}
REPLY = "Welcome, traveller. There is a room for the night, and soup on the fire."
WORD_S = 0.5

routes = web.RouteTableDef()
sockets: set[web.WebSocketResponse] = set()


def log_work(request: web.Request, began: float, ended: float) -> None:
    print(json.dumps({"pod": SENDER["pod"], "room": request.match_info["room"], "began": began, "ended": ended}))


@routes.get("/characters")
async def list_characters(request: web.Request) -> web.Response:
    return web.json_response(["innkeeper", "minstrel"], headers={"Cache-Control": "public, max-age=60"})


@routes.post("/rooms/{room}/messages")
async def post_message(request: web.Request) -> web.Response:
    began = time.time()
    await request.read()
    log_work(request, began, time.time())
    return web.json_response(SENDER)


@routes.post("/rooms/{room}/replies")
async def stream_reply(request: web.Request) -> web.StreamResponse:
    began = time.time()
    stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await stream.prepare(request)
    for word in REPLY.split():
        await stream.write(f"data: {word}\n\n".encode())
        await asyncio.sleep(WORD_S)
    log_work(request, began, time.time())
    await stream.write(f"event: done\ndata: {json.dumps(SENDER)}\n\n".encode())
    return stream


@routes.get("/rooms/{room}/socket")
async def answer_messages(request: web.Request) -> web.WebSocketResponse:
    began = last_message_at = time.time()
    websocket = web.WebSocketResponse()
    await websocket.prepare(request)
    sockets.add(websocket)
    try:
        async for _ in websocket:
            last_message_at = time.time()
            await websocket.send_json(SENDER)
    finally:
        log_work(request, began, last_message_at)
        sockets.discard(websocket)
    return websocket


async def close_sockets(app: web.Application) -> None:
    await asyncio.gather(*(websocket.close(code=WSCloseCode.GOING_AWAY) for websocket in sockets))


if __name__ == "__main__":
    app = web.Application()
    app.add_routes(routes)
    app.on_shutdown.append(close_sockets)
    web.run_app(app, port=8080)  # on SIGTERM, it finishes the replies in flight
