"""A hand-built server for turns: uvloop, asyncpg, recall from memory, and tokens relayed as bytes.

It commits the question before it calls the model, the reply every 3 s, and its end before `[DONE]`.

Usage: python -m loadtest.turn.peer PORT DATABASE_URL MODEL_PORT
"""

import asyncio
import gc
import json
import secrets
import sys
from typing import Any
from urllib.parse import parse_qsl

import asyncpg
import uvloop

from loadtest.turn.peer_memory import Memory
from loadtest.turn.wire import DONE, HEAD_END, LAST_CHUNK, STREAM_HEAD, RequestReader, completion_request, json_message
from loadtest.turn.workload import Message

CHECKPOINT_S = 3
_SCHEMA = """
CREATE TABLE IF NOT EXISTS message (
    owner text COLLATE "C", chat text COLLATE "C", place int, role text, content text,
    written timestamptz DEFAULT now(), PRIMARY KEY (owner, chat, place))
"""
_UPSERT = """
INSERT INTO message SELECT * FROM unnest($1::text[], $2::text[], $3::int[], $4::text[], $5::text[])
ON CONFLICT (owner, chat, place) DO UPDATE SET content = excluded.content
"""
_OF_USER = "SELECT chat, role, content FROM message WHERE owner = $1 ORDER BY chat, place"
_OF_CHAT = "SELECT content FROM message WHERE owner = $1 AND chat = $2 ORDER BY place"


class Upstream(asyncio.Protocol):
    """A connection to the model. It passes on a stream's chunks, except for the `ending`."""

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def call(self, request: object, client: Any, fields: bytes) -> None:
        self.ending = b""
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._client = client
        self._fields = fields
        self._head: bytes | None = b""
        self._pieces: list[bytes] = []
        self._transport.write(completion_request(request))

    def data_received(self, data: bytes) -> None:
        start = b""
        if self._head is not None:
            self._head += data
            _, has_head, data = self._head.partition(HEAD_END)
            if not has_head:
                return
            self._head = None
            start = STREAM_HEAD + self._fields
        self._pieces.append(data)
        if self.ending or DONE in data:
            self.ending += start + data
            if self.ending.endswith(LAST_CHUNK):
                self.done.set_result(None)
        elif not self._client.is_closing():
            self._client.write(start + data)

    def reply(self) -> Message:
        """Parse the reply so far."""
        chunks = b"".join(self._pieces).split(b"\r\n")[1::2]
        lines = b"".join(chunks).split(b"\n")[:-1]
        events = json.loads(b"[%b]" % b",".join([line[6:] for line in lines if line.startswith(b"data: {")]))
        texts = [choice["delta"].get("content") or "" for event in events for choice in event["choices"]]
        return {"role": "assistant", "content": "".join(texts)}


class Server:
    def __init__(self, readers: Any, model_port: int) -> None:
        self._loop = asyncio.get_running_loop()
        self._readers = readers
        self._model_port = model_port
        self._memories: dict[str, Memory] = {}
        self._idle: list[Upstream] = []
        self._rows: list[tuple[str, str, int, str, str]] = []
        self._has_rows = asyncio.Event()
        self._committed = self._loop.create_future()

    async def run_commits(self, writer: Any) -> None:
        """Commit the rows that have gathered together."""
        while await self._has_rows.wait():
            self._has_rows.clear()
            rows, self._rows = self._rows, []
            committed, self._committed = self._committed, self._loop.create_future()
            await writer.execute(_UPSERT, *zip(*rows, strict=True))
            committed.set_result(None)

    async def _memory_of(self, user: str) -> Memory:
        if user not in self._memories:
            memory = Memory()
            for row in await self._readers.fetch(_OF_USER, user):
                memory.add(*row)
            self._memories.setdefault(user, memory)
        return self._memories[user]

    async def _commit(self, user: str, chat: str, messages: list[Message]) -> None:
        for place, one in enumerate(messages, len(self._memories[user].chats[chat])):
            self._rows.append((user, chat, place, one["role"], one["content"]))
        self._has_rows.set()
        await self._committed

    async def _append(self, user: str, chat: str, messages: list[Message]) -> None:
        memory = await self._memory_of(user)
        await self._commit(user, chat, messages)
        for one in messages:
            memory.add(chat, one["role"], one["content"])

    async def _upstream(self) -> Upstream:
        if self._idle:
            return self._idle.pop()
        _, upstream = await self._loop.create_connection(Upstream, "127.0.0.1", self._model_port)
        return upstream

    async def complete(self, request: dict[str, Any], client: Any) -> None:
        user = request["user"]
        *earlier, question = request["messages"]
        memory = await self._memory_of(user)
        recalled = memory.recall(question["content"], {one["content"] for one in earlier})
        continued = memory.chat_ending_with(earlier)
        chat = continued or f"{user}/{secrets.token_hex(8)}"
        await self._append(user, chat, [question] if continued else request["messages"])
        system = {"role": "system", "content": "You are Mira."}
        prompt = [system, *earlier, {**question, "content": recalled + question["content"]}]
        fields = b"Pilotfish-Stored: true\r\nPilotfish-Chat: %b\r\nConnection: close\r\n\r\n" % chat.encode()
        upstream = await self._upstream()
        upstream.call({**request, "model": "small", "messages": prompt}, client, fields)
        while not (await asyncio.wait([upstream.done], timeout=CHECKPOINT_S))[0]:
            await self._commit(user, chat, [upstream.reply()])
        await self._append(user, chat, [upstream.reply()])
        if not client.is_closing():
            client.write(upstream.ending)
            client.close()
        self._idle.append(upstream)

    async def administer(self, target: str, request: dict[str, Any], client: Any) -> None:
        """Serve the calls that set a run up and check it, under Pilotfish's paths."""
        chat = dict(parse_qsl(target.partition("?")[2])).get("conversation", "")
        user = request.get("user") or chat.partition("/")[0]
        stored = []
        if "/import" in target:
            messages = [{**one, "role": "user" if one["author"] == user else "assistant"} for one in request["messages"]]
            await self._append(user, chat, messages)
        elif "/context" in target:
            await self._memory_of(user)
        else:
            stored = await self._readers.fetch(_OF_CHAT, user, chat)
        client.write(json_message(b"HTTP/1.1 200 OK", {"messages": list(map(dict, stored))}))


class Connection(RequestReader):
    def __init__(self, server: Server) -> None:
        self._server = server

    def on_request(self, target: str, body: bytes) -> None:
        request = json.loads(body or "{}")
        if "completions" in target:
            self._task = asyncio.create_task(self._server.complete(request, self.transport))
        else:
            self._task = asyncio.create_task(self._server.administer(target, request, self.transport))


async def main(port: str, database_url: str, model_port: str) -> None:
    writer = await asyncpg.connect(database_url)
    await writer.execute(_SCHEMA)
    server = Server(await asyncpg.create_pool(database_url, min_size=2, max_size=2), int(model_port))
    gc.set_threshold(5000, 10, 1000)
    await asyncio.get_running_loop().create_server(lambda: Connection(server), "127.0.0.1", int(port), backlog=1024)
    await server.run_commits(writer)


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
