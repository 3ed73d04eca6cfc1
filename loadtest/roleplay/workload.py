"""What role-play users do, and how often. Requests start on schedule, whether or not earlier ones have finished."""

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

import aiohttp

from loadtest.roleplay import backend
from loadtest.roleplay.rig import TOKEN, Rig
from pilotfish import AsyncSidecar, Credentials

ROOM_SIZE = 5
WRITES_PER_S = 3 / 20
EDITS_PER_S = 1 / 5
LORE_KEYS = 200
TIMEOUT_S = 30
SENTENCE = "The innkeeper looks up from the ledger, and points to a table by the fire where a stranger waits. "


@dataclass
class Activity:
    name: str
    rate: float
    operation: Callable[[int], Awaitable[object]]
    latencies_s: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)

    async def run(self, seconds: float) -> None:
        start = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for number in range(round(self.rate * seconds)):
                due = start + number / self.rate
                if due > time.monotonic():
                    await asyncio.sleep(max(due - time.monotonic(), 0.001))
                tasks.create_task(self._attempt(number, due))

    async def _attempt(self, number: int, due: float) -> None:
        begin = min(due, time.monotonic())
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self.operation(number)
            self.latencies_s.append(time.monotonic() - begin)
        except Exception as error:
            self.errors[repr(error)[:200]] += 1

    def p99_s(self) -> float:
        return sorted(self.latencies_s)[len(self.latencies_s) * 99 // 100] if self.latencies_s else float("nan")

    def __str__(self) -> str:
        times = sorted(self.latencies_s) or [float("nan")]
        latency = f"p50 {times[len(times) // 2] * 1000:.1f} ms, p99 {self.p99_s() * 1000:.0f} ms"
        return f"{self.name}: {len(self.latencies_s)} at {self.rate:g}/s, {latency}, errors: {dict(self.errors) or 0}"


class Users(AsyncExitStack):
    """Each user has a persona, a connection to the proxy and a WebSocket to a room."""

    def __init__(self, rig: Rig, count: int) -> None:
        super().__init__()
        self.rig = rig
        self.count = count
        self._connections: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Queue()
        self._writes = itertools.count()
        self._edits: Counter[int] = Counter()

    async def connect(self) -> None:
        host, port = self.rig.agents["eu"].egress
        session = aiohttp.ClientSession(f"http://{host}:{port}", connector=aiohttp.TCPConnector(limit=0), raise_for_status=True)
        self.http = await self.enter_async_context(session)
        self.sidecar = await self.enter_async_context(
            AsyncSidecar(self.rig.api("eu"), timeout_s=TIMEOUT_S, credentials=Credentials(token=TOKEN))
        )
        self._remote = await self.enter_async_context(AsyncSidecar(self.rig.api("us"), timeout_s=TIMEOUT_S))
        self._rooms = [await self.enter_async_context(self.sidecar.rooms.join(f"room-{user // ROOM_SIZE}")) for user in range(self.count)]
        for _ in range(self.count):
            reader, writer = await asyncio.open_connection(host, port)
            self.callback(writer.close)
            self._connections.put_nowait((reader, writer))
        await asyncio.gather(*map(self.read, range(LORE_KEYS)))

    def activities(self) -> list[Activity]:
        """A user reads ten times a second, edits a room every 5 s, and takes a turn (one stream, three writes) every 20 s."""
        return [
            Activity("cached reads", self.count * 10, self.read),
            Activity("streams", self.count / 20, self.stream),
            Activity("persona writes", self.count * WRITES_PER_S, self.write),
            Activity("room edits", self.count * EDITS_PER_S, self.edit),
        ]

    async def read(self, number: int) -> None:
        """Uses plain streams, because an HTTP client library would need several times the agent's CPU."""
        reader, writer = await self._connections.get()
        try:
            if writer.is_closing():
                reader, writer = await asyncio.open_connection(*self.rig.agents["eu"].egress)
                self.callback(writer.close)
            writer.write(b"GET /lore/%d HTTP/1.1\r\nHost: lore\r\nX-Request-Id: r-%d\r\n\r\n" % (number % LORE_KEYS, number))
            head = await reader.readuntil(b"\r\n\r\n")
            if not head.startswith(b"HTTP/1.1 200 ") or await reader.readexactly(backend.LORE_BYTES) != bytes(backend.LORE_BYTES):
                raise RuntimeError(f"wrong response: {head[:12]!r}")
        except BaseException:
            writer.close()  # the next read reconnects
            raise
        finally:
            self._connections.put_nowait((reader, writer))

    async def stream(self, number: int) -> None:
        async with self.http.post("/generate", headers={"Host": "model"}, json={"prompt": SENTENCE}) as response:
            if await response.read() != backend.TOKEN * backend.TOKENS:
                raise RuntimeError("incomplete stream")

    async def write(self, number: int) -> None:
        turn, step = divmod(next(self._writes), 3)
        persona = self.sidecar.persona(f"persona-{turn % self.count}")
        if step == 2:
            await persona.remember(SENTENCE, importance=0.5, lore=True)
        else:
            await persona.add_message("tavern", ("player", "persona")[step], SENTENCE)

    async def edit(self, number: int) -> None:
        """Finishes when another participant sees the edit."""
        seat, room = divmod(number, self.count // ROOM_SIZE)
        author, reader = (self._rooms[room * ROOM_SIZE + (seat + offset) % ROOM_SIZE] for offset in (0, 1))
        self._edits[room] += 1
        length = self._edits[room] * len(SENTENCE)
        author.append_text("story", SENTENCE)
        async for _ in reader.changes():
            if len(reader.text("story")) >= length:
                return

    async def replicated(self) -> None:
        """Wait until the other region has every acknowledged write."""
        async with aiohttp.request("GET", f"http://{self.rig.api('us')}/v1/documents/personas?limit=1&max_staleness=0s&timeout=60s") as got:
            got.raise_for_status()

    async def verify(self) -> None:
        """Raise unless the other region has every room edit and the same conversations."""
        await asyncio.gather(*(room.flush() for room in self._rooms))
        await self.replicated()
        for number, edits in self._edits.items():
            async with self._remote.rooms.join(f"room-{number}") as room:
                if room.text("story") != SENTENCE * edits:
                    raise RuntimeError(f"room-{number} differs in the other region")
        for name in (f"persona-{user}" for user in range(self.count)):
            if await self._remote.persona(name).history("tavern") != await self.sidecar.persona(name).history("tavern"):
                raise RuntimeError(f"{name} differs in the other region")
