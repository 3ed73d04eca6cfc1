"""The agents under test, with a backend's clients, users' clients, and watchers."""

import asyncio
import socket
import sqlite3
from contextlib import AsyncExitStack, closing

import psycopg

from agent.documents.storage.postgres import NAMESPACE
from agent.documents.storage.sqlite import FILE_NAME
from pilotfish import AccessDenied, AsyncSidecar, Credentials
from tests.harness.documents.regions import DocumentRegions, region_of
from tests.integration.chat_lifecycle.model import view_of

TIMEOUT_S = 60
BROWSER_PORT = 15031
BROWSER = {"secrets": ["s" * 32], "origins": ["https://app.example.com"], "requests_per_second": 100_000}


async def eventually(read, expected):
    """Wait until the coroutine function returns the expected value."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + TIMEOUT_S
    while (found := await read()) != expected and loop.time() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    assert found == expected


class ChatRegions(DocumentRegions):
    """With a `server`, the region `eu` stores in PostgreSQL."""

    def __init__(self, directory, *names, network, server):
        postgres = {"eu": network.postgres_url(server)} if server else None
        super().__init__(directory, *names, postgres=postgres, relayed=False, over=network)
        self._server = server

    def config(self, name):
        config = super().config(name)
        config["documents"]["history"] = "1s"  # the collector waits this long
        config["rooms"] = {"browser": {"listen": self.browser(name), **BROWSER}}
        return config

    def browser(self, name):
        return f"{self.hosts[name]}:{BROWSER_PORT}"

    def count_rows(self, name, collection):
        """The rows that an agent's store has for a collection's documents, including deleted ones."""
        if region_of(name) in self.postgres:
            connection = psycopg.connect(self._server.url(), options=f"-c search_path={NAMESPACE}")
        else:
            connection = sqlite3.connect(self.directory / name / FILE_NAME, timeout=TIMEOUT_S)
        with closing(connection):
            return connection.execute(f"SELECT count(*) FROM partition_documents WHERE collection = '{collection}'").fetchone()[0]


class MeshedChatRegions(ChatRegions):
    """Users reach each agent through a gateway's sidecar, over strict mTLS."""

    def __enter__(self):
        self._ports = {name: self._reserve_port() for name in self.hosts}
        self._gateway = self.over.gateway({name: self._exposed(name) for name in self.hosts})
        return super().__enter__()

    def _reserve_port(self):
        """A bound socket that never listens keeps the port across restarts."""
        reservation = self.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        return reservation.getsockname()[1]

    def _exposed(self, name):
        return f"{self.hosts[name]}:{self._ports[name]}"

    def config(self, name):
        config = super().config(name)
        config["rooms"]["browser"]["listen"] = f"127.0.0.1:{self._ports[name]}"
        return config

    def start(self, name):
        return super().start(name, expose=[self._exposed(name)])

    def browser(self, name):
        return self._gateway[name]


class Watcher:
    """Applies a watch's changes as the manual describes."""

    def __init__(self, changes):
        self._messages = {}
        self._metadata = None
        self.task = asyncio.create_task(self._follow(changes))

    async def _follow(self, changes):
        async for change in changes:
            if change.reset:
                self._messages.clear()
            self._messages.update((message.id, message) for message in change.messages)
            for deleted in change.deleted:
                self._messages.pop(deleted, None)
            if change.metadata is not None:
                self._metadata = change.metadata

    async def view(self):
        if self.task.done():
            raise AssertionError("the watch has ended") from self.task.exception()
        return self._shown()

    async def expect_revoked(self, last_view):
        await asyncio.wait([self.task], timeout=TIMEOUT_S)
        error = self.task.exception()
        assert isinstance(error, AccessDenied) and error.code == "token_revoked"
        assert self._shown() == last_view

    def _shown(self):
        ordered = sorted(self._messages.values(), key=lambda message: message.position)
        return list(map(view_of, ordered)), self._metadata


class Deployment(AsyncExitStack):
    """All clients share one causal session, so each request sees the earlier ones in any region."""

    def __init__(self, regions, random):
        super().__init__()
        self.regions = regions
        self.is_restarting = False
        self.server_errors = []
        self._random = random
        self._tokens = {None: ""}
        self._clients = {}

    def client(self, user=None):
        """A client of a random agent: the user's, or else the backend's."""
        name = self._random.choice(list(self.regions.hosts))
        token = self._tokens[user]
        if (name, token) not in self._clients:
            address = self.regions.browser(name) if user else self.regions.api(name)
            client = AsyncSidecar(address, timeout_s=TIMEOUT_S, credentials=Credentials(token=token))
            self.push_async_callback(client.close)
            self._clients[name, token] = client
        client = self._clients[name, token]
        for other in self._clients.values():
            client.documents.resume(other.documents.session)
        return client

    async def sign_in(self, user, group_chats):
        self._tokens[user] = await self.client().user_token(
            user,
            collections={"drafts": "write"},
            conversations_by_prefix={"": "write"},
            group_chats=dict.fromkeys(group_chats, "write"),
            imports=True,
            export=True,
            erase=True,
        )

    def watch(self, chat, *, user, tokens):
        client = self.client(user)
        persona = client.persona(chat.persona, session=client.documents.new_session())
        watcher = Watcher(persona.watch(chat.name, limit=1000, tokens=tokens))
        self.callback(watcher.task.cancel)
        return watcher

    async def restart(self):
        name = self._random.choice(list(self.regions.hosts))
        agent = self.regions.agents[name]
        await asyncio.to_thread(self._random.choice([agent.stop, agent.kill]))
        await asyncio.to_thread(self.regions.start, name)
        await asyncio.to_thread(self.regions.wait_connected)

    def on_response(self, call, response):
        """The SDK retries server errors, which would hide them. A restart excuses only unavailability."""
        is_excused = self.is_restarting and response.status in (503, 504)
        if response.status >= 500 and not is_excused:
            self.server_errors.append((call.method, call.path, response.status, response.body))
            raise AssertionError(self.server_errors[-1])
