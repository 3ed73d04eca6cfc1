"""An application in front of a cell's agents: its backends take turns with the SDK, and its users watch the tokens."""

import asyncio
import json
from collections.abc import Sequence
from contextlib import AsyncExitStack
from math import inf
from time import monotonic
from typing import Any

from loadtest.documents.fleet import Client
from loadtest.turn.systems import Service
from loadtest.turn.workload import PREFILL_S, TOKENS_PER_S, Message, Turn, User
from loadtest.users.deliveries import Deliveries
from loadtest.users.readers import LiveReader
from pilotfish import AsyncSidecar, SidecarError

TIMEOUT_S = 30.0
RETRY_S = 0.2
TOKEN_TTL_S = 3600
"""The most that agents allow, which limits the length of a run."""


class Watcher(LiveReader):
    """A user's device, which must get a reply's first token and then its whole text."""

    def __init__(self, user: User, token: str) -> None:
        super().__init__(Deliveries(), user.persona, user.chat_name, token)
        self.has_reply = asyncio.Event()
        self._turn: Turn | None = None
        self._last_page: dict[str, Any] = {"cursor": ""}

    def expect(self, turn: Turn) -> None:
        self._turn = turn
        self._first_token = turn.tokens[0].encode()
        self._reply = turn.reply.encode()
        self.has_reply.clear()

    def report_marks(self, payload: bytes) -> None:
        turn = self._turn
        if turn is None:
            return
        turn.frames += 1
        if self._first_token not in payload:
            return
        if turn.first_delay_s == inf:
            turn.first_delay_s = monotonic() - turn.due - PREFILL_S
        if self._reply in payload:
            self.has_reply.set()

    def on_frame(self, payload: bytes) -> None:
        """Repeat the conversation's watch if it fails, as the SDKs do. It also brings the text of a reply whose own watch has failed."""
        super().on_frame(payload)
        if not payload.startswith(b'{"id":0,'):
            return
        frame = json.loads(payload)
        if frame["status"] == 200:
            self._last_page = frame["body"]
        else:
            asyncio.get_running_loop().call_later(RETRY_S, self._request, 0, self._last_page)


class Backends(Service):
    """One backend for each address in `apis`. A user watches through another agent than the one that takes its turns."""

    has_facts = True

    def __init__(self, name: str, stack: AsyncExitStack, apis: Sequence[str], listeners: Sequence[str]) -> None:
        self.name = name
        self.api = Client(apis[0])
        stack.callback(self.api.close)
        self._listeners = listeners
        self._sidecars = [AsyncSidecar(address, timeout_s=TIMEOUT_S) for address in apis]
        for sidecar in self._sidecars:
            stack.push_async_exit(sidecar)
        self._watchers: dict[User, Watcher] = {}

    def _sidecar_of(self, user: User) -> AsyncSidecar:
        return self._sidecars[user.number % len(self._sidecars)]

    async def connect(self, user: User) -> None:
        token = await self._sidecar_of(user).user_token(user.name, conversations={user.persona: "read"}, ttl_s=TOKEN_TTL_S)
        self._watchers[user] = Watcher(user, token)
        listener = self._listeners[(user.number + 1) % len(self._listeners)]
        await self._watchers[user].connect(listener, "/v1/live?push=1")

    async def take(self, turn: Turn, earlier: list[Message]) -> None:
        if not earlier:
            await self._write(turn, f"{turn.user.name}/new-{turn.number}")
            return
        turn.reply = f"[{turn.number}] {turn.reply.partition(' ')[2]}"
        watcher = self._watchers[turn.user]
        watcher.expect(turn)
        try:
            await self._write(turn, turn.user.chat_name)
            if turn.is_stored:
                await asyncio.wait_for(watcher.has_reply.wait(), TIMEOUT_S)
                turn.is_whole = True
        except SidecarError as error:
            turn.error = f"{type(error).__name__}: {error.code}"
        except TimeoutError:
            turn.error = "the user did not get the reply"

    async def _write(self, turn: Turn, conversation: str) -> None:
        user = turn.user
        persona = self._sidecar_of(user).persona(user.persona)
        async with persona.turn(user.name, turn.question, conversation=conversation) as begun:
            start = monotonic() + PREFILL_S
            turn.on_recalled("\n".join(passage.content for passage in begun.context.passages).encode())
            turn.lacks_lore = not begun.context.lore
            for number, token in enumerate(turn.tokens):
                await asyncio.sleep(start + number / TOKENS_PER_S - monotonic())
                begun.reply.write(token)
        turn.is_stored = begun.reply.status == "complete"
        turn.error = "" if turn.is_stored else f"the reply was {begun.reply.status}"
