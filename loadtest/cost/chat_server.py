"""A hand-built chat server: aiohttp, a group commit to PostgreSQL, and Redis for fan-out and for each reply's tokens.

Usage: python -m loadtest.cost.chat_server PORT DATABASE_URL REDIS_URL
"""

import asyncio
import gc
import json
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import asyncpg
import jwt
import uvloop
from aiohttp import web
from redis.asyncio import Redis

SECRET = "k" * 32
KEY = jwt.Key.load(SECRET, "HS256")
COMMIT_PAUSE_S = 0.025
"""As long as Pilotfish's tick."""
SCHEMA = """
CREATE TABLE message (chat text COLLATE "C", id text COLLATE "C", owner text COLLATE "C", json text, position bigserial, UNIQUE (chat, id));
CREATE INDEX history ON message (chat, position);
CREATE INDEX erasure ON message (owner);
"""
_SAVE = """
INSERT INTO message SELECT unnest($1::text[]), unnest($2::text[]), unnest($3::text[]), unnest($4::text[])
ON CONFLICT (chat, id) DO UPDATE SET json = excluded.json
"""


class Row(NamedTuple):
    chat: str
    id: str
    owner: str
    json: str


class Batches:
    """Runs one batch at a time, with everything that was submitted since the last."""

    def __init__(self, execute: Callable[[list[Any]], Awaitable[None]], pause_s: float) -> None:
        self._execute = execute
        self._pause_s = pause_s
        self._items: list[Any] = []
        self._has_items = asyncio.Event()
        self._done = asyncio.Event()

    async def submit(self, item: object) -> None:
        self._items.append(item)
        self._has_items.set()
        await self._done.wait()

    async def run(self) -> None:
        while await self._has_items.wait():
            self._has_items.clear()
            items, self._items = self._items, []
            done, self._done = self._done, asyncio.Event()
            await self._execute(items)
            done.set()
            await asyncio.sleep(self._pause_s)


class ChatServer:
    def __init__(self, database: Any, redis: Any) -> None:
        self._database = database
        self._redis = redis
        self._channels = redis.pubsub()
        self._readers: dict[str, web.WebSocketResponse] = {}
        self._rows = Batches(self._commit, COMMIT_PAUSE_S)
        self._tokens = Batches(self._append, 0)

    async def run(self, port: int) -> None:
        application = web.Application()
        application.router.add_post("/v1/personas/{name}/messages", self._post_message)
        application.router.add_post("/v1/tokens", self._post_tokens)
        application.router.add_get("/watch", self._watch)
        runner = web.AppRunner(application, access_log=None)
        await runner.setup()
        await self._channels.subscribe("unused")  # `listen` ends without a subscription
        await web.TCPSite(runner, "127.0.0.1", port, backlog=1024).start()
        await asyncio.gather(self._rows.run(), self._tokens.run(), self._deliver())

    async def _post_message(self, request: web.Request) -> web.Response:
        return await self._save(await request.json())

    async def _save(self, message: dict[str, Any]) -> web.Response:
        stored = json.dumps({**message, "time": time.time()})
        await self._rows.submit(Row(message["conversation"], message["id"], message["user"], stored))
        return web.json_response({"id": message["id"]})

    async def _post_tokens(self, request: web.Request) -> web.Response:
        """A request without text ends the reply."""
        tokens = await request.json()
        if "text" in tokens:
            await self._tokens.submit(tokens)
            return web.json_response({})
        pieces = [fields["text"] for _, fields in await self._redis.xrange(tokens["id"])]
        response = await self._save({**tokens, "content": "".join(pieces)})
        await self._redis.delete(tokens["id"])
        return response

    async def _commit(self, rows: list[Row]) -> None:
        await self._database.execute(_SAVE, *zip(*rows, strict=True))
        commands = self._redis.pipeline(transaction=False)
        for row in rows:
            commands.publish(row.chat, row.json)
        await commands.execute()

    async def _append(self, batch: list[dict[str, str]]) -> None:
        commands = self._redis.pipeline(transaction=False)
        for tokens in batch:
            commands.xadd(tokens["id"], {"text": tokens["text"]})
            commands.publish(tokens["conversation"], json.dumps(tokens))
        await commands.execute()

    async def _watch(self, request: web.Request) -> web.WebSocketResponse:
        chat = jwt.decode(request.query["token"], KEY, ["HS256"])["chat"]
        reader = self._readers[chat] = web.WebSocketResponse(compress=False, heartbeat=25)
        await reader.prepare(request)
        await self._channels.subscribe(chat)
        await reader.receive()
        del self._readers[chat]
        return reader

    async def _deliver(self) -> None:
        """A reader's first frame confirms its subscription."""
        async for event in self._channels.listen():
            if (reader := self._readers.get(event["channel"])) is not None:
                await reader.send_str(str(event["data"]))


async def main(port: str, database_url: str, redis_url: str) -> None:
    redis = Redis.from_url(redis_url, decode_responses=True, socket_timeout=None)
    server = ChatServer(await asyncpg.connect(database_url), redis)
    gc.freeze()
    gc.set_threshold(10_000)
    await server.run(int(port))


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
