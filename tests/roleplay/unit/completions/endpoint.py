"""The completions endpoint between a scripted store and a scripted model, for a test that runs `in_virtual_time`."""

import asyncio
import json
from collections import defaultdict
from types import SimpleNamespace
from unittest.mock import Mock

from msgspec.json import encode

from agent.core.http.body import LAST_CHUNK, encode_chunk
from agent.roleplay.chat.characters.catalog import Catalog, load_character
from agent.roleplay.chat.completions.api import CompletionsApi
from agent.roleplay.chat.completions.model_call import ModelProxy
from agent.roleplay.chat.completions_config import CompletionsConfig, CompletionsPersona
from agent.roleplay.chat.model_server import ModelServer
from agent.roleplay.chat.personas.context_model import Context, Fact
from agent.roleplay.chat.pipeline.steps import Pipeline
from agent.roleplay.chat.turns.model import OpenReply, TurnStart
from agent.roleplay.chat.usage.ledger import Ledger
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.connection import ApiConnection
from agent.runtime.api.errors import ApiError
from agent.runtime.api.server import ApiServer
from agent.runtime.api.user_grant import UserGrant, VerifiedToken
from agent.runtime.local_request import LocalRequest
from tests.harness.chat_clients.notation import payloads
from tests.harness.completions import event

DONE = b"data: [DONE]\n\n"
HANG = object()
OUTAGE = ApiError(503, "storage_unavailable", "injected")
NEW_REPLY = OpenReply("r", "r", {"generated_by": "small"})


def started(*memories, reply=NEW_REPLY):
    return TurnStart(Context(memories=[Fact("m", text) for text in memories]), "ann/inn", reply, query="Hi")


def response(status, body, fields=""):
    body = body if isinstance(body, bytes) else encode(body)
    return [b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n%b\r\n%b" % (status, len(body), fields.encode(), body)]


def completion(finish_reason="stop", **fields):
    return response(200, {"choices": [{"message": {"content": "Hello"}, "finish_reason": finish_reason}], **fields})


def delta(content=None, **fields):
    return event(choices=[{"delta": {"content": content, **fields}}])


def stream(*steps, kind=b"text/event-stream", status=200):
    """A number is a pause in seconds."""
    head = b"HTTP/1.1 %d X\r\nContent-Type: %b\r\nTransfer-Encoding: chunked\r\n\r\n" % (status, kind)
    return [head, *(encode_chunk(step) if isinstance(step, bytes) else step for step in steps), LAST_CHUNK]


def bearer(key):
    return {"Authorization": f"Bearer {key}"}


def _verify(key):
    if key not in (b"token", b"key", b"reader"):
        raise ApiError(401, key.decode(), "refused")
    access = "read" if key == b"reader" else "write"
    return VerifiedToken(UserGrant(user="bo", name="Bo", conversations={"mira": access}, api_key=key == b"key"), 500.0, 1e12)


class Model(asyncio.Protocol):
    def __init__(self):
        self.responses = []
        self.heads = []
        self.bodies = []
        self.is_paused = False

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        head, _, body = data.partition(b"\r\n\r\n")
        self.heads.append(dict(line.split(": ") for line in head.decode().splitlines()[1:]))
        self.bodies.append(json.loads(body))
        self._task = asyncio.create_task(self._send(self.transport, self.responses.pop(0) if self.responses else completion()))

    async def _send(self, transport, steps):
        for step in steps:
            if isinstance(step, bytes):
                transport.write(step)
            else:
                await asyncio.sleep(step)
        transport.close()

    def pause_writing(self):
        self.is_paused = True

    def resume_writing(self):
        self.is_paused = False


class Endpoint:
    def __init__(self, *memories, default_user="ann", require_storage=False, **persona):
        self.model = Model()
        self.log = Mock()
        self.results = {
            "turns.begin": started(*memories),
            "replies.write": {"status": "streaming"},
            "conversations.history": {"messages": []},
            "documents.get": ApiError(404, "document_not_found", ""),
        }
        """The store's, by handler: a response, an exception or `HANG`."""
        self.calls = defaultdict(list)
        personas = {"mira": CompletionsPersona(**persona)}
        config = CompletionsConfig(model="small", default_user=default_user, personas=personas, require_storage=require_storage)
        self.catalog = Catalog(config, {"mira": load_character(config, "mira")}, self._route, 5.0)
        self.server = ApiServer(ApiConfig())
        proxy = ModelProxy(ModelServer(lambda: self.model, "http://llm:80/v1", "chat/completions"), lambda *_: None)
        self.ledger = Ledger(self._route, self.log)
        self.api = CompletionsApi(self.server, self._route, Pipeline(self.catalog, self.ledger), config, proxy, _verify, self.log)

    async def _route(self, handler, name, parameters, body, timeout_s):
        self.calls[handler].append({"name": name, "timeout_s": timeout_s, **parameters, **json.loads(body or "{}")})
        result = self.results.get(handler, {})
        if result is HANG:
            await asyncio.sleep(1000)
        if isinstance(result, Exception):
            raise result
        return encode(result)

    def open(self, script="u(Hi)", headers=None, route="POST /v1/chat/completions", version="1.1", size=0, **fields):
        body = json.dumps({"model": "mira", "messages": payloads(script), **fields}).ljust(size)
        lines = "".join(f"{name}: {value}\r\n" for name, value in (headers or {}).items())
        head = f"{route} HTTP/{version}\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n{lines}\r\n"
        return LocalRequest(ApiConnection(self.server), (head + body).encode())

    async def send(self, *arguments, **options):
        async with asyncio.timeout(100), self.open(*arguments, **options) as request:
            body = await request.read()
        headers = {field.name.decode(): field.value.decode() for field in request.head.fields}
        return SimpleNamespace(status=request.head.status, headers=headers, body=body, json=lambda: json.loads(body))

    @property
    def turn(self):
        """The last request to begin one."""
        return self.calls["turns.begin"][-1]

    @property
    def reply(self):
        """Its stored text, and how it has ended."""
        text = ""
        for write in self.calls["replies.write"]:
            text = text[: write["offset"]] + write["text"]
        return text, self.calls["replies.write"][-1].get("end")
