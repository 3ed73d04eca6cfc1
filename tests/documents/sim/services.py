"""Production document services on an event loop with simulated time. Any message, consensus call or storage job may take arbitrarily long.

Unlike `world`, this runs the layers above the store: consistency levels, claims and fences. Each region is one SQLite replica.
"""

import asyncio
from dataclasses import replace
from functools import partial
from random import Random
from unittest.mock import Mock, patch

from agent.documents.config import DocumentsConfig
from agent.documents.consistency.levels import Consistency
from agent.documents.engine.jobs import Engine, Job, Phase
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.replication.core.messages import PartitionMessages
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.storage.sqlite import SqliteDatabase
from agent.documents.upkeep.periodic import Upkeep
from agent.runtime.shielding import shielded
from tests.documents.sim.world import decode_message
from tests.simulators.delays import straggler_delay_s

EPOCH = 1e9
LATENCY_S = 0.02
SHORTEST_STRAGGLER_S = 1.0


def wall_time():
    return EPOCH + asyncio.get_running_loop().time()


class Delays:
    """`shares` gives the share of stragglers for each of `message`, `consensus`, `job`, `statement` and `batch`."""

    def __init__(self, random):
        self.random = random
        self.shares = {}

    def draw_s(self, kind):
        return straggler_delay_s(self.random, self.shares.get(kind, 0.0), SHORTEST_STRAGGLER_S)


class SimulatedDatabase(SqliteDatabase):
    def __init__(self, folder, name):
        folder.mkdir(parents=True)
        super().__init__(folder, name, read_only=True)
        self.query("PRAGMA synchronous=OFF")

    def now(self):
        return wall_time()


class SimulatedWorker:
    """Stands in for the storage thread. A request's job can be late in three ways.

    A late `job` is overtaken by all others. A late `statement` holds up later requests and received changes, but not the heartbeats, which
    another owner of the database would send. A late `batch` holds up everything.
    """

    is_busy = False

    def __init__(self, delays, environment, listener, health):
        self._loop = asyncio.get_running_loop()
        self._delays = delays
        self._listener = listener
        self._queue = asyncio.Queue()
        self.stalled_until = 0.0
        environment = replace(environment, random=delays.random, wall_time=wall_time, monotonic=self._loop.time)
        self.engine = Engine(environment, listener.on_received)
        self._task = self._loop.create_task(self._run_batches())

    def submit(self, run, phase=Phase.READ, need=None, *, fresh=False, is_urgent=False, is_deferred=False):
        job = Job(run, phase, self._loop.create_future(), need, fresh)
        due = self._loop.time()
        if need is not None:
            self.stalled_until = max(self.stalled_until, due + self._delays.draw_s("statement"))
            due = self.stalled_until + self._delays.draw_s("job")
        self._loop.call_at(due, self._queue.put_nowait, job)
        return job.future

    def release_deferred(self):
        """No job is deferred here."""

    def post(self, run, phase, streamed_bytes=0):
        self._queue.put_nowait(Job(run, phase))

    async def _run_batches(self):
        try:
            while True:
                jobs = [] if self.engine.idle_s == 0.0 else [await self._queue.get()]
                jobs += [self._queue.get_nowait() for _ in range(self._queue.qsize())]
                await asyncio.sleep(0.001 + self._delays.draw_s("batch"))
                for batch in self.engine.batches(jobs):
                    outcome = self.engine.transact(batch)
                    assert not outcome.error, outcome.error
                    self._deliver(batch, outcome)
        finally:
            self.engine.close()

    def _deliver(self, jobs, outcome):
        self._listener.on_outcome(outcome)
        for job, result in zip(jobs, outcome.results, strict=True):
            if job.future is not None and not job.future.done():
                settle = job.future.set_exception if isinstance(result, Exception) else job.future.set_result
                settle(result)


class Registers:
    """Linearizable. A request takes effect when it arrives, even if its caller has given up."""

    spans_regions = True
    has_lost_leader = False

    def __init__(self, delays):
        self._delays = delays
        self._values = {}

    async def read(self, name):
        return await self._call(partial(self._read, name))

    async def replace(self, name, revision, value):
        def compare_and_set():
            is_current = self._read(name)[1] == revision
            if is_current:
                self._values[name] = value, revision + 1
            return is_current

        return await self._call(compare_and_set)

    def _read(self, name):
        return self._values.get(name, ("", 0))

    async def _call(self, operation):
        loop = asyncio.get_running_loop()
        applied = loop.create_future()
        loop.call_later(LATENCY_S + self._delays.draw_s("consensus"), lambda: applied.set_result(operation()))
        result = await shielded(applied)
        await asyncio.sleep(LATENCY_S + self._delays.draw_s("consensus"))
        return result


class Region:
    def __init__(self, simulation, region, peers):
        self.name = f"{region}/{region}"
        network = Mock(has_settled=True, agents={}, regions=set(), connected=peers - {self.name}, place=("", 0))
        network.name = self.name
        network.leaders = lambda: network.connected
        network.send = partial(simulation.send, self.name)
        network.transport.flush = network.require = lambda *arguments: None
        database = SimulatedDatabase(simulation.folder / region, region)
        with patch("agent.documents.service.StorageWorker", partial(SimulatedWorker, simulation.delays)):
            self.service = service = DocumentService(DocumentsConfig(), [database], region, region, Mock(), network)
        status = Status(service)
        self.upkeep = Upkeep(service, status)
        self.consistency = Consistency(service, status, Forwarder(service, None, service.stats, Mock()), simulation.registers)

    def receive(self, source, message):
        loop, stalled_until = asyncio.get_running_loop(), self.service.worker.stalled_until
        if isinstance(message, PartitionMessages) and loop.time() < stalled_until:
            loop.call_at(stalled_until + LATENCY_S, self.receive, source, message)
        else:
            self.service._on_message(source, message)


class Simulation:
    """Create it on a `SimulatedLoop`."""

    def __init__(self, folder, seed, *regions):
        self.folder = folder
        self.random = Random(seed)
        self.delays = Delays(self.random)
        self.registers = Registers(self.delays)
        names = {f"{region}/{region}" for region in regions}
        self.regions = {f"{region}/{region}": Region(self, region, names) for region in regions}
        self._upkeep = []

    async def start(self):
        for region in self.regions.values():
            await region.upkeep.start()
            self._upkeep.append(asyncio.create_task(region.upkeep.run()))
        await asyncio.sleep(3.0)
        assert all(len(region.service.replicas) == len(self.regions) - 1 for region in self.regions.values())

    def send(self, source, target, message):
        delay_s = LATENCY_S + self.delays.draw_s("message")
        asyncio.get_running_loop().call_later(delay_s, self.regions[target].receive, source, decode_message(message))
