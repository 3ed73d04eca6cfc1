"""The services above a simulated node's store, on an event loop with simulated time and without threads."""

import asyncio
import json
from concurrent.futures import Executor, Future
from math import inf
from unittest.mock import Mock, patch

from msgspec.msgpack import encode

from agent.documents.api.requests import Requests
from agent.documents.api.subjects import SubjectApi
from agent.documents.engine.jobs import Job, Phase
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.scanner import Scanner
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.subjects.external import ExternalStores
from agent.features.documents.extensions import EXTENSIONS
from agent.runtime.api import wire
from agent.runtime.api.errors import NO, ApiError
from tests.harness.simulated_loop import SimulatedLoop
from tests.roleplay.unit.browser.requests import call_of

UPTIME_S = 1000.0
RUN_S_MAX = 200.0


class InlineExecutor(Executor):
    def __init__(self, *arguments):
        super().__init__()

    def submit(self, function, *arguments):
        future = Future()
        future.set_result(function(*arguments))
        return future


class InlineLoop(SimulatedLoop):
    def time(self):
        return UPTIME_S + super().time()

    def run_in_executor(self, executor, function, *arguments):
        return asyncio.wrap_future(InlineExecutor().submit(function, *arguments), loop=self)


class InlineWorker:
    """Stands in for the storage thread. `entries_read` has a number for each job."""

    def __init__(self, node, service):
        self.engine = node.engine
        self.entries_read = []
        self._node = node
        self._service = service

    def release_deferred(self):
        """No job is deferred here."""

    def submit(self, run, phase=Phase.READ, need=None, *, fresh=False, is_urgent=False, is_deferred=False):
        node = self._node
        future = asyncio.get_running_loop().create_future()
        read_before = node.database.entries_read
        outcome = self.engine.transact([Job(run, phase, future, need, fresh)])
        self.entries_read.append(node.database.entries_read - read_before)
        node._send(outcome)
        self._service.on_outcome(outcome)
        (result,) = outcome.results
        if isinstance(result, Exception):
            future.set_exception(result)
        else:
            future.set_result(result)
        return future


class Owners(Forwarder):
    """Treats the partitions as if several agents owned them: each share gets its own query, in the wire format."""

    count = 1
    down_until = 0.0
    """In event loop time. An operation waits until then, or fails at its deadline."""
    latency_s = 0.0
    lost_partitions = ()
    errors = None
    """By the name of an operation, the error with which it fails."""

    async def call(self, partition, operation, query, deadline):
        if self.errors and operation.name in self.errors:
            raise self.errors[operation.name]
        now = self._loop.time()
        served_at = inf if partition in self.lost_partitions else max(self.down_until, now + self.latency_s)
        if now < served_at:
            await asyncio.sleep(min(served_at, deadline) - now)
            if deadline < served_at:
                raise ApiError(503, "storage_unavailable", "the partition has no owner", NO)
        result = await super().call(partition, operation, operation.decode_query(encode(query)), deadline)
        return operation.decode_result(encode(result))

    async def scatter(self, partitions, operation, query, deadline):
        shares = [list(partitions)[owner :: self.count] for owner in range(self.count)]
        return [await self.call(share[0], operation, query(share), deadline) for share in shares]


class Agent:
    """The world's replication and removals advance only while the agent runs something."""

    def __init__(self, node):
        self.node = node
        self._runner = asyncio.Runner(loop_factory=InlineLoop)
        self.loop = self._runner.get_loop()
        self._runner.run(self._start())

    async def _start(self):
        node = self.node

        def new_worker(environment, service, health):
            return InlineWorker(node, service)

        with patch("agent.documents.service.StorageWorker", new_worker):
            self.service = DocumentService(node.world.config, [node.database], "1", node.region, Mock(), None, EXTENSIONS)
        with patch("agent.documents.scanner.ThreadPoolExecutor", InlineExecutor):
            self.scanner = Scanner(self.service, [node.database])
        self.status = Status(self.service)
        self.owners = Owners(self.service, None, self.service.stats, Mock())
        self.api = SubjectApi(Requests(self.service, self.status, None, self.owners), self.scanner, EXTENSIONS)
        self.external = ExternalStores(self.owners, self.service)
        self._clock = asyncio.create_task(self._advance_world())

    async def _advance_world(self):
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            self.node.world.run(HEARTBEAT_S)
            await self.service.refresh()

    def run(self, coroutine):
        """Sets `took_s`."""

        async def run_in_time():
            if not self.node.paused:
                await self.service.refresh()
            async with asyncio.timeout(RUN_S_MAX):
                return await coroutine

        started = self.loop.time()
        try:
            return self.loop.run_until_complete(run_in_time())
        finally:
            self.took_s = self.loop.time() - started

    def wait(self, seconds):
        self.run(asyncio.sleep(seconds))

    def lose_owners(self, seconds):
        self.owners.down_until = self.loop.time() + seconds

    def _request(self, handler, line, key=""):
        return json.loads(wire.to_json(self.run(handler(call_of(line, idempotency_key=key)))))

    def export(self, target="ann"):
        return self._request(self.api.export, f"GET {target}")

    def erase(self, target="ann", key=""):
        return self._request(self.api.erase, f"DELETE {target}", key)

    def erasure_status(self, target="ann"):
        return self._request(self.api.erasure_status, f"GET {target}")

    def close(self):
        self._runner.close()
        self.scanner.close()
