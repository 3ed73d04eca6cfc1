"""A cell with one owner: two client agents, a backup region, token watchers and rooms."""

import asyncio
from contextlib import AsyncExitStack
from math import ceil
from pathlib import Path
from tempfile import TemporaryDirectory

from loadtest.documents.fleet import Client, database_server
from loadtest.turn.backends import Backends
from loadtest.turn.rooms import Rooms
from loadtest.turn.systems import OWNER, System
from loadtest.users.crowd import EDIT_S, TURN_S
from loadtest.users.rig import BROWSER_PORT, UserFleet
from loadtest.users.typists import ROOM_SIZE
from tests.across.compat.builds import Build

HISTORY = "5s"
"""In place of an hour, so that the owner trims its log during the run."""
CLIENTS = ("eu-0-client", "eu-1-client")


class Cell(Backends, System):
    def __init__(self, name: str, stack: AsyncExitStack, build: Build) -> None:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        self.databases = {role: stack.enter_context(database_server()) for role in ("home", "backup")}
        urls = {"eu": self.databases["home"].url(), "us": self.databases["backup"].url()}
        fleet = self._fleet = UserFleet(folder, "eu", "us", *CLIENTS, postgres=urls, relayed=False, documents={"history": HISTORY})
        fleet.build = build
        stack.enter_context(fleet)
        listeners = [f"{fleet.hosts[client]}:{BROWSER_PORT}" for client in CLIENTS]
        super().__init__(f"{name}, whole cell", stack, [fleet.api(client) for client in CLIENTS], listeners)
        self._rooms = Rooms(self.api, listeners)
        self.api = Client(fleet.api("eu"))
        stack.callback(self.api.close)

    async def restart(self) -> None:
        backup = Client(self._fleet.api("us"))
        await backup.catch_up()
        backup.close()
        self._fleet.agents["eu"].kill()
        await asyncio.to_thread(self._fleet.start, "eu")
        await asyncio.to_thread(self._fleet.wait_connected)
        await self.wait_ready()

    def pids(self) -> dict[str, list[int]]:
        agents = self._fleet.agents
        return {
            "client agents": [agents[name].pid for name in CLIENTS],
            OWNER: [agents["eu"].pid],
            "PostgreSQL": [self.databases["home"].process.pid],
            "backup's owner": [agents["us"].pid],
            "backup's PostgreSQL": [self.databases["backup"].process.pid],
        }

    async def run_other_load(self, rate: float, seconds: float) -> None:
        """Edit rooms. Raises RuntimeError unless every edit has been delivered and stored."""
        users = rate * TURN_S
        await self._rooms.join(ceil(users / ROOM_SIZE))
        await self._rooms.edit(users / EDIT_S, seconds)
        delivered = await self._rooms.deliveries.take()
        unstored = await self._rooms.unstored_edits(self.api)
        if unstored or not delivered.is_complete:
            raise RuntimeError(f"{self.name} has lost edits: {unstored} unstored, {delivered}")
