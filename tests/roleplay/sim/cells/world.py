"""Production cells in one process, with real SQLite files and simulated time and links.

There are three cells of one agent each. `eu` is the directory. Time passes only while a test waits for something, and the cells' periodic
work runs only when the test calls `tick`.
"""

import asyncio
from collections import defaultdict
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch
from urllib.parse import urlencode

import pytest
from msgspec import json
from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.documents.cells import births, started
from agent.documents.cells.config import CellConfig, CellsConfig
from agent.documents.config import DocumentsConfig
from agent.documents.erasure.records import erasure_state, repeat_erasure
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.replication.core.partitions import partition_of
from agent.documents.storage.sqlite import FILE_NAME, SqliteDatabase
from agent.features.api.spec import API
from agent.features.cells.feature import CellsFeature
from agent.features.chat.feature import ChatFeature
from agent.features.documents.feature import DocumentsFeature
from agent.framework.config import Settings
from agent.roleplay.cells import migrations
from agent.roleplay.cells.directory import forgetting, placements, records
from agent.roleplay.cells.moves import abandoned, recovery, removal, revocations, shared, source
from agent.runtime.api.call import BufferedCall, RelayWriter
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.server import ApiServer
from tests.documents.sim.services import EPOCH, Delays, SimulatedWorker
from tests.harness.simulated_loop import SimulatedLoop

CELLS = ("ap", "eu", "us")
LATENCY_S = 0.001
LONGEST_CALL_S = 65.0


def neighbours(name, number):
    """Names in the same partition, which start with this one."""
    found = (other for other in map(f"{name}{{:05}}".format, count()) if partition_of(other) == partition_of(name))
    return [next(found) for _ in range(number)]


def first_layout_chats(user):
    """The IDs of chats in their personas' partitions, which come before and after the user's."""
    personas = sorted(map("persona{}".format, range(100)), key=partition_of)
    return [f"{persona}/conversations/{user}" for persona in (personas[0], personas[-1])]


def about(seconds):
    """Each storage job and each call between cells takes a simulated millisecond."""
    return pytest.approx(seconds, abs=0.06)


def refusal(run, *arguments):
    with pytest.raises(ApiError) as refused:
        run(*arguments)
    return refused.value


def outage(code="storage_unavailable", status=503):
    return ApiError(status, code, "injected", NO)


class InlineExecutor(ThreadPoolExecutor):
    def submit(self, run, *arguments):
        future = Future()
        future.set_result(run(*arguments))
        return future


class Database(SqliteDatabase):
    """A copy of its file keeps the replica's ID unless it gets another `location`."""

    def __init__(self, location, folder, owner):
        super().__init__(folder, owner, read_only=True)
        self.query("PRAGMA synchronous=OFF")
        self.location = location

    def open(self):
        super().open()
        return self.location


class Sent(NamedTuple):
    source: str
    target: str
    operation: str
    query: object
    timeout_s: float


class Links:
    def __init__(self, world, config, *_):
        self._world = world
        self._name = config.name

    async def listen(self):
        pass

    def connect(self, addresses):
        self._dialled = addresses.keys() - {self._name}

    def is_connected(self, cell):
        return cell in self._dialled and self._world.cut_off.isdisjoint((cell, self._name))

    def round_trip_s(self, cell):
        return LATENCY_S

    async def call(self, cell, partition, operation, query, deadline):
        if self.is_connected(cell):
            payload = encode(query())
            self._world.sent.append(Sent(self._name, cell, operation.name, operation.decode_query(payload), self._world.until(deadline)))
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await asyncio.sleep(LATENCY_S)
                    result = await self._world[cell].cell.call_here(partition, operation, operation.decode_query(payload), deadline)
                    return operation.decode_result(encode(result))
        raise ApiError(503, "cell_unavailable", f"cell {cell} does not respond", NO)


class Log(list):
    """The events of warnings and errors."""

    def info(self, event, **fields):
        pass

    def warning(self, event, **fields):
        self.append(event)

    def error(self, event, **fields):
        self.append(f"error: {event} {fields}")


class Response(dict):
    def __init__(self, call, seconds):
        super().__init__(json.decode(call.response_body))
        self.status = call.status
        self.headers = call.fields.decode()
        self.seconds = seconds


class AwaitedCall(BufferedCall):
    def __init__(self, plan, body):
        super().__init__(plan)
        self.body = b"" if body is None else json.encode(body)
        self.replied = asyncio.Event()
        self.connection = RelayWriter(None, None, None, self.replied.set)

    def reply(self, *response):
        super().reply(*response)
        self.replied.set()


async def respond(server, method, path, body=None, headers="", **query):
    """Pass a request to its route's handler, as a connection does."""
    separator = "&" if "?" in path else "?"
    plan = server.plan(f"{method} /v1/{path}{separator}{urlencode(query)} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode())
    call = AwaitedCall(plan, body)
    began = server.loop.time()
    plan.route.handler(plan.route.owner, call)
    await call.replied.wait()
    return Response(call, server.loop.time() - began)


class Agent:
    def __init__(self, world, name):
        self.world = world
        self.name = name
        self.log = Log()

    async def start(self, folder, region, members):
        settings = Settings(documents=DocumentsConfig(data=str(folder)), cells=self._config(members))
        settings = replace(settings, agent=replace(settings.agent, region=region))
        self.server = ApiServer(settings.api)
        self.provided = provided = {API: self.server}
        context = SimpleNamespace(settings=settings, agent_id=self.name, log=self.log, loop=self.world.loop, refuse_to_run=self.log.error)
        context.memory = SimpleNamespace(tables={})
        context.path = SimpleNamespace(plugins=SimpleNamespace(prompt_hooks=()))
        context.get, context.require, context.provide = provided.get, provided.__getitem__, provided.setdefault
        documents, cells = DocumentsFeature(context), CellsFeature(context)
        cells.reconfigure(settings)
        for feature in (documents, ChatFeature(context), cells):
            await feature.start()
        self.owner = cells._owner
        self.cell = self.owner.cell
        self.router = self.owner._router
        self.service = documents.service
        self.world.callback(self.cell.scanner.close)
        for method in ("call_anew", "scatter"):
            setattr(self.cell.forwarder, method, partial(self._with_checked_deadline, getattr(self.cell.forwarder, method)))

    def _with_checked_deadline(self, call, partitions, operation, query, deadline):
        self.world.until(deadline)
        return call(partitions, operation, query, deadline)

    def _config(self, members, **capacities):
        members = {name: CellConfig(region=name, addresses=(), capacity=capacities.get(name, 100)) for name in members}
        return CellsConfig(name=self.name, directory="eu", members=members)

    def reload(self, members=CELLS, **capacities):
        self.owner.configure(self._config(members, **capacities))

    # -- requests

    def begin(self, *request, **options):
        """Start a request without waiting for it."""
        return self.world.loop.create_task(respond(self.server, *request, **options))

    def attempt(self, *request, **options):
        return self.world.run(self.begin(*request, **options))

    def request(self, *request, **options):
        response = self.attempt(*request, **options)
        assert response.status == 200, response
        return response

    def put(self, name, text="hello", **query):
        return self.request("PUT", f"documents/notes/{name}", {"text": text}, **query)

    def get(self, name):
        return self.request("GET", f"documents/notes/{name}")["value"]["text"]

    def say(self, chat, text, author="ann", persona="mira", **fields):
        return self.request("POST", f"personas/{persona}/messages", {"conversation": chat, "author": author, "content": text, **fields})

    def texts(self, chat, persona="mira"):
        page = self.request("GET", f"personas/{persona}/messages", conversation=chat, limit=1000)
        return [one["content"] for one in page["messages"]]

    def remember(self, text, lore=False, **fields):
        return self.request("POST", "personas/mira/memories", {"content": text, **fields}, lore=int(lore))

    def move(self, name, to, wait="2s"):
        return self.request("POST", f"users/{name}/move", {"cell": to, "source": self.name}, wait=wait)

    def home_of(self, name):
        return self.attempt("GET", f"users/{name}/cell").get("cell")

    def call(self, name, query):
        """Run an operation, as another cell does."""
        operation, _ = self.cell.forwarder.handler_of(name)
        return self.world.run(self.cell.call_here(None, operation, operation.decode_query(encode(query)), self.cell.now() + 5))

    # -- storage

    def commit(self, name, job):
        return self.world.run(self.cell.commit(partition_of(name), job))

    def record(self, name):
        return self.world.run(records.load(self.service, name))

    def set_record(self, name, record):
        self.commit(name, partial(records.store, cell=self.name, name=name, record=record))

    def holds(self, text):
        """In its documents, its change log or its indexes."""
        tables = ("partition_entries", "partition_changes", "partition_terms")
        return any(self.service.database.query(f"SELECT 1 FROM {table} WHERE instr(data, ?)", text.encode()) for table in tables)

    def note_erasure(self, name, time):
        """Erase in the name's partition of this cell only."""
        self.commit(name, partial(repeat_erasure, subject=name, time=time))

    def erased_at(self, name):
        return self.commit(name, partial(erasure_state, subject=name)).requested_at

    def write_unrouted(self, name, text="hello", collection="notes", subject=""):
        """As an agent without `cells` does."""
        write = Write(lambda editor: editor.set(("text",), text), subject)
        self.commit(name, lambda replica: replica.write(DocumentKey(collection, name), write))

    def backup(self):
        return self.service.database._connection.serialize()

    # -- faults

    @contextmanager
    def intercepting(self, name, intercept):
        """`intercept` takes the place of an operation's handler, and gets a function that runs that."""
        forwarder = self.cell.forwarder
        operation, handler = forwarder.handler_of(name)
        forwarder.handle(operation, lambda query, peer: intercept(partial(handler, query, peer)))
        yield
        forwarder.handle(operation, handler)

    def failing(self, name, *error):
        async def fail(run):
            raise outage(*error)

        return self.intercepting(name, fail)

    @contextmanager
    def pausing(self, name):
        resumed = asyncio.Event()

        async def pause(run):
            await resumed.wait()
            return await run()

        with self.intercepting(name, pause):
            yield
        resumed.set()


class World(ExitStack):
    """Each agent starts from its file in `backups` or else empty."""

    def __init__(self, backups, began_at=2000.0):
        super().__init__()
        self.agents = {}
        self.cut_off = set()
        self.sent = []
        """The calls between cells."""
        self.problems = []
        self._random = Random(began_at)
        self._ticks = defaultdict(list)
        self._folder = Path(self.enter_context(TemporaryDirectory()))
        self._simulate()
        self.loop = SimulatedLoop()
        self.callback(self._stop_tasks)
        self.loop.set_default_executor(InlineExecutor())
        self.loop.set_exception_handler(lambda loop, context: self.problems.append(context))
        try:
            self.sleep(began_at)
            for name in CELLS:
                self.start(name, backups.get(name, b""))
        except BaseException:
            self.close()  # or every later test would have the simulated clock
            raise

    def _simulate(self):
        replacements = {
            "time.time": lambda: EPOCH + self.loop.time(),
            "time.monotonic": lambda: self.loop.time(),
            "agent.runtime.ticks._PHASE_S": 0.0,
            "agent.documents.cells.links.Links": partial(Links, self),
            "agent.roleplay.cells.owner.next_tick": partial(self._next_tick, None),
            "agent.documents.scanner.ThreadPoolExecutor": InlineExecutor,
            "agent.documents.service.StorageWorker": partial(SimulatedWorker, Delays(self._random)),
        }
        for module in (
            abandoned,
            migrations,
            births,
            forgetting,
            placements,
            recovery,
            removal,
            revocations,
            shared,
            source,
            started,
        ):
            replacements[f"{module.__name__}.next_tick"] = partial(self._next_tick, module)
        for name, replacement in replacements.items():
            self.enter_context(patch(name, replacement))

    def _stop_tasks(self):
        while tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.sleep(0.001)
        self.loop.close()

    def __getitem__(self, name):
        return self.agents[name]

    def start(self, name, backup, *, is_restored=False, region=None, members=CELLS):
        """Replace a cell's agent. The former one reaches no other cell any more."""
        if name in self.agents:
            self[name].cell.links.connect({})
            for task in self[name].owner._tasks:
                task.cancel()
        folder = self._folder / f"{name}-{self.loop.time()}"
        folder.mkdir()
        (folder / FILE_NAME).write_bytes(backup)
        agent = self.agents[name] = Agent(self, name)
        database = Database(folder.name if is_restored else name, folder, name)
        with patch.object(DocumentsFeature, "_databases", lambda *_: [database]):
            self.run(agent.start(folder, region or name, members))
        self.run(agent.cell.requests.wait_migrated("personas", self.loop.time() + 60))
        agent.log.clear()
        return agent

    def run(self, work):
        return self.loop.run_until_complete(asyncio.wait_for(work, LONGEST_CALL_S))

    def sleep(self, seconds):
        self.loop.run_until_complete(asyncio.sleep(seconds))

    async def _next_tick(self, module, interval_s):
        assert interval_s > 0
        self._ticks[module].append(due := asyncio.Event())
        await due.wait()

    def tick(self, module, seconds=0.5):
        """Run one round of a module's periodic work in every cell."""
        for due in self._ticks.pop(module):
            due.set()
        self.sleep(seconds)

    def until(self, deadline):
        """Every call must have a deadline in the near future."""
        timeout_s = deadline - self.loop.time()
        if not -0.1 < timeout_s < LONGEST_CALL_S:
            self.problems.append(f"a call with a timeout of {timeout_s} s")
        return timeout_s

    def take(self, operation):
        """The calls of an operation between cells, since they were last taken."""
        taken = [one for one in self.sent if one.operation == operation]
        self.sent = [one for one in self.sent if one.operation != operation]
        return taken

    def timeouts(self, operation):
        return [one.timeout_s for one in self.take(operation)]

    def holders(self, text):
        return {name for name, agent in self.agents.items() if agent.holds(text)}

    def errors(self):
        logged = [event for agent in self.agents.values() for event in agent.log if event.startswith("error")]
        ended = [task for agent in self.agents.values() for task in agent.owner._tasks if task.done()]
        return self.problems + logged + [task.exception() for task in ended if task.exception()]


@cache
def empty_cells():
    """The backups of new cells that have compared their records."""
    with World({}, began_at=1000.0) as world:
        world.tick(recovery, 2.0)
        return {name: world[name].backup() for name in CELLS}
