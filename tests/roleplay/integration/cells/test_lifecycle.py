"""The stateful chat test across two cells, with moves, crashes during them, and cut links. `CHAT_SEED` selects another run."""

import asyncio
import os
from dataclasses import replace
from functools import partial
from hashlib import sha256
from random import Random
from urllib.parse import quote

import pytest

from pilotfish.transport import Transport
from tests.harness.documents.cells import Cells, cell_of
from tests.harness.documents.networks import StrictMtls
from tests.harness.embeddings import embed_concepts
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until
from tests.roleplay.integration.cells.conftest import crashing
from tests.roleplay.integration.chat_lifecycle.conftest import model, sections  # noqa: F401
from tests.roleplay.integration.chat_lifecycle.deployment import WORD, Deployment, MeshedChatRegions, eventually
from tests.roleplay.integration.chat_lifecycle.scenario import Scenario, words_in

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]
MOVE_STEPS = 7


class ChatCells(Cells):
    def count_rows(self, name, collection):
        return self.query(name, f"SELECT count(*) FROM partition_documents WHERE collection = '{collection}'")[0][0]

    def count_vectors(self):
        rows = f"partition_terms WHERE length(key) = 8 AND length(data) = {12 + len(embed_concepts(''))}"
        return sum(self.query(cell, f"SELECT count(*) FROM {rows}")[0][0] for cell in self.cells)

    def wait_moved(self):
        """Restarts the agents that crash meanwhile."""

        def has_moved():
            for name, agent in self.agents.items():
                if agent.process.poll() is not None:
                    self.start(name)
            return not any(self.query(cell, "SELECT 1 FROM partition_entries WHERE subject = '\x06'") for cell in self.cells)

        wait_until(has_moved, "the moves to end", 120, interval_s=0.1)


class MovingScenario(Scenario):
    async def start_move(self, chat):
        """The following operations run during the move."""
        cells = self.deployment.regions
        path = f"/v1/users/{quote(chat.name.partition('/')[0])}"
        documents = self.deployment.client(name=self.random.choice(cells.stores())).documents
        home = await documents.request("GET", f"{path}/cell", {})
        (other,) = set(cells.cells) - {home["cell"]}
        print("move", chat.name, other)
        await documents.request("POST", f"{path}/move", {}, {"cell": other})

    async def check(self, chat):
        if not self.deployment.is_restarting and self.random.random() < 0.3:
            await self.start_move(chat)
        await super().check(chat)

    def check_page(self, found, expected):
        """A move between the two reads changes the messages' positions."""
        assert [replace(one, position="") for one in found] == [replace(one, position="") for one in expected]

    async def expire_and_collect(self):
        await asyncio.to_thread(self.deployment.regions.wait_moved)
        await super().expire_and_collect()

    async def restart(self):
        cells = self.deployment.regions
        self.deployment.is_restarting = True
        for step in range(2, MOVE_STEPS + 1):
            chat = self.random.choice(self.chats)
            countdown = cells.directory / f"{self.random.choice(cells.cells)}.crash"
            await asyncio.to_thread(cells.cut)
            moving = asyncio.create_task(self.start_move(chat))
            countdown.write_text(str(step))
            for link in cells.links.values():
                link.accept()
            while not moving.done():
                await asyncio.to_thread(cells.wait_moved)
            await moving
            answering = asyncio.create_task(self.answer(chat))
            await asyncio.to_thread(cells.wait_moved)
            countdown.unlink(missing_ok=True)
            await asyncio.to_thread(cells.wait_moved)
            await answering
            await self.check(chat)
        await super().restart()
        await self.check_residency()

    async def check_residency(self):
        cells = self.deployment.regions
        await asyncio.to_thread(cells.wait_moved)
        stored = {name: set(WORD.findall(cells.stored_text(name))) for name in cells.stores()}
        for chat in self.chats:
            home = await asyncio.to_thread(cells.home_of, chat.name.partition("/")[0])
            words = words_in([chat.metadata, [message.view() for message in chat.stored()]])
            for name, held in stored.items():
                assert words & held == (words if cell_of(name) == home else set())

    async def check_vector_count(self):
        await self.check_residency()
        await eventually(partial(asyncio.to_thread, self.deployment.regions.count_vectors), len(self.chats) + len(self.facts))


class GuardedChatCells(ChatCells):
    """Users arrive over strict mTLS, and the owners check the client's certificate and grants."""

    token = "t" * 32

    def __enter__(self):
        self._ports = {name: MeshedChatRegions._reserve_port(self) for name in self.hosts}
        self._gateway = self.over.gateway({name: self._exposed(name) for name in self.hosts})
        return super().__enter__()

    def _exposed(self, name):
        return f"{self.hosts[name]}:{self._ports[name]}"

    def browser(self, name):
        return self._gateway[cell_of(name) if self.is_client(name) else name]

    def start(self, name):
        return super().start(name, expose=[self._exposed(name)])

    def config(self, name):
        config = super().config(name)
        config["rooms"]["browser"]["listen"] = f"127.0.0.1:{self._ports[name]}"
        members = {"mode": "strict", "data_agents": [f"/ns/shop/sa/{store}" for store in self.stores(cell_of(name))]}
        grants = {"/ns/shop/sa/eu-client": [{"resource": "documents", "allow": "write"}]}
        tokens = [{"name": "backend", "role": "admin", "sha256": sha256(self.token.encode()).hexdigest()}]
        config["access"] = {"tokens": tokens, "grants": grants, "members": members}
        if self.is_client(name):
            del config["rooms"]
        return config


def run_scenario(cells, model, monkeypatch, seed):  # noqa: F811
    random = Random(int(os.environ.get("CHAT_SEED", seed)))
    deployment = Deployment(cells, model, random)
    deployment._tokens[None] = cells.token
    send = Transport.once

    async def send_and_check(transport, call, *arguments, **options):
        response = await send(transport, call, *arguments, **options)
        deployment.on_response(call, response)
        return response

    async def drive():
        async with deployment:
            await MovingScenario(deployment, random).run(int(os.environ.get("CHAT_ROUNDS", "1")))

    monkeypatch.setattr(Transport, "once", send_and_check)
    asyncio.run(drive())


def test_two_cells(tmp_path, monkeypatch, model, sections):  # noqa: F811
    options = {"wrapper": crashing(tmp_path), "documents": {"history": "1s"}, **sections}
    with (
        PostgresServer() as server,
        ChatCells(tmp_path, "eu", "eu-2", "eu-client", "us", postgres={"eu": server.url()}, **options) as cells,
    ):
        run_scenario(cells, model, monkeypatch, seed=4)


def test_two_cells_under_strict_mtls_and_access_control(tmp_path, monkeypatch, model, sections):  # noqa: F811
    options = {"wrapper": crashing(tmp_path), "documents": {"history": "1s"}, **sections}
    with StrictMtls(tmp_path) as network, GuardedChatCells(tmp_path, "eu", "eu-client", "us", over=network, **options) as cells:
        run_scenario(cells, model, monkeypatch, seed=5)
