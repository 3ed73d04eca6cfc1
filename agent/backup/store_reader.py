"""Reads a document store's tables without its agent, which may be running. All calls block, and raise BackupError."""

import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec import json, msgpack

from agent.backup import migrations
from agent.backup.archive import BackupError
from agent.backup.erasures import Erased, Installation, Line
from agent.backup.tables import Tables
from agent.documents.config import DocumentsConfig
from agent.documents.crdt.entries import Kind, Summary
from agent.documents.damage import DAMAGE
from agent.documents.erasure import archive, intents
from agent.documents.erasure.records import Extent, is_replay, request_in
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, decode_change, decode_entry, decode_version
from agent.documents.replication.core.partitions import REPLICA_ID_LENGTH
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.storage.database import ConfigurationError, Database, Row, StorageError
from agent.documents.storage.sqlite import FILE_NAME
from agent.documents.store import DEPARTURE, JOINING
from agent.documents.stored_names import FlagPrefix
from agent.roleplay.chat.turns import api_keys

PAGE_ROWS: Final = 256
REVOKED_AT: Final = ("revoked_at",)
_JSON_KINDS: Final = (Kind.REGISTER, Kind.MULTI_VALUE, Kind.LOG)


@dataclass
class Inventory:
    """What a store holds."""

    installation: Installation
    documents: Counter[str]
    """By collection, including deleted ones."""
    damaged: list[str]
    is_catching_up: bool


def _extents_in(data: bytes) -> list[Extent]:
    request = request_in(decode_entry(data))
    return request.extents() if request else []


def _repeats_in(data: bytes) -> list[Extent]:
    request = request_in(decode_entry(data))
    return list(request.repeats.values()) if request else []


def _revocation_in(data: bytes) -> float:
    entry = decode_entry(data)
    return json.decode(entry.value, type=float) if entry.path == REVOKED_AT else 0.0


def _check_entry(data: bytes) -> None:
    entry = decode_entry(data)
    if entry.kind in _JSON_KINDS and entry.value.startswith(b'{"'):
        json.decode(entry.value)


class StoreReader:
    """Reads one replica, on all its servers."""

    def __init__(self, tables: Tables) -> None:
        self.damaged: set[str] = set()
        """The documents with rows that could not be decoded, and were left out."""
        self._tables = tables
        self._servers = tables.servers
        ((self.region, self.created),) = self._servers[0]("SELECT region, created FROM @replica")
        self._flags = tables.flags()

    @property
    def is_catching_up(self) -> bool:
        """Whether the store is new or restored, and may lack what other replicas hold."""
        return self._flags.get(JOINING, DEPARTURE) != DEPARTURE

    def installation(self) -> Installation:
        """Read the erasures and revocations. Partition 0 has every erasure, and archives none."""
        found = Installation(self.replica_ids())
        for subject, data in self._entries(ERASURES, 0):
            for extent in self._decoded(_extents_in, ERASURES, subject, data) or ():
                found.add(Line(subject, extent.time, extent.user_only))
                if is_replay(decode_entry(data)):
                    found.replayed.add(subject)
                for repeat in _repeats_in(data):
                    found.add(Line(subject, 0, repeat.user_only, repeat_at=repeat.time))
        for flag, value in self._flags.items():
            intent = intents.from_flag(flag, value) if flag.startswith(FlagPrefix.ERASURE) else None
            if intent is not None and intent.due_at <= time.time():
                found.add(Line(intent.subject, intent.due_at, intent.user_only))
            elif intent is not None:
                found.add(Line(intent.subject, 0, intent.user_only, repeat_at=intent.due_at))
        for partition in self._tables.partitions:
            for user, data in self._entries(api_keys.COLLECTION, partition):
                if revoked_at := self._decoded(_revocation_in, api_keys.COLLECTION, user, data):
                    found.add(Line(user, 0, keys_revoked_at=revoked_at))
        return found

    def lacking(self, erasures: dict[Erased, float]) -> dict[Erased, float]:
        """Select the erasures that some partition does not have."""
        holders = dict.fromkeys(erasures, 0)  # one bit for each partition
        for partition, subject, data in self._erasure_entries():
            for extent in self._decoded(_extents_in, ERASURES, subject, data) or ():
                for user_only in {True, extent.user_only}:
                    erased = Erased(subject, user_only)
                    if erased in erasures and extent.time >= erasures[erased]:
                        holders[erased] |= 1 << partition
        return {erased: at for erased, at in erasures.items() if holders[erased].bit_count() < len(self._tables.partitions)}

    def inventory(self) -> Inventory:
        """Decode every row of a SQLite store."""
        (query,) = self._servers
        prefix = self._tables.prefix
        self._check_rows(f"{prefix}entries", "document, data", _check_entry)
        self._check_rows(f"{prefix}changes", "document, data", decode_change)
        self._check_rows(f"{prefix}documents", "id, version", decode_version)
        if self._tables.has_summaries:
            self._check_rows("partition_documents", "id, summary", msgpack.Decoder(Summary).decode)
        for subject, data in self._archived():
            self._decoded(archive.check, ERASURES, subject, data)
        counts = query(f"SELECT collection, count(*) FROM {prefix}documents GROUP BY collection")
        documents = Counter({name: count for name, count in counts if not name.startswith("_")})
        return Inventory(self.installation(), documents, sorted(self.damaged), self.is_catching_up)

    def _check_rows(self, table: str, columns: str, decode: Callable[[bytes], object]) -> None:
        select = f"SELECT rowid, collection, {columns} FROM {table} WHERE rowid > ? ORDER BY rowid LIMIT ?"
        last = -1
        while rows := self._servers[0](select, last, PAGE_ROWS):
            last = rows[-1][0]
            for _, collection, name, data in rows:
                self._decoded(decode, collection, name, data)

    def _decoded[T](self, decode: Callable[[bytes], T], collection: str, name: str, data: bytes) -> T | None:
        try:
            return decode(data)
        except (*DAMAGE, TypeError):
            self.damaged.add(DocumentKey(collection, name).label)
            return None

    def _entries(self, collection: str, partition: int) -> Iterator[Row]:
        """Read each entry's document and data, some documents at a time."""
        prefix = f"@{self._tables.prefix}"
        where = f"WHERE {self._tables.scope(partition)} AND collection = ?"
        select_names = f"SELECT id FROM {prefix}documents {where} AND id > ? ORDER BY id LIMIT ?"
        select_entries = f"SELECT document, data FROM {prefix}entries {where} AND document > ? AND document <= ?"
        for query in self._servers:
            after = ""
            while names := query(select_names, collection, after, PAGE_ROWS):
                (last,) = names[-1]
                yield from query(select_entries, collection, after, last)
                after = last

    def _archived(self) -> Iterator[tuple[str, bytes]]:
        for query in self._servers if self._tables.has_archive else ():
            for rows in archive.row_pages(query):
                yield from ((subject, data) for _, subject, data in rows)

    def _erasure_entries(self) -> Iterator[tuple[int, str, bytes]]:
        for partition in self._tables.partitions:
            yield from ((partition, subject, data) for subject, data in self._entries(ERASURES, partition))
        for subject, data in self._archived():
            for copy in self._decoded(archive.unpack, ERASURES, subject, data) or ():
                yield from ((copy.partition, subject, bytes(entry)) for entry in copy.entries)

    def replica_ids(self) -> set[str]:
        """Return the first IDs of this replica and its peers, and the ID of every writer."""
        first = self._servers[0]
        ((lineage, roster),) = first("SELECT lineage, roster FROM @replica, @replicator")
        peers = msgpack.decode(roster, type=dict[str, KnownReplica]) if roster else {}
        writers = {origin[:REPLICA_ID_LENGTH] for clock in self._tables.clocks() for origin in clock.seen}
        return {lineage, *writers, *(known.progress.lineage for known in peers.values())}


@contextmanager
def of_file(path: Path) -> Iterator[StoreReader]:
    """Read a SQLite file in one transaction."""

    def query(statement: str, *parameters: object) -> list[Row]:
        return database.execute(statement.replace("@", ""), parameters).fetchall()

    def has_table(name: str) -> bool:
        return bool(query("SELECT 1 FROM sqlite_master WHERE name = ?", name))

    try:
        with closing(sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True)) as database:
            database.execute("BEGIN")
            yield StoreReader(migrations.tables_of([query], has_table))
    except (sqlite3.Error, ConfigurationError, ValueError, *DAMAGE) as error:
        raise BackupError(f"cannot read the document store {path}: {error}") from None


@contextmanager
def connected(config: DocumentsConfig) -> Iterator[Sequence[Database]]:
    """Connect to a region's PostgreSQL servers."""
    try:
        from agent.documents.storage.postgres import PostgresDatabase
    except ImportError:
        raise BackupError("this needs psycopg: install Pilotfish with its `postgres` extra") from None
    try:
        databases = [PostgresDatabase(dsn, config.password_file_of(index)) for index, dsn in enumerate(config.servers)]
        with ExitStack() as stack:
            for database in databases:
                stack.callback(database.close)
                database.connect()
            yield databases
    except (StorageError, ValueError, *DAMAGE) as error:
        raise BackupError(f"cannot use the document store: {error}") from None


def of_databases(databases: Sequence[Database]) -> StoreReader:
    return StoreReader(migrations.tables_of([database.query for database in databases], databases[0].has_table))


@contextmanager
def of_config(config: DocumentsConfig) -> Iterator[StoreReader]:
    """Read the store that an agent with these settings uses."""
    if config.servers:
        with connected(config) as databases:
            yield of_databases(databases)
    else:
        with of_file(Path(config.data, FILE_NAME)) as reader:
            yield reader
