"""Production replicas on real SQLite files, with simulated time, network and commit failures. One seed replays a run."""

import heapq
from contextlib import suppress
from itertools import count
from random import Random

from agent.core.crdt.editor import EditError
from agent.documents.config import DocumentsConfig
from agent.documents.replica import Replica, Write
from agent.documents.replication.replicator import HEARTBEAT_S, Replicator, decode_message, region_of
from agent.documents.stats import DocumentStats
from agent.documents.storage.database import StorageError
from agent.documents.storage.sqlite import SqliteDatabase
from tests.harness.documents.edits import edit_of, rendered


class SimulatedDatabase(SqliteDatabase):
    def __init__(self, world, name):
        super().__init__(world.directory / name, name)
        self.world = world
        self.query("PRAGMA synchronous=OFF")

    def now(self):
        return self.world.now

    def commit(self):
        roll = self.world.random.random()
        if roll >= self.world.commit_failures / 2:
            super().commit()
        if roll < self.world.commit_failures:
            raise StorageError("injected before or after the commit")


class Node:
    def __init__(self, world, name):
        self.world, self.name, self.skew = world, name, 0.0
        self.replica = Replica(SimulatedDatabase(world, name), world.config, region_of(name), world.random, lambda: world.now + self.skew)
        self.replicator = Replicator(self.replica, name, world.stats)

    def transact(self, job):
        """Run a job as the storage worker does. Its result, or None if it failed."""
        result = None
        try:
            if not self.replica.is_open:
                self.replica.open()
            with suppress(EditError):
                result = job()
            self.replica.commit()
        except StorageError:
            self.replica.abort()
            self.replicator.reset()
            return None
        for _ in range(2):  # few enough that writes interleave with snapshots
            for peer, message in self.replicator.flush():
                self.world.send(self.name, peer, message)
        return result

    def write(self, key, edit, **options):
        return self.transact(lambda: self.replica.write(key, Write(edit if callable(edit) else edit_of(edit), **options)))

    def read(self, key):
        return self.transact(lambda: rendered(self.replica.document(key))[0] or {})

    def tick(self):
        self.transact(lambda: self.replicator.tick(name for name in self.world.nodes if self.world.linked(self.name, name)))

    def receive(self, source, message):
        self.transact(lambda: self.replicator.receive(source, decode_message(message)))

    def rows(self):
        return sorted(self.replica.database.query("SELECT collection, document, data FROM entries"))


class World:
    def __init__(self, directory, seed=0, **settings):
        self.directory, self.random, self.config = directory, Random(seed), DocumentsConfig(**settings)
        self.stats = DocumentStats()
        self.now = 1e9
        self.nodes = {}
        self.cut = set()
        self.message_faults = self.commit_failures = 0.0
        self.sent_bytes = 0
        self._in_flight, self._order = [], count()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for name in list(self.nodes):
            self.crash(name)

    def start(self, name):
        node = self.nodes[name] = Node(self, name)
        node.tick()
        return node

    def crash(self, name):
        node = self.nodes.pop(name)
        node.replicator.reset()
        node.replica.database.close()

    def isolate(self, name):
        self.cut |= {frozenset((name, other)) for other in self.nodes}

    def linked(self, a, b):
        return a != b and b in self.nodes and frozenset((a, b)) not in self.cut

    def send(self, source, target, message):
        """A fault drops, reorders or duplicates the message."""
        self.sent_bytes += len(message)
        for delay in self.random.choice(((), (0.5,), (0.02, 0.7))) if self.random.random() < self.message_faults else (0.02,):
            heapq.heappush(self._in_flight, (self.now + delay, next(self._order), source, target, message))

    def run(self, seconds):
        for _ in range(round(seconds / HEARTBEAT_S)):
            end = self.now + HEARTBEAT_S
            for node in self.nodes.values():
                node.tick()
            while self._in_flight and self._in_flight[0][0] <= end:
                self.now, _, source, target, message = heapq.heappop(self._in_flight)
                if self.linked(source, target):
                    self.nodes[target].receive(source, message)
            self.now = end

    def heal(self):
        self.cut.clear()
        self.message_faults = self.commit_failures = 0.0
        self.run(5)
