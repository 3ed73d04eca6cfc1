"""The replica's identity, and the transactions that the storage thread runs. All calls block.

A store must never reuse a sequence number. It takes a new ID when its file, agent name or PostgreSQL timeline changes, and then catches up
before it serves. Where a managed service hides the timeline, every server restart counts as such a change. Elsewhere a restart may be a
restore that kept the timeline, so it too gives a new ID, but the store serves at once. The ID stays if an owner that outlived the restart
finds every commit that it had seen, so that routine restarts do not lengthen the vectors. A restarted SQLite store may have been reverted
in place, so its first write waits up to two seconds to sync with all peers, and takes a new ID if it cannot.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.msgpack import encode

from agent.core.clocks.hybrid import make
from agent.documents.background import Background
from agent.documents.config import DocumentsConfig
from agent.documents.crdt import expiry
from agent.documents.crdt.partial import Selection
from agent.documents.edits import Edit
from agent.documents.hooks import StorageHooks
from agent.documents.indexes.definitions import indexes_of
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import PARTITIONS, qualify
from agent.documents.replication.core.positions import Clocks, Position
from agent.documents.replication.core.region_view import RegionView
from agent.documents.resolvers import load_resolver
from agent.documents.stats import DocumentStats
from agent.documents.storage import formats
from agent.documents.storage.database import FLAGS_SCHEMA, REPLICA_SCHEMA, ConfigurationError, Database, OutdatedError, Row
from agent.documents.stored_names import FlagPrefix
from agent.runtime.compiled import mypyc_attr

if TYPE_CHECKING:
    from agent.documents.replica import Replica

TRACKED_MAX: Final = 10_000
EXPIRY_BATCH: Final = 50
SKEW_MAX_S: Final = 5.0
JOINING: Final = FlagPrefix.JOINING
"""The flag of a store that must catch up before it serves. Its value is empty, or the reason why it may have lost writes."""
RECOVERING: Final = FlagPrefix.RECOVERING
"""The flag of a store that may have lost writes, until it has those of every other replica. Its value is the time when that began.

It can outlast JOINING. Meanwhile the store deletes nothing by itself: another replica may have removed a time to live, for example."""
FAILOVER: Final = "failover"
RESTORE: Final = "restore"
DEPARTURE: Final = "departure"
"""The store had caught up when its agent stopped, and the other replicas went on without it."""
_SET_FLAG: Final = "INSERT INTO @flags VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value"


Changed = dict[DocumentKey, list[Edit] | None]
"""Documents that have changed. Where a document's changes were all simple edits, also those."""


class NotOwnerError(Exception):
    """This agent does not own the document's partition. The request can be repeated at the owner."""


class ServerDownError(Exception):
    """The database server that holds the document's partition cannot be reached. Other partitions are unaffected."""


class Need(NamedTuple):
    """What a job will read, so that one statement can load it for the whole batch."""

    key: DocumentKey
    selection: Selection | None = None
    """None: the whole document."""
    request: str = ""


@dataclass(frozen=True, slots=True)
class Environment:
    databases: Sequence[Database]
    config: DocumentsConfig
    agent: str
    region: str
    random: Random
    wall_time: Callable[[], float]
    stats: DocumentStats
    monotonic: Callable[[], float] = time.monotonic
    background: Background = field(default_factory=Background)
    extensions: Sequence[StorageHooks[Replica]] = ()


def cause_of_move(previous: str, location: str) -> str:
    """Why the database has another location: a failover or a restore.

    In a failover, only the timeline in the middle of a location changes.
    """
    old = previous.split(":")
    new = location.split(":")
    return FAILOVER if len(old) == len(new) == 3 and (old[0], old[2]) == (new[0], new[2]) else RESTORE


@mypyc_attr(allow_interpreted_subclasses=True)
class Store(ABC):
    """The store as the jobs of a batch see it. `PartitionedStore` runs the batches."""

    def __init__(self, environment: Environment) -> None:
        self.environment = environment
        self.config = environment.config
        self.region = environment.region
        self.stats = environment.stats
        self.database = environment.databases[0]
        self.resolvers = {
            collection: {pattern: load_resolver(name) for pattern, name in policy.resolvers.items()}
            for collection, policy in self.config.collections.items()
        }
        self.extensions = environment.extensions
        built_in = {name: kind for extension in self.extensions for name, kind in extension.indexes.items()}
        self.indexes = indexes_of(self.config, self.resolvers, built_in)
        self.followed_collections = {name for webhook in self.config.webhooks.values() for name in webhook.collections}
        self.view = RegionView()
        self.is_open = False
        self.mutations = 0
        """Rises whenever a job changes something, which only an abort can take back."""
        self.is_reading = False
        """The running jobs only read, and must not see documents that are being deleted."""
        self.has_removals = False
        """A deletion or an erasure may be unfinished."""
        self.id = ""
        self.id_verified = self.database.shared
        """No peer holds writes under `id` that this store lacks, as one would after the volume was rolled back."""
        self._committed_verified = self.id_verified
        self.lineage = ""
        """The store's first ID, which survives a restore."""
        self.created = 0.0
        self.flags: dict[str, str] = {}
        self.peer_clock_offset: float | None = None
        """How far the other replicas' typical clock is ahead of `database.now`. None without other replicas."""
        self.is_cut_off = False
        """Another replica is silent, and may be accepting writes that this one lacks."""
        self.changed: Changed | None = {}
        """Documents changed since the worker last reset this. None: any may have changed."""

    @abstractmethod
    def prefetch(self, keys: Iterable[DocumentKey], selection: Selection | None = None) -> None:
        """Load documents that a job is about to read: whole, or only with the selected events."""

    def commit(self) -> None:
        self._committed_verified = self.id_verified

    def abort(self) -> None:
        for database in self.environment.databases:
            database.abort()
        self.id_verified = self._committed_verified
        self.is_open = False

    @abstractmethod
    def replica(self, partition: int) -> Replica:
        """The part of the store that holds this partition's documents. Raises NotOwnerError."""

    @abstractmethod
    def replicas(self) -> Sequence[Replica]:
        """The parts that this agent serves."""

    def applied(self) -> list[Clocks]:
        """By partition, including those of other agents."""
        return [position.applied for position in self.view.positions]

    def received(self) -> list[Clocks]:
        return list(self.view.available)

    def confirmed_erasures(self) -> dict[str, int]:
        confirmed: dict[str, int] = {}
        for number, position in enumerate(self.view.positions):
            confirmed.update(qualify(position.erasures, number))
        return confirmed

    def delete_expired(self) -> bool:
        """Delete some documents whose time is up. Returns whether more may be due."""
        if RECOVERING in self.flags:
            return False
        due = self.find_by_subject(expiry.subject(0), expiry.subject(self.environment.wall_time()))
        self.prefetch(due)
        for key in due:
            replica = self.replica(key.partition)
            replica.begin()
            replica.expire(key)
        return len(due) >= EXPIRY_BATCH

    @abstractmethod
    def find_by_subject(self, first: str, last: str) -> list[DocumentKey]:
        """Up to EXPIRY_BATCH documents per server that this agent serves, with an entry whose subject is in the range."""

    def query(self, statement: str, *parameters: object) -> list[Row]:
        return self.database.query(statement, *parameters)

    @abstractmethod
    def execute(self, statement: str, *parameters: object) -> None:
        """Change a table that belongs to the whole replica, in the current batch."""

    def _open_identity(self) -> str:
        """Create a missing store, and give a copy its own ID. Returns the ID that was stored, and leaves a write transaction open."""
        database = self.database
        history = database.open()
        if not database.has_table("replica"):
            self._create(history)
        self._check_format()
        ((self.id, self.lineage, region, previous, self.created),) = database.query(
            "SELECT id, lineage, region, location, created FROM @replica"
        )
        stored_id = self.id
        if previous != (location := database.locate(history)):
            self.id = self._new_id()
            self.id_verified = True
            database.execute("UPDATE @replica SET id = ?, location = ?, region = ?", self.id, location, self.region)
            cause = cause_of_move(previous, location)
            database.execute("INSERT INTO @flags VALUES (?, ?) ON CONFLICT DO NOTHING", JOINING, cause)
            if not previous or (database.shared and cause == RESTORE):  # a restore command, or a dump
                database.execute(_SET_FLAG, FlagPrefix.AWAITS_ERASURES, "")
        elif database.shared and region != self.region:
            raise ConfigurationError(f"the database belongs to region {region!r}, not {self.region!r}; each region needs its own")
        self.load_flags()
        if self._note_start(0) and self.id == stored_id:
            self.id = self._new_id()
            database.execute("UPDATE @replica SET id = ?", self.id)
        if self.id != stored_id:
            began_at = repr(database.now())
            database.execute(_SET_FLAG, RECOVERING, began_at)
            self.flags = {**self.flags, RECOVERING: began_at}
        return str(stored_id)

    def _create(self, history: str) -> None:
        database = self.database
        database.create(REPLICA_SCHEMA)
        database.create(FLAGS_SCHEMA)
        database.create_partitioned()
        first = self._new_id()
        values = formats.NUMBER, first, first, self.region, database.locate(history), self.environment.wall_time()
        database.execute("INSERT INTO @replica VALUES (?, ?, ?, ?, ?, ?)", *values)
        database.execute("INSERT INTO @replicator VALUES (0, ?)", b"")
        database.execute("INSERT INTO @flags VALUES (?, ''), (?, '')", JOINING, FlagPrefix.ARCHIVES_ERASURES)
        position = Position()
        for partition in range(PARTITIONS):
            database.execute("INSERT INTO @positions VALUES (?, ?, ?)", partition, position.number, encode(position))

    def _check_format(self) -> None:
        """Also keeps the releases that would damage what this one writes from opening the store."""
        ((number,),) = self.database.query("SELECT format FROM @replica")
        found = formats.format_of(number)
        if not found:
            raise ConfigurationError("documents.postgres must begin with the region's first server, and keep the servers in their order")
        if found < formats.FORMAT:
            raise OutdatedError(f"the store has format {found}")
        if number < formats.NUMBER and not self.database.is_read_only:
            self.database.execute("UPDATE @replica SET format = ?", formats.NUMBER)

    def begin_recovery(self) -> None:
        self.set_flag(RECOVERING, repr(self.database.now()))

    def _note_start(self, server: int) -> bool:
        """Record when a server started, in the transaction that opens the store. Returns whether it has restarted since the last record.

        A restore that keeps the timeline looks like any other restart, so only one that is known to be lossless does not count.
        """
        database = self.environment.databases[server]
        name = f"{FlagPrefix.STARTED}{server}"
        started = repr(database.started)
        recorded = self.flags.get(name)
        if not database.started or self.database.is_read_only or recorded == started:
            return False
        self.database.execute(_SET_FLAG, name, started)
        self.flags = {**self.flags, name: started}
        return recorded is not None and not self._has_lost_nothing(server, recorded)

    @abstractmethod
    def _has_lost_nothing(self, server: int, last_start: str) -> bool:
        """Whether this agent can tell that a restarted server still has every commit."""

    def _new_id(self) -> str:
        return f"{self.environment.random.getrandbits(48):012x}"

    def change_identity(self) -> None:
        new_id = self._new_id()
        self.execute("UPDATE @replica SET id = ?", new_id)
        self.id = new_id
        self.id_verified = True

    def load_flags(self) -> None:
        self.flags = {row[0]: row[1] for row in self.database.query("SELECT name, value FROM @flags")}

    def set_flag(self, name: str, value: str = "") -> None:
        self.execute(_SET_FLAG, name, value)
        self.flags = {**self.flags, name: value}

    def clear_flag(self, name: str) -> None:
        self.execute("DELETE FROM @flags WHERE name = ?", name)
        self.flags = {other: value for other, value in self.flags.items() if other != name}

    def stamp_now(self) -> int:
        """The wall clock as a stamp, unless it is far ahead of the other replicas' clocks."""
        now = self.environment.wall_time()
        if self.peer_clock_offset is not None:
            typical = self.database.now() + self.peer_clock_offset
            if now > typical + SKEW_MAX_S:
                self.stats.record_skew("this agent", now - typical)
                now = typical
        return make(int(now * 1000))

    def mark_changed(self, key: DocumentKey, edit: Edit | None = None) -> None:
        if self.changed is None:
            return
        edits = self.changed.setdefault(key, [])
        if edit is None or edits is None:
            self.changed[key] = None
        else:
            edits.append(edit)
        if len(self.changed) > TRACKED_MAX:
            self.changed = None
