"""The interface and schema that both storage engines share. All calls block."""

import time
from abc import ABC, abstractmethod
from typing import Any, Final

FORMAT: Final = 1
Row = tuple[Any, ...]

SCHEMA: Final = """
CREATE TABLE replica (format BIGINT, id {text}, lineage {text}, region {text}, location {text}, created FLOAT8, revision BIGINT,
    stamp BIGINT);
CREATE TABLE replicator (holder {text}, expires FLOAT8, term BIGINT, roster {blob});
CREATE TABLE retirements (replica {text});
CREATE TABLE clocks (collection {text} PRIMARY KEY, data {blob});
CREATE TABLE documents (revision {serial}, collection {text}, id {text}, version {blob}, conflicts BIGINT, UNIQUE (collection, id));
CREATE INDEX documents_feed ON documents (collection, revision);
CREATE INDEX documents_conflicts ON documents (collection, revision) WHERE conflicts > 0;
CREATE TABLE entries (collection {text}, document {text}, origin {text}, sequence BIGINT, item BIGINT, subject {text}, data {blob},
    PRIMARY KEY (collection, document, origin, sequence, item));
CREATE INDEX entries_subject ON entries (subject) WHERE subject IS NOT NULL;
CREATE TABLE changes (revision {serial}, collection {text}, document {text}, origin {text}, sequence BIGINT, request {text},
    subject {text}, stored FLOAT8, data {blob});
CREATE INDEX changes_origin ON changes (collection, origin, sequence);
CREATE INDEX changes_request ON changes (document, request);
CREATE INDEX changes_subject ON changes (subject) WHERE subject IS NOT NULL;
CREATE TABLE snapshot_chunks (stream BIGINT, number BIGINT, data {blob}, PRIMARY KEY (stream, number))
"""


class StorageError(OSError):
    """The engine failed. If that happened during a commit, the outcome is unknown."""

    def __init__(self, detail: str, *, full: bool = False) -> None:
        super().__init__(detail)
        self.full = full


class Database(ABC):
    """One connection. Statements use `?` placeholders, and every method may raise StorageError."""

    engine: str
    shared: bool
    """Other agents write to the same tables."""

    def __init__(self) -> None:
        self._clock_offset = time.time() - time.monotonic()

    def now(self) -> float:
        """Unix time that never jumps, and on which all agents of this database agree."""
        return self._clock_offset + time.monotonic()

    @abstractmethod
    def open(self) -> str:
        """Connect if necessary, begin a write, and create missing tables. Returns a location that differs for a copy of the data."""

    @abstractmethod
    def query(self, statement: str, *parameters: object) -> list[Row]: ...

    @abstractmethod
    def execute(self, statement: str, *parameters: object) -> None:
        """Run a statement in a write transaction. It may be deferred until the next query or the commit."""

    @abstractmethod
    def begin(self, *, write: bool) -> None:
        """Writers exclude each other. A reader sees one point in time."""

    @abstractmethod
    def commit(self) -> None:
        """Returns once the transaction is durable."""

    @abstractmethod
    def abort(self) -> None:
        """Discard any open transaction. Never raises; call `open` before further use."""

    @abstractmethod
    def reader(self) -> "Database":
        """A second connection, in a read transaction."""

    @abstractmethod
    def purge(self) -> bool:
        """Remove deleted rows from the engine's files, as far as it allows. False: retry later."""

    @abstractmethod
    def close(self) -> None: ...
