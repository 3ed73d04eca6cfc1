"""The two sides of the comparison. Each has two servers that users and backends connect to, and its own PostgreSQL."""

import asyncio
import json
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, NamedTuple

import jwt

from loadtest.cost import chat_server
from loadtest.documents.fleet import Client, database_server, total_cpu_s
from loadtest.harness.builds import ROOT
from loadtest.harness.processes import Process, free_port, get, until
from loadtest.users.deliveries import Deliveries
from loadtest.users.readers import LiveReader, Participant, Reader
from loadtest.users.rig import BROWSER_PORT, OWNERS, UserFleet
from pilotfish import AsyncSidecar
from tests.across.compat.builds import Build
from tests.harness.postgres.server import PostgresServer
from tests.harness.redis.servers import RedisServer

NODE_PACKAGES = ("@hocuspocus/server@3.4.4", "pg@8.23.1", "yjs@13.6.33")


class Chat(NamedTuple):
    user: str
    persona: str

    @property
    def name(self) -> str:
        return f"{self.user}/chat"

    def message(self, id: str, **fields: str) -> dict[str, str]:
        return {"conversation": self.name, "id": id, "author": self.user, "user": self.user, **fields}


class System(ABC):
    database: PostgresServer

    def __init__(self, name: str, pids: dict[str, list[int]], apis: list[str]) -> None:
        self.name = name
        self.deliveries = Deliveries()
        self._pids = pids
        self._apis = [Client(address) for address in apis]

    def cpu_s(self) -> dict[str, float]:
        """By kind of process."""
        return {kind: sum(map(total_cpu_s, pids)) for kind, pids in self._pids.items()}

    async def cores(self, seconds: float) -> dict[str, float]:
        """What each kind of process uses while the caller waits."""
        before = self.cpu_s()
        await asyncio.sleep(seconds)
        return {kind: (total_s - before[kind]) / seconds for kind, total_s in self.cpu_s().items()}

    async def post(self, server: int, chat: Chat, id: str, content: str) -> None:
        await self._apis[server].call("POST", f"personas/{chat.persona}/messages?timeout=30s", chat.message(id, content=content))

    @abstractmethod
    async def watch(self, server: int, chat: Chat) -> Reader: ...

    @abstractmethod
    async def reply(self, server: int, chat: Chat, id: str, tokens: AsyncIterator[str]) -> None: ...

    @abstractmethod
    async def join(self, room: int, seat: int) -> Participant: ...

    @abstractmethod
    async def stored(self, place: Chat | int) -> bytes:
        """The content of a chat or a room, in any format."""


class OneRegion(UserFleet):
    def config(self, name: str) -> dict[str, Any]:
        config = super().config(name)
        config["cluster"].pop("wan", None)
        return config


class Pilotfish(System):
    """Two client agents and their owners. Every room has participants at both client agents."""

    def __init__(self, name: str, stack: AsyncExitStack, folder: Path, build: Build) -> None:
        self.database = stack.enter_context(database_server())
        fleet = OneRegion(folder, *OWNERS, "eu-0-client", "eu-1-client", postgres={"eu": self.database.url()}, relayed=False)
        fleet.build = build
        stack.enter_context(fleet)
        clients = fleet.client_names
        pids = {
            "client agents": [fleet.agents[client].pid for client in clients],
            "owners": [fleet.agents[owner].pid for owner in OWNERS],
            "PostgreSQL": [self.database.process.pid],
        }
        super().__init__(name, pids, [fleet.api(client) for client in clients])
        self._owner = Client(fleet.api(OWNERS[0]))
        self.listeners = [f"{fleet.hosts[client]}:{BROWSER_PORT}" for client in clients]
        self.sidecars = [AsyncSidecar(fleet.api(client), timeout_s=30) for client in clients]
        for sidecar in self.sidecars:
            stack.push_async_exit(sidecar)

    async def watch(self, server: int, chat: Chat) -> Reader:
        token = await self.sidecars[server].user_token(chat.user, conversations={chat.persona: "read"})
        reader = LiveReader(self.deliveries, chat.persona, chat.name, token)
        await reader.connect(self.listeners[server], "/v1/live?push=1")
        return reader

    async def reply(self, server: int, chat: Chat, id: str, tokens: AsyncIterator[str]) -> None:
        persona = self.sidecars[server].persona(chat.persona)
        async with persona.stream_message(chat.name, chat.persona, id=id, user=chat.user) as writer:
            async for text in tokens:
                writer.write(text)

    async def join(self, room: int, seat: int) -> Participant:
        issued = json.loads(await self._apis[0].call("POST", "room-tokens", {"room": str(room), "access": "write", "ttl": "1h"}))
        participant = Participant(self.deliveries)
        await participant.connect(self.listeners[(room + seat) % 2], f"/v1/rooms/{room}?token={issued['token']}")
        return participant

    async def stored(self, place: Chat | int) -> bytes:
        """An owner has no participants, so it loads a room from storage."""
        if isinstance(place, Chat):
            return await self._owner.call("GET", f"personas/{place.persona}/messages?conversation={place.name}&limit=1000")
        return await self._owner.call("GET", f"room-content/{place}")


class HandBuilt(System):
    """Two of `chat_server.py` with Redis, and two Hocuspocus servers. All participants of a room use the same one."""

    def __init__(self, stack: AsyncExitStack, folder: Path) -> None:
        def start(command: list[str], *arguments: str) -> str:
            port = free_port()
            process = Process([*command, str(port), *arguments], None, folder / f"{port}.log", ROOT)
            stack.callback(process.kill)
            until(lambda: bool(get(port)), process, command[-1])
            pids["servers"].append(process.pid)
            return f"127.0.0.1:{port}"

        self.database = stack.enter_context(database_server())
        self.database.query(chat_server.SCHEMA + "CREATE TABLE room (name text PRIMARY KEY, content bytea)")
        url = self.database.url("postgres")
        redis = stack.enter_context(RedisServer())
        pids: dict[str, list[int]] = {"servers": [], "Redis": [redis.pid], "PostgreSQL": [self.database.process.pid]}
        self._chats = [start([sys.executable, "-m", chat_server.__name__], url, f"redis://{redis.host}:{redis.port}") for _ in range(2)]
        self._rooms = [start(["node", str(_installed_rooms_server())], url) for _ in range(2)]
        super().__init__("hand-built", pids, self._chats)

    async def watch(self, server: int, chat: Chat) -> Reader:
        reader = Reader(self.deliveries)
        token = jwt.encode({"chat": chat.name}, chat_server.KEY)
        await reader.connect(self._chats[server], "/watch?token=" + token)
        return reader

    async def reply(self, server: int, chat: Chat, id: str, tokens: AsyncIterator[str]) -> None:
        await self.post(server, chat, id, "")
        async for text in tokens:
            await self._apis[server].call("POST", "tokens", {"conversation": chat.name, "id": id, "text": text})
        await self._apis[server].call("POST", "tokens", chat.message(id))

    async def join(self, room: int, seat: int) -> Participant:
        participant = Participant(self.deliveries, hocuspocus_room=str(room))
        await participant.connect(self._rooms[room % 2], "/")
        return participant

    async def stored(self, place: Chat | int) -> bytes:
        if isinstance(place, Chat):
            return repr(self.database.query("SELECT json FROM message WHERE chat = %s", [place.name])).encode()
        return b"".join(content for (content,) in self.database.query("SELECT content FROM room WHERE name = %s", [str(place)]))


def _installed_rooms_server() -> Path:
    folder = ROOT / ".cache" / "hocuspocus"
    if not (folder / "node_modules" / ".package-lock.json").exists():
        options = ["--prefix", str(folder.resolve()), "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
        subprocess.run(["npm", "install", *options, *NODE_PACKAGES], check=True)
    return Path(shutil.copy(Path(__file__).with_name("rooms_server.mjs"), folder))
