"""An unmodified chat client and its model, for many users at once. The benchmark supplies each reply's tokens."""

import json
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from typing import Any, Self

import aiohttp
from aiohttp import web

from tests.harness.completions import event

Generate = Callable[[], AsyncIterator[str]]
"""Calls the model."""
MODEL_HOST = "llm"


class ChatClient(AsyncExitStack):
    """Each request has the latest `resent` messages of its chat. A user has one request at a time."""

    resent = 40

    async def __aenter__(self) -> Self:
        self._transcripts: dict[str, list[dict[str, str]]] = {}
        self._replies: dict[str, Generate] = {}
        self._has_recalled: dict[str, bool] = {}
        model = web.ServerRunner(web.Server(self._serve_model, access_log=None), shutdown_timeout=1)
        await model.setup()
        self.push_async_callback(model.cleanup)
        await web.TCPSite(model, "127.0.0.1", 0).start()
        self._model_address = "{}:{}".format(*model.addresses[0])
        self._http = await self.enter_async_context(aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)))
        return self

    def sections(self, personas: list[str]) -> dict[str, Any]:
        """The settings of an agent that serves these personas from the model."""
        service = {"hosts": [MODEL_HOST], "endpoints": [self._model_address], "model_api": {"metrics_path": ""}}
        characters = {name: {"prompt": f"You are {name}."} for name in personas}
        completions = {"upstream": f"http://{MODEL_HOST}/v1", "model": "small", "personas": characters}
        return {"services": {"llm": service}, "completions": completions}

    def open_chat(self, user: str, stored: list[dict[str, Any]]) -> None:
        self._transcripts[user] = [{"role": "user" if one["author"] == user else "assistant", "content": one["content"]} for one in stored]

    async def _serve_model(self, request: web.BaseRequest) -> web.StreamResponse:
        body = await request.json()
        tokens = self._replies.pop(body["user"])()
        self._has_recalled[body["user"]] = "<recalled>" in body["messages"][-1]["content"]
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        async for token in tokens:
            await response.write(event(choices=[{"index": 0, "delta": {"content": token}, "finish_reason": None}]))
        await response.write_eof(event(choices=[{"index": 0, "delta": {}, "finish_reason": "stop"}]) + b"data: [DONE]\n\n")
        return response

    def _body(self, persona: str, user: str, question: str) -> dict[str, Any]:
        messages = [*self._transcripts[user], {"role": "user", "content": question}]
        return {"model": persona, "user": user, "stream": True, "messages": messages[-self.resent :]}

    async def turn(self, api: str, persona: str, user: str, question: str, generate: Generate) -> str:
        """The reply. Raises RuntimeError unless the prompt had recalled text, and the turn was stored in `USER/chat`."""
        self._replies[user] = generate
        async with self._http.post(f"http://{api}/v1/chat/completions", json=self._body(persona, user, question)) as response:
            events = await response.read()
        if response.headers.get("Pilotfish-Chat") != f"{user}/chat" or b"Pilotfish-Stored: false" in events:
            raise RuntimeError(f"a turn was not stored in its chat: {response.status} {response.headers.get('Pilotfish-Stored')}")
        if not self._has_recalled.pop(user, False):
            raise RuntimeError("a prompt had no recalled text")
        reply = _text_of(events)
        self._transcripts[user] += [{"role": "user", "content": question}, {"role": "assistant", "content": reply}]
        return reply


def _text_of(events: bytes) -> str:
    chunks = [json.loads(line.removeprefix(b"data:")) for line in events.splitlines() if line.startswith(b"data: {")]
    return "".join(chunk["choices"][0]["delta"].get("content", "") for chunk in chunks)
