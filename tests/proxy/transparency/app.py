"""The test application for gunicorn (`wsgi`) and uvicorn (`asgi`). server.mjs is the same application for Node.

The response describes the request, unless the JSON in the X-Script header says otherwise:

    status, headers   the status and extra header pairs
    text, repeat      one piece of the body is `text`, repeated
    pieces, gap       send that many pieces without Content-Length, `gap` seconds apart
    gate              send the later pieces only once this file exists
    delay             seconds before the response starts
    gzip              compress the body
    early             respond without reading the request body
    abort             fail after the last piece, without ending the response
    log               append a line to this file, to count executions
"""

import asyncio
import gzip
import hashlib
import json
import time
from http import HTTPStatus
from pathlib import Path

ECHOED = ("authorization", "cookie", "content-type", "accept-encoding", "user-agent", "range", "if-none-match", "x-custom")


def steps(script, method, target, headers, body):
    """Yield pauses (numbers), the response head (a tuple) and body pieces (bytes)."""
    if "log" in script:
        with Path(script["log"]).open("a") as log:
            log.write("called\n")
    yield script.get("delay", 0)
    echo = {"method": method, "target": target, "sha256": hashlib.sha256(body).hexdigest(), **{name: headers.get(name) for name in ECHOED}}
    piece = script.get("text", json.dumps(echo)).encode() * script.get("repeat", 1)
    status = script.get("status", 200)
    fields = [("x-seen-via", headers.get("via", "none")), *map(tuple, script.get("headers", ()))]
    if script.get("gzip"):
        piece = gzip.compress(piece, mtime=0)
        fields.append(("content-encoding", "gzip"))
    if "pieces" not in script and status not in (204, 304):
        fields.append(("content-length", str(len(piece))))
    yield status, fields
    if method == "HEAD" or status in (204, 304):
        return
    yield piece
    while "gate" in script and not Path(script["gate"]).exists():
        yield 0.01
    for _ in range(script.get("pieces", 1) - 1):
        yield script.get("gap", 0)
        yield piece
    if script.get("abort"):
        raise ConnectionAbortedError("scripted failure")


def wsgi(environ, start_response):
    headers = {name.removeprefix("HTTP_").lower().replace("_", "-"): value for name, value in environ.items()}
    script = json.loads(headers.get("x-script", "{}"))
    body = b"" if script.get("early") else b"".join(iter(lambda: environ["wsgi.input"].read(65536), b""))
    for step in steps(script, environ["REQUEST_METHOD"], environ["RAW_URI"], headers, body):
        if isinstance(step, tuple):
            start_response(f"{step[0]} {HTTPStatus(step[0]).phrase}", step[1])
        elif isinstance(step, bytes):
            yield step
        else:
            time.sleep(step)


async def asgi(scope, receive, send):
    if scope["type"] == "websocket":
        await _websocket(scope, receive, send)
        return
    headers = {name.decode(): value.decode("latin-1") for name, value in scope["headers"]}
    script = json.loads(headers.get("x-script", "{}"))
    body, more = bytearray(), not script.get("early")
    while more:
        message = await receive()
        body += message.get("body", b"")
        more = message.get("more_body")
    target = (scope["raw_path"] + b"?" + scope["query_string"]).decode("latin-1").removesuffix("?")
    for step in steps(script, scope["method"], target, headers, body):
        if isinstance(step, tuple):
            fields = [(name.encode(), value.encode("latin-1")) for name, value in step[1]]
            await send({"type": "http.response.start", "status": step[0], "headers": fields})
        elif isinstance(step, bytes):
            await send({"type": "http.response.body", "body": step, "more_body": True})
        else:
            await asyncio.sleep(step)
    await send({"type": "http.response.body"})


async def _websocket(scope, receive, send):
    """Greet, then echo until the client sends "bye"."""
    await receive()
    if scope["path"] == "/forbidden":
        await send({"type": "websocket.close"})
        return
    await send({"type": "websocket.accept", "subprotocol": next(iter(scope["subprotocols"]), None)})
    await send({"type": "websocket.send", "text": "hello"})
    while (message := await receive())["type"] == "websocket.receive":
        if message.get("text") == "bye":
            await send({"type": "websocket.close", "code": 4001, "reason": "done"})
            return
        await send({**message, "type": "websocket.send"})
