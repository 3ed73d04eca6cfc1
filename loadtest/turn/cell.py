"""A whole cell: two client agents, an owner, a backup region, token watchers and rooms."""

import asyncio
from contextlib import AsyncExitStack, suppress
from math import ceil, inf
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

from loadtest.cost.systems import Pilotfish, owner_names
from loadtest.cost.workload import Workload
from loadtest.documents.fleet import SENTENCE, Client
from loadtest.turn.systems import OWNER, System
from loadtest.turn.workload import PERSONA, PREFILL_S, TOKENS_PER_S, Message, Turn, User
from loadtest.users.crowd import EDIT_S, TURN_S
from loadtest.users.deliveries import DELIVERY_S
from loadtest.users.readers import LiveReader
from loadtest.users.typists import ROOM_SIZE
from pilotfish import SidecarError
from tests.across.compat.builds import Build

HISTORY_S = 5.0
"""In place of an hour, so that the owner trims its log during the run."""


class _Regions(Pilotfish):
    backup_regions = ("us",)


class _Watcher(LiveReader):
    """A user's device, which must get a reply's first token and then its whole text."""

    _turn: Turn | None = None

    def expect(self, turn: Turn) -> None:
        self._turn = turn
        self._first_token = turn.tokens[0].encode()
        self.has_reply = asyncio.Event()

    def report_marks(self, payload: bytes) -> None:
        turn = self._turn
        if turn is None or self._first_token not in payload:
            return
        if turn.first_delay_s == inf:
            turn.first_delay_s = monotonic() - turn.due - PREFILL_S
        if turn.reply.encode() in payload:
            self.has_reply.set()


class Cell(System):
    """A backend takes each turn with the SDK through one client agent, and the user watches through the other."""

    has_facts = True

    def __init__(self, name: str, stack: AsyncExitStack, build: Build, owners: int = 1) -> None:
        self.name = f"{name}, whole cell" if owners == 1 else f"{name}, whole cell with {owners} owners"
        self._owners = owners
        folder = Path(stack.enter_context(TemporaryDirectory()))
        self._regions = _Regions(name, stack, folder, build, owners=owners, history_s=HISTORY_S)
        self._fleet = self._regions.fleet
        self._rooms = Workload(self._regions)
        self._watchers: dict[User, _Watcher] = {}
        self.databases = {"home": self._regions.databases["eu"], "backup": self._regions.databases["us"]}
        self.api = Client(self._fleet.api("eu"))
        stack.callback(self.api.close)

    async def restart(self) -> None:
        await self.wait_for_backup()
        self._fleet.agents["eu"].kill()
        await asyncio.to_thread(self._fleet.start, "eu")
        await asyncio.to_thread(self._fleet.wait_connected)
        await self.wait_ready()

    async def wait_for_backup(self) -> None:
        backup = Client(self._fleet.api("us"))
        await backup.catch_up()
        backup.close()

    def pids(self) -> dict[str, list[int]]:
        agents = self._fleet.agents
        return {
            "client agents": [agents[name].pid for name in self._fleet.client_names],
            OWNER: [agents[name].pid for name in owner_names(self._owners)],
            "PostgreSQL": [self.databases["home"].process.pid],
            "backup's owner": [agents["us"].pid],
            "backup's PostgreSQL": [self.databases["backup"].process.pid],
        }

    async def connect(self, user: User) -> None:
        regions = self._regions
        token = await regions.sidecars[0].user_token(user.name, conversations={PERSONA: "read"}, ttl_s=3600)
        self._watchers[user] = _Watcher(regions.deliveries, PERSONA, user.chat_name, token)
        await self._watchers[user].connect(regions.listeners[1 - user.number % 2], "/v1/live?push=1")

    async def take(self, turn: Turn, earlier: list[Message]) -> None:
        if not earlier:
            await self._write(turn, f"{turn.user.name}/new-{turn.number}")
            return
        turn.reply = f"[{turn.number}] {turn.reply.partition(' ')[2]}"
        watcher = self._watchers[turn.user]
        watcher.expect(turn)
        with suppress(SidecarError, TimeoutError):  # the checks report it
            await self._write(turn, turn.user.chat_name)
            await asyncio.wait_for(watcher.has_reply.wait(), DELIVERY_S)
            turn.is_whole = True

    async def _write(self, turn: Turn, conversation: str) -> None:
        persona = self._regions.sidecars[turn.user.number % 2].persona(PERSONA)
        async with persona.turn(turn.user.name, turn.question, conversation=conversation) as begun:
            start = monotonic() + PREFILL_S
            turn.on_recalled("\n".join(passage.content for passage in begun.context.passages).encode())
            turn.lacks_lore = not begun.context.lore
            for number, token in enumerate(turn.tokens):
                await asyncio.sleep(start + number / TOKENS_PER_S - monotonic())
                begun.reply.write(token)
        turn.is_stored = begun.reply.status == "complete"

    async def run_other_load(self, rate: float, seconds: float) -> None:
        """Edit rooms. Raises RuntimeError unless every edit has been delivered, and a sample of them stored."""
        users = rate * TURN_S
        rooms = ceil(users / ROOM_SIZE)
        await self._rooms.join_rooms(rooms)
        await self._rooms.edits(seconds, users / EDIT_S, rooms, SENTENCE)
        delivered = await self._regions.deliveries.take()
        if not delivered.is_complete:
            raise RuntimeError(f"{self.name} has lost edits: {delivered}")
        await self._rooms.check_storage()
