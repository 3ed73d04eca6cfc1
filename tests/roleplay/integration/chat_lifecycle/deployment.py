"""The agents under test, with a backend's clients, users' clients, and watchers."""

import asyncio
import re
import socket
import sqlite3
from contextlib import AsyncExitStack, closing
from functools import partial

import httpx
import psycopg

from agent.documents.storage.postgres import NAMESPACE
from agent.documents.storage.sqlite import FILE_NAME
from pilotfish import AccessDenied, AsyncSidecar, Credentials
from tests.harness.documents.regions import DocumentRegions, region_of
from tests.harness.embeddings import embed_concepts
from tests.roleplay.integration.chat_lifecycle.model import view_of

TIMEOUT_S = 60
BROWSER_PORT = 15031
BROWSER = {"secrets": ["s" * 32], "origins": ["https://app.example.com"], "requests_per_second": 100_000}
WORD = re.compile(r"zq\d{5}")
"""Each text has a word that no other has."""


def embed_without_words(text):
    """The unique words mean nothing, or two with the same hash would find each other."""
    return embed_concepts(WORD.sub("", text))


async def eventually(read, expected):
    """Wait until the coroutine function returns the expected value."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + TIMEOUT_S
    while (found := await read()) != expected and loop.time() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    assert found == expected


class ChatRegions(DocumentRegions):
    """With a `server`, the region `eu` stores in PostgreSQL."""

    def __init__(self, directory, *names, network, server, sections):
        postgres = {"eu": network.postgres_url(server)} if server else None
        super().__init__(directory, *names, postgres=postgres, relayed=False, over=network, **sections)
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
        return self._count(name, f"partition_documents WHERE collection = '{collection}'")

    def count_vectors(self, name):
        row_bytes = 12 + len(embed_concepts(""))
        return self._count(name, f"partition_terms WHERE length(key) = 8 AND length(data) = {row_bytes}")

    def _count(self, name, rows):
        if region_of(name) in self.postgres:
            connection = psycopg.connect(self._server.url(), options=f"-c search_path={NAMESPACE}")
        else:
            connection = sqlite3.connect(self.directory / name / FILE_NAME, timeout=TIMEOUT_S)
        with closing(connection):
            return connection.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]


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

    def __init__(self, regions, model, random):
        super().__init__()
        self.regions = regions
        self.model = model
        self.is_restarting = False
        self.server_errors = []
        self._random = random
        self._tokens = {None: ""}
        self._clients = {}
        without_reuse = httpx.Limits(max_keepalive_connections=0)  # agents restart
        self._http = httpx.AsyncClient(timeout=TIMEOUT_S, limits=without_reuse, trust_env=False)
        self.push_async_callback(self._http.aclose)

    def any_agent(self):
        return self._random.choice(list(self.regions.hosts))

    async def everywhere(self, read, expected):
        """Wait until the coroutine function returns the expected value for each agent. For routes outside the causal session."""
        for name in self.regions.hosts:
            await eventually(partial(read, name), expected)

    async def request(self, name, user, path, body=None, headers=None):
        """A user's request to a route that the SDK lacks."""
        headers = {"Authorization": f"Bearer {self._tokens[user]}", **(headers or {})}
        url = f"http://{self.regions.browser(name)}/v1/{path}"
        response = await self._http.request("GET" if body is None else "POST", url, json=body, headers=headers)
        assert response.status_code in (200, 404), response.text
        return response

    def client(self, user=None, name=None):
        """A client of the named or a random agent: the user's, or else the backend's."""
        name = name or self.any_agent()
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

    async def sign_in(self, user, group_chats, *, manage_memory):
        self._tokens[user] = await self.client().user_token(
            user,
            collections={"drafts": "write"},
            conversations_by_prefix={"": "write"},
            group_chats=dict.fromkeys(group_chats, "write"),
            imports=True,
            export=True,
            erase=True,
            manage_memory=manage_memory,
        )

    def watch(self, chat, *, user, tokens):
        client = self.client(user)
        persona = client.persona(chat.persona, session=client.documents.new_session())
        watcher = Watcher(persona.watch(chat.name, limit=1000, tokens=tokens))
        self.callback(watcher.task.cancel)
        return watcher

    async def restart(self):
        name = self.any_agent()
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
