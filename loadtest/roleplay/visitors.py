"""The users of `churn.py`. Each one chats and edits a room in one region, is checked in the other, and is then erased."""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import aiohttp

from loadtest.roleplay.backend import reply_to
from loadtest.roleplay.workload import SENTENCE, TIMEOUT_S
from pilotfish import AsyncSidecar, SidecarError
from pilotfish.transport import BACKOFF_S, BACKOFF_S_MAX

CHARACTER = "mira"
TURNS = 2
"""Through the SDK, and as many through the completions endpoint."""
VISIT_S = 20.0
PAUSE_S = VISIT_S / (2 * TURNS)
SETTLE_S = 180.0


class UnstoredTurnError(Exception):
    """The endpoint has said that it did not store a turn."""


class Visit:
    """One user's writes. `acknowledged` has the texts that each of their chats must keep."""

    def __init__(self, user: str, api: str, sidecar: AsyncSidecar) -> None:
        self.user = user
        self.tavern = f"{user}/tavern"
        self.acknowledged: dict[str, set[str]] = {}
        self._api = api
        self._sidecar = sidecar
        self._transcript: list[dict[str, str]] = []

    async def take_turn(self, question: str) -> None:
        answer = f"{question} {SENTENCE}"
        async with self._sidecar.persona(CHARACTER).turn(self.user, question, conversation=self.tavern) as turn:
            turn.reply.write(answer)
        self.acknowledged.setdefault(self.tavern, set()).update((question, answer))

    async def complete(self, question: str) -> None:
        """Call the endpoint like a chat client. Retry a lost connection or a 503, as the SDKs do."""
        deadline = time.monotonic() + TIMEOUT_S
        pause_s = BACKOFF_S
        while True:
            try:
                return await self._complete_once(question)
            except aiohttp.ClientError as error:
                is_final = isinstance(error, aiohttp.ClientResponseError) and error.status != 503
                if is_final or time.monotonic() + pause_s >= deadline:
                    raise
            await asyncio.sleep(random.uniform(0.25, 1.0) * pause_s)
            pause_s = min(2 * pause_s, BACKOFF_S_MAX)

    async def _complete_once(self, question: str) -> None:
        messages = [*self._transcript, {"role": "user", "content": question}]
        body = {"model": CHARACTER, "user": self.user, "stream": True, "messages": messages}
        async with aiohttp.request("POST", f"http://{self._api}/v1/chat/completions", json=body, raise_for_status=True) as response:
            events = await response.text()
        if response.headers["Pilotfish-Stored"] != "true" or "Pilotfish-Stored: false" in events:
            raise UnstoredTurnError(response.headers["Pilotfish-Stored"])
        answer = reply_to(messages)
        self._transcript = [*messages, {"role": "assistant", "content": answer}]
        self.acknowledged.setdefault(response.headers["Pilotfish-Chat"], set()).update((question, answer))

    async def edit_room(self) -> None:
        async with self._sidecar.rooms.join(self.tavern) as room:
            room.append_text("story", SENTENCE)
            await room.flush()


class Visitors:
    """Counts users' requests. The checks in the other region wait out faults, and are not counted."""

    def __init__(self, *apis: str) -> None:
        self.succeeded = 0
        self.erased = 0
        self.errors: Counter[str] = Counter()
        self.problems: list[str] = []
        self._apis = apis
        self._latencies_s: list[float] = []

    async def run(self, users: int, seconds: float) -> None:
        """The last `users` visitors stay, so that the regions' final comparison covers live data too."""
        total = round(users * seconds / VISIT_S)
        async with asyncio.TaskGroup() as visits:
            for number in range(total):
                visits.create_task(self._visit(number, stays=number >= total - users))
                await asyncio.sleep(VISIT_S / users)

    def take_p99_s(self) -> float:
        """Of the requests since the last call."""
        latencies_s = sorted(self._latencies_s) or [0.0]
        self._latencies_s = []
        return latencies_s[len(latencies_s) * 99 // 100]

    async def expect(self, problem: str, condition: Callable[[], Awaitable[bool]]) -> None:
        deadline = time.monotonic() + SETTLE_S
        while time.monotonic() < deadline:
            await asyncio.sleep(2.0)
            with suppress(SidecarError, OSError):
                if await condition():
                    return
        self.problems.append(problem)
        print(problem, flush=True)

    async def _request(self, operation: Awaitable[object]) -> bool:
        began = time.monotonic()
        try:
            await asyncio.wait_for(operation, 2 * TIMEOUT_S)
        except (SidecarError, OSError, aiohttp.ClientError, UnstoredTurnError) as error:
            description = f"{type(error).__name__}: {error}"[:200]
            self.errors[description] += 1
            print(time.strftime("%T"), description, flush=True)
            return False
        self.succeeded += 1
        self._latencies_s.append(time.monotonic() - began)
        return True

    async def _visit(self, number: int, stays: bool) -> None:
        home, away = self._apis if number % 2 else self._apis[::-1]
        async with AsyncSidecar(home, timeout_s=TIMEOUT_S) as sidecar, AsyncSidecar(away, timeout_s=TIMEOUT_S) as remote:
            visit = Visit(f"user-{number}", home, sidecar)
            await self._play(visit, remote)
            if stays:
                return
            if number % 4 < 2:
                await self._request(sidecar.persona(CHARACTER).delete_conversation(visit.tavern))
                await self._request(sidecar.documents.document("rooms", visit.tavern).delete())
            if await self._request(sidecar.documents.erase(visit.user, wait_s=0)):
                await self.expect(f"the erasure of {visit.user} is incomplete", partial(_is_erased, remote, visit.user))
                self.erased += 1

    async def _play(self, visit: Visit, remote: AsyncSidecar) -> None:
        for turn in range(TURNS):
            await self._request(visit.take_turn(f"{turn}. Any rooms?"))
            await asyncio.sleep(PAUSE_S)
            await self._request(visit.complete(f"{turn}. Which of the rooms is free?"))
            await asyncio.sleep(PAUSE_S)
        if await self._request(visit.edit_room()):
            await self.expect(f"the room {visit.tavern} lacks an edit", partial(_has_edit, remote, visit.tavern))
        for chat, texts in visit.acknowledged.items():
            await self.expect(f"the chat {chat} lacks a message", partial(_has_messages, remote, chat, texts))


async def _has_edit(sidecar: AsyncSidecar, name: str) -> bool:
    return (await sidecar.rooms.content(name)).get("story") == SENTENCE


async def _has_messages(sidecar: AsyncSidecar, chat: str, texts: set[str]) -> bool:
    return texts <= {message.content for message in await sidecar.persona(CHARACTER).history(chat)}


async def _is_erased(sidecar: AsyncSidecar, user: str) -> bool:
    return (await sidecar.documents.erasure(user)).complete
