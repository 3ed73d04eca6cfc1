"""The event loop's interface to the local replica. Failures raise ApiError."""

import asyncio
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Final, Generic, NamedTuple, TypeVar

from agent.core.crdt.document import Document
from agent.core.crdt.entries import Change
from agent.core.crdt.operations import NAME_LENGTH_MAX
from agent.core.replication.clock import EMPTY, CausalClock
from agent.core.replication.messages import Message
from agent.core.replication.roster import REACHABLE_S, KnownReplica
from agent.documents import queries, yjs
from agent.documents.cache import DocumentCache, DocumentKey
from agent.documents.config import COLLECTION_NAME, COLLECTION_NAME_RULE, DocumentsConfig
from agent.documents.erasure import ERASURES
from agent.documents.replica import Replica, Write
from agent.documents.replication.network import Broadcast, Network
from agent.documents.replication.replicator import HEARTBEAT_S, Replicator
from agent.documents.stats import DocumentStats, ReplicaStatus
from agent.documents.storage import sqlite
from agent.documents.storage.database import Database
from agent.documents.worker import Committed, StorageWorker
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.log import Logger

T = TypeVar("T")
BROADCAST_BYTES_MAX: Final = 64 * 1024
ERROR_SHOWN_S: Final = 5.0
VERIFY_ID_S: Final = 2.0
"""After a restart, writes wait this long for peers to verify the replica's ID, which avoids taking a new one."""
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


class Versioned(NamedTuple, Generic[T]):
    value: T
    version: dict[str, int]


def check_name(what: str, name: str) -> str:
    if not 0 < len(name) <= NAME_LENGTH_MAX or _CONTROL.search(name):
        raise bad(what, name, f"1 to {NAME_LENGTH_MAX} characters, without control characters")
    return name


class Subscribers(dict[DocumentKey, dict[object, T]]):
    """Callbacks or events by document."""

    def add(self, key: DocumentKey, subscriber: T) -> Callable[[], None]:
        """Returns a function that unsubscribes."""

        def cancel() -> None:
            if self.get(key, {}).pop(cancel, None) is not None and not self[key]:
                del self[key]

        self.setdefault(key, {})[cancel] = subscriber
        return cancel

    def of(self, key: DocumentKey) -> list[T]:
        return list(self[key].values()) if key in self else []


class DocumentService:
    """`replica` and `replicator` belong to the storage thread: use them inside `worker.submit`."""

    def __init__(self, config: DocumentsConfig, database: Database, agent: str, region: str, log: Logger, network: Network | None) -> None:
        self.config = config
        self.region = region
        self.network = network
        self.now = database.now
        self.stats = DocumentStats()
        self.replica = Replica(database, config, region, SystemRandom(), time.time)
        self.replicator = Replicator(self.replica, agent, self.stats)
        self.worker = StorageWorker(self.replica, self.replicator, self.stats, self._on_commit, self._on_failure)
        self.clocks: dict[str, CausalClock] = {}
        self.replicas: list[KnownReplica] = []
        """The other replicas."""
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._verify_deadline = self._loop.time() + VERIFY_ID_S
        self._error = ""
        self._error_at = -ERROR_SHOWN_S
        self._rendered: DocumentCache[Versioned[queries.Rendered]] = DocumentCache(config.cache // 4)
        self._conditions: dict[asyncio.Event, Callable[[], bool]] = {}
        self._watchers: Subscribers[asyncio.Event] = Subscribers()
        self._update_subscribers: Subscribers[Callable[[bytes | None], None]] = Subscribers()
        self._broadcast_subscribers: Subscribers[Callable[[bytes], None]] = Subscribers()
        self._trackers: dict[DocumentKey, yjs.UpdateTracker] = {}
        self._purged = EMPTY
        self._counted_revision = -1
        if network is not None:
            network.on_message = self._on_message
            network.on_broadcast = self._on_broadcast

    # -- documents

    def check_collection(self, collection: str) -> str:
        if not COLLECTION_NAME.fullmatch(collection):
            raise bad("collection", collection, COLLECTION_NAME_RULE)
        if not self.config.allows(collection, self.region):
            regions = list(self.config.policy(collection).regions)
            detail = f"collection {collection} is restricted to {', '.join(regions)}, and this agent is in {self.region}"
            raise ApiError(403, "region_restricted", detail, NO, regions=regions)
        return collection

    def key(self, collection: str, name: str) -> DocumentKey:
        return self.check_collection(collection), check_name("document ID", name)

    def clock(self, collection: str) -> CausalClock:
        return self.clocks.get(collection, EMPTY)

    async def inspect(self, key: DocumentKey, view: Callable[[Document], T]) -> Versioned[T]:
        """Run `view` on the storage thread."""
        return await self.worker.submit(lambda: Versioned(view(self.replica.document(key)), self.replica.version(key)))

    async def read(self, key: DocumentKey) -> Versioned[queries.Rendered]:
        result = self._rendered.get(key)
        if result is None:
            with self.watching(key) as changed:
                result = await self.inspect(key, partial(queries.render, self.replica, key))
                if not changed.is_set():
                    self._rendered.put(key, result, result.value.size())
        return result

    async def write(self, key: DocumentKey, write: Write) -> Change:
        """Returns once the change is durable."""
        return await self._submit_write(partial(self.replica.write, key, write))

    async def _submit_write(self, run: Callable[[], T]) -> T:
        if not self.replica.id_verified:
            await self.wait_for(lambda: self.replica.id_verified, self._verify_deadline)
        return await self.worker.submit(run, writes=True)

    async def refresh(self) -> None:
        """Catch up with the other agents that share the database."""
        if self.replica.database.shared:
            await self.worker.submit(lambda: None)

    @contextmanager
    def watching(self, key: DocumentKey) -> Iterator[asyncio.Event]:
        """An event that is set when the document changes. An empty ID matches the whole collection."""
        changed = asyncio.Event()
        cancel = self._watchers.add(key, changed)
        try:
            yield changed
        finally:
            cancel()

    async def wait_for(self, condition: Callable[[], bool], deadline: float) -> bool:
        """Wait for a condition on `clocks` or `replicas`. False if the event loop's time reaches `deadline` first."""
        if condition():
            return True
        met = asyncio.Event()
        self._conditions[met] = condition
        try:
            async with asyncio.timeout_at(deadline):
                return await met.wait()
        except TimeoutError:
            return False
        finally:
            del self._conditions[met]

    async def backup(self, target: Path) -> None:
        """Copy the embedded store while it is in use. Raises OSError."""
        if not self.config.data:
            raise OSError("the documents are in PostgreSQL; back them up with its tools")
        await asyncio.to_thread(sqlite.backup, Path(self.config.data), target)

    # -- raw Yjs updates

    async def load_updates(self, collection: str, name: str) -> list[bytes]:
        """The stored updates. They may overlap, so merge them before applying them."""
        key = self.key(collection, name)
        return await self.worker.submit(lambda: [entry.value for entry in yjs.stored_updates(self.replica.document(key))])

    async def append_update(self, collection: str, name: str, update: bytes) -> None:
        """Durably store an update that the caller has validated. Subscribers on this agent do not receive it."""
        key = self.key(collection, name)
        if len(update) > yjs.UPDATE_BYTES_MAX:
            raise ApiError(413, "too_large", f"an update may have at most {yjs.UPDATE_BYTES_MAX} bytes", NO)
        tracker = self._trackers.get(key)

        def append() -> None:
            change = self.replica.write(key, Write(lambda editor: editor.append_update(yjs.FIELD, update)))
            if tracker is not None:
                tracker.mark_own(change.adds[-1])

        await self._submit_write(append)

    def subscribe_updates(self, collection: str, name: str, callback: Callable[[bytes | None], None]) -> Callable[[], None]:
        """Deliver other agents' updates at least once, and None for a deletion. Subscribe before loading. Returns a cancel function."""
        key = self.key(collection, name)
        if key not in self._trackers:
            tracker = self._trackers[key] = yjs.UpdateTracker()
            self.worker.post(lambda: tracker.news(self.replica.document(key)), writes=False)
        unsubscribe = self._update_subscribers.add(key, callback)

        def cancel() -> None:
            unsubscribe()
            if key not in self._update_subscribers:
                self._trackers.pop(key, None)

        return cancel

    def _find_updates(self, key: DocumentKey, tracker: yjs.UpdateTracker) -> None:
        for update in tracker.news(self.replica.document(key)):
            self._loop.call_soon_threadsafe(self._deliver_update, key, tracker, update)

    def _deliver_update(self, key: DocumentKey, tracker: yjs.UpdateTracker, update: bytes | None) -> None:
        if self._trackers.get(key) is tracker:
            for callback in self._update_subscribers.of(key):
                callback(update)

    # -- ephemeral broadcasts

    def broadcast(self, collection: str, topic: str, payload: bytes) -> None:
        """Send to all other agents in the collection's regions. Best effort, and never stored."""
        if len(payload) > BROADCAST_BYTES_MAX:
            raise ApiError(413, "too_large", f"a broadcast may have at most {BROADCAST_BYTES_MAX} bytes", NO)
        if self.network is not None:
            self.network.broadcast(collection, topic, payload)

    def subscribe_broadcasts(self, collection: str, topic: str, callback: Callable[[bytes], None]) -> Callable[[], None]:
        return self._broadcast_subscribers.add((collection, topic), callback)

    def _on_broadcast(self, broadcast: Broadcast) -> None:
        for callback in self._broadcast_subscribers.of((broadcast.collection, broadcast.topic)):
            callback(broadcast.payload)

    # -- replication and maintenance

    async def tick(self) -> None:
        peers = self.network.replicating_peers() if self.network is not None else ()
        await self.worker.submit(partial(self.replicator.tick, peers), writes=True)

    async def run(self) -> None:
        """Send heartbeats and maintain the store, until cancelled."""
        while True:
            for _ in range(5):
                await asyncio.sleep(HEARTBEAT_S)
                with suppress(ApiError):  # logged by _on_failure
                    await self.tick()
            self.worker.post(self._maintain, writes=False)

    def _maintain(self) -> None:
        replica = self.replica
        if replica.revision != self._counted_revision:
            self.stats.conflicts = replica.database.query("SELECT count(*) FROM documents WHERE conflicts > 0")[0][0]
            self._counted_revision = replica.revision
        if replica.clock(ERASURES) != self._purged and replica.database.purge():
            self._purged = replica.clock(ERASURES)

    def _on_message(self, peer: str, message: Message) -> None:
        if not self.worker.is_busy:  # the next heartbeat reveals a dropped message
            self.worker.post(partial(self.replicator.receive, peer, message), writes=True)

    def _on_commit(self, committed: Committed) -> None:
        if self.network is not None and committed.messages:
            for peer, message in committed.messages:
                self.network.send(peer, message)
            self.network.transport.flush()
        self.clocks, self.replicas, changed = committed.clocks, committed.replicas, committed.changed
        if changed is None:
            self._rendered.clear()
            changed = {*self._watchers, *self._trackers}
        for key in changed:
            self._rendered.discard(key)
            for event in self._watchers.of(key) + self._watchers.of((key[0], "")):
                event.set()
            if key in self._trackers:
                self.worker.post(partial(self._find_updates, key, self._trackers[key]), writes=False)
        for met, condition in self._conditions.items():
            if condition():
                met.set()

    def _on_failure(self, error: str) -> None:
        if not self.storage_error:
            self._log.error("documents_storage_failed", text=error)
        self._error, self._error_at = error, self._loop.time()

    # -- status

    @property
    def storage_error(self) -> str:
        return self._error if self._loop.time() - self._error_at < ERROR_SHOWN_S else ""

    def backlog(self, known: KnownReplica) -> int:
        """An estimate of the changes that we hold and another replica has not confirmed."""
        return sum(
            max(sum(clock.seen.values()) - known.progress.counts.get(name, 0), 0)
            for name, clock in self.clocks.items()
            if self.config.allows(name, known.progress.region)
        )

    def staleness(self, known: KnownReplica) -> float:
        """Seconds since we last held all of another replica's writes, or since we learned of it."""
        behind = [at for name, at in known.behind.items() if self.config.allows(name, self.region)]
        return max(self.now() - (min([known.synced_at, *behind]) or known.known_since), 0.0)

    def is_reachable(self, known: KnownReplica) -> bool:
        return known.heard_at > known.known_since and self.now() - known.heard_at < REACHABLE_S

    def status(self) -> ReplicaStatus:
        return {
            "replica": self.replica.id,
            "region": self.region,
            "storage": self.replica.database.engine,
            "error": self.storage_error,
            "replicating": self.replicator.active,
            "collections": sorted(self.clocks.keys() - {ERASURES}),
            "lag_ms": self.stats.lag_p99_ms(time.time()),
            "backlog": max(map(self.backlog, self.replicas), default=0),
            "conflicts": self.stats.conflicts,
            "replicas": [
                {
                    "id": known.progress.replica,
                    "name": known.progress.name,
                    "region": known.progress.region,
                    "reachable": self.is_reachable(known),
                    "staleness_s": round(self.staleness(known), 3),
                    "backlog": self.backlog(known),
                }
                for known in self.replicas
            ],
        }
