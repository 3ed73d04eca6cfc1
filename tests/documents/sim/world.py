"""Production stores on real SQLite files, with simulated time, network, leases and commit failures. One seed replays a run.

A node is named `REGION/AGENT`. The nodes of a region in `World.shared` use one file, as agents use one PostgreSQL database.
"""

import heapq
import sqlite3
from contextlib import closing
from itertools import count
from random import Random

from msgspec.msgpack import Decoder

from agent.documents.config import DocumentsConfig
from agent.documents.engine.jobs import Engine, Job, Phase
from agent.documents.erasure import sweeper
from agent.documents.partitions.leases import LEASE_S, Candidate, Leases, sole_lease
from agent.documents.replica import ERASURES, Write
from agent.documents.replication.core.messages import PartitionMessages, Report
from agent.documents.replication.core.partitions import partition_of
from agent.documents.replication.core.roster import RegionState
from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.replication.streams import region_of
from agent.documents.stats import DocumentStats
from agent.documents.storage.batches import Found
from agent.documents.storage.database import StorageError
from agent.documents.storage.sqlite import FILE_NAME, SqliteDatabase
from agent.documents.store import JOINING, Environment, Need
from agent.features.documents.extensions import EXTENSIONS
from tests.harness.documents.edits import edit_of, rendered, selection_of
from tests.simulators.delays import straggler_delay_s

decode_message = Decoder(PartitionMessages | Report | RegionState).decode


class SimulatedDatabase(SqliteDatabase):
    def __init__(self, world, name):
        self.world, self.region, self.shared = world, region_of(name), region_of(name) in world.shared
        self.folder = world.directory / (self.region if self.shared else name)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.before_write, self.entries_read, self.rows_read = None, 0, 0
        super().__init__(self.folder, name, read_only=True)
        self.query("PRAGMA synchronous=OFF")

    def now(self):
        return self.world.now

    def open(self):
        location = super().open()
        return str(self.world.timelines.get(self.region, 0)) if self.shared else location

    def read_batch(self, lookup):
        rows = super().read_batch(lookup)
        self.entries_read += sum(row[0] == Found.ENTRY for row in rows)
        return rows

    def query(self, statement, *parameters):
        rows = super().query(statement, *parameters)
        self.rows_read += len(rows)
        self.entries_read += len(rows) * statement.startswith("SELECT data FROM @partition_entries")
        return rows

    def write_batch(self, rows):
        if self.before_write is not None and not self.in_transaction:
            pause, self.before_write = self.before_write, None
            pause()
        super().write_batch(rows)

    def commit(self):
        roll = self.world.random.random()
        if roll >= self.world.commit_failures / 2:
            super().commit()
        if roll < self.world.commit_failures:
            raise StorageError("injected before or after the commit")


class Node:
    def __init__(self, world, name):
        self.world, self.name, self.region, self.skew = world, name, region_of(name), 0.0
        self.database = SimulatedDatabase(world, name)
        arguments = world.config, name.partition("/")[2], self.region, world.random, lambda: world.now + self.skew, world.stats
        self.engine = Engine(Environment([self.database], *arguments, lambda: world.now, extensions=EXTENSIONS), lambda keys: None)
        self.lease, self.accepts, self.paused = "", True, False

    @property
    def store(self):
        return self.engine.store

    @property
    def replicator(self):
        return self.engine.replicator

    def transact(self, run, phase=Phase.WRITE, need=None):
        """The job's result, or None if it failed."""
        outcome = self.engine.transact([Job(run, phase, object(), need, fresh=phase is not Phase.READ)])
        self._send(outcome)
        if self.replicator.has_work:  # only once, so that writes interleave with snapshots
            self._send(self.engine.transact([]))
        return None if isinstance(outcome.results[0], Exception) else outcome.results[0]

    def _send(self, outcome):
        assert "Traceback" not in outcome.error, outcome.error
        failures = self.world.stats.failures.take_unlogged()
        assert self.world.expects_failures or not failures, failures[0]
        for peer, message in outcome.messages:
            self.world.send(self.name, peer, message)

    def replica(self, key):
        return self.store.replica(partition_of(key.id))

    def write(self, key, edit, **options):
        write = Write(edit, **options) if callable(edit) else Write(edit_of(edit), selection=selection_of(edit), **options)
        return self.transact(lambda: self.replica(key).write(key, write), need=Need(key, write.selection, write.request))

    def read(self, key):
        return self.transact(lambda: rendered(self.replica(key).document(key))[0] or {}, Phase.READ, Need(key))

    def tick(self):
        connected = {name for name in self.world.nodes if self.world.linked(self.name, name)}
        others = {name for name in connected if not (self.database.shared and region_of(name) == self.region)}
        leaders = {name for name in others if self.world.nodes[name].replicator.active}

        def tick():
            self.replicator.use_leases(self._renew())
            return self.replicator.tick(connected, leaders)

        self.transact(tick)
        if self.store.has_removals:
            self.transact(lambda: sweeper.step(self.store))

    def _renew(self):
        world, candidate = self.world, Candidate(self.name, ("", 0), 1, self.accepts)
        if not self.database.shared:
            return sole_lease(candidate)
        leases = world.leases[self.region] = {
            name: held for name, held in world.leases.get(self.region, {}).items() if held[0] >= world.now
        }
        if self.lease not in leases:
            self.lease = f"{self.name}#{world.random.getrandbits(32)}"
        leases[self.lease] = world.now + LEASE_S, candidate
        return Leases(self.lease, {name: held[1] for name, held in leases.items()}, world.now, world.now + LEASE_S)

    def receive(self, source, message):
        self.transact(lambda: self.replicator.receive(source, decode_message(message)), Phase.RECEIVE)

    def rows(self):
        return sorted(self.database.query("SELECT collection, document, data FROM partition_entries WHERE collection != ?", ERASURES))


class World:
    def __init__(self, directory, seed=0, *, shared=(), **settings):
        self.directory, self.random, self.config = directory, Random(seed), DocumentsConfig(**settings)
        self.shared = shared
        self.stats = DocumentStats()
        self.now = 1e9
        self.nodes, self.leases, self.timelines = {}, {}, {}
        self.cut = set()
        self.message_faults = self.commit_failures = self.stragglers = 0.0
        self.sent_bytes = 0
        self.expects_failures = False
        self.delay = lambda source, target: 0.02
        self._in_flight, self._order = [], count()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for name in list(self.nodes):
            self.crash(name)

    def start(self, name, *, joining=False):
        node = self.nodes[name] = Node(self, name)
        node.transact(lambda: joining or node.store.clear_flag(JOINING))
        node.tick()
        return node

    def crash(self, name):
        node = self.nodes.pop(name)
        node.replicator.reset()
        node.database.close()

    def owner(self, region, key):
        """A running node that believes it owns the document, or None."""
        nodes = [node for node in self.nodes.values() if node.region == region and not node.paused]
        return next((node for node in nodes if partition_of(key.id) in node.store.owned), None)

    def take_standby(self, region, *, keeps_timeline=False):
        """Returns a function that fails the region over to its database as it is now."""
        path, standby = self.directory / region / FILE_NAME, sqlite3.connect(":memory:")
        with closing(sqlite3.connect(path)) as primary:
            primary.backup(standby)

        def fail_over():
            for node in self.nodes.values():
                if node.region == region:
                    node.store.abort()
                    node.replicator.reset()
            with closing(sqlite3.connect(path)) as primary, closing(standby):
                standby.backup(primary)
            self.timelines[region] = self.timelines.get(region, 0) + (not keeps_timeline)

        return fail_over

    def isolate(self, name):
        self.cut |= {frozenset((name, other)) for other in self.nodes}

    def linked(self, a, b):
        return a != b and b in self.nodes and not self.nodes[b].paused and frozenset((a, b)) not in self.cut

    def send(self, source, target, message):
        """A fault drops, reorders or duplicates the message."""
        self.sent_bytes += len(message)
        is_faulty = self.random.random() < self.message_faults
        for delay in self.random.choice(((), (0.5,), (0.02, 0.7))) if is_faulty else (self.delay(source, target),):
            due = self.now + delay + straggler_delay_s(self.random, self.stragglers, HEARTBEAT_S)
            heapq.heappush(self._in_flight, (due, next(self._order), source, target, message))

    def run(self, seconds):
        for _ in range(round(seconds / HEARTBEAT_S)):
            end = self.now + HEARTBEAT_S
            for node in self.nodes.values():
                if not node.paused:
                    node.tick()
            while self._in_flight and self._in_flight[0][0] <= end:
                due, _, source, target, message = heapq.heappop(self._in_flight)
                self.now = max(self.now, due)  # a pause may have run time past it
                if self.linked(source, target):
                    self.nodes[target].receive(source, message)
            self.now = max(self.now, end)

    def heal(self, seconds=5):
        self.cut.clear()
        self.message_faults = self.commit_failures = self.stragglers = 0.0
        self.run(seconds)
