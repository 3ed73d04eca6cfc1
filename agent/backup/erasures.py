"""The list of erased subjects that is kept beside the backups, so that restoring an older backup does not bring them back.

It maps each subject to the Unix time of its latest erasure. All calls block, and raise OSError or BackupError.
"""

import fcntl
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import MsgspecError, Struct
from msgspec.json import Decoder, Encoder, decode

from agent.backup.archive import BackupError
from agent.core.replication.partitions import PARTITIONS
from agent.documents.config import DocumentsConfig
from agent.documents.erasure import archive, intents
from agent.documents.erasure.records import ErasureRequest
from agent.documents.replica import ERASURES, decode_entry
from agent.documents.storage.database import Row, StorageError
from agent.documents.storage.formats import ARCHIVE_RELEASE, FormatNumber, has_partitions
from agent.documents.store import FAILOVER, JOINING
from agent.runtime import atomic_file

if TYPE_CHECKING:
    from agent.documents.storage.postgres import PostgresDatabase

FILE_NAME: Final = "erasures.jsonl"
_OF_PARTITION: Final = "SELECT document, data FROM @partition_entries WHERE collection = ? AND part = ?"
_OF_SINGLE_LOG: Final = "SELECT document, data FROM @entries WHERE collection = ?"
_ADD_FLAG: Final = "INSERT INTO @flags VALUES (?, ?) ON CONFLICT DO NOTHING"


class Erased(NamedTuple):
    subject: str
    user_only: bool


Erasures = dict[Erased, float]
_Query = Callable[..., list[Row]]
"""Runs a statement on one server of a store, like `Database.query`."""


class Line(Struct, omit_defaults=True):
    subject: str
    time: float
    user_only: bool = False


def to_lines(erasures: Erasures) -> list[Line]:
    return [Line(erased.subject, at, erased.user_only) for erased, at in erasures.items()]


def from_lines(lines: list[Line]) -> Erasures:
    oldest_first = sorted(lines, key=lambda line: line.time)
    return {Erased(line.subject, line.user_only): line.time for line in oldest_first}


def merged(*lists: Erasures) -> Erasures:
    latest: Erasures = {}
    for erasures in lists:
        for subject, at in erasures.items():
            latest[subject] = max(at, latest.get(subject, 0.0))
    return latest


def read_list(path: Path) -> Erasures:
    """Lists may be concatenated."""
    try:
        lines = Decoder(Line).decode_lines(path.read_bytes())
    except (MsgspecError, UnicodeError) as error:
        raise BackupError(f"{path}: not a list of erasures: {error}") from None
    return from_lines(lines)


def extend_list(directory: Path, erasures: Erasures) -> None:
    """The list only grows, since the store may itself have been restored or emptied."""
    path = directory / FILE_NAME
    with (directory / f".{FILE_NAME}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        known = read_list(path) if path.exists() else {}
        extended = merged(known, erasures)
        if extended != known or not path.exists():
            atomic_file.write(path, Encoder().encode_lines(to_lines(extended)))


# -- either engine


def _latest_requests(rows: list[Row]) -> Erasures:
    latest: Erasures = {}
    for subject, data in rows:
        entry = decode_entry(data)
        if entry.path == ("request",):
            request = decode(entry.value, type=ErasureRequest)
            erased = Erased(subject, request.user_only)
            latest[erased] = max(request.time, latest.get(erased, 0.0))
    return latest


def _requests_by_partition(servers: Sequence[_Query]) -> Iterator[Erasures]:
    first = servers[0]
    ((number,),) = first("SELECT format FROM @replica")
    store_format = FormatNumber.decode(number).format
    if not store_format:
        raise BackupError("name the servers in the order of documents.postgres")
    if not has_partitions(store_format):
        yield _latest_requests(first(_OF_SINGLE_LOG, ERASURES))
        return
    for partition in range(PARTITIONS):
        rows = [row for query in servers for row in query(_OF_PARTITION, ERASURES, partition)]
        if FormatNumber.decode(number).oldest_release >= ARCHIVE_RELEASE:
            rows += [row for query in servers for row in archive.entries(query, partition)]
        yield _latest_requests(rows)


def _read(servers: Sequence[_Query]) -> Erasures:
    """Partitions get a request at slightly different times. The earliest counts, so that each of them recognizes the erasure as done."""
    earliest: Erasures = {}
    for requests in _requests_by_partition(servers):
        for erased, at in requests.items():
            earliest[erased] = min(at, earliest.get(erased, at))
    return earliest


def _latest_time(erasures: Erasures, subject: str) -> float:
    return max(erasures.get(Erased(subject, user_only), 0.0) for user_only in (False, True))


def _schedule(servers: Sequence[_Query], erasures: Erasures) -> int:
    """Leave an intent for each subject whose erasure some partition lacks. Returns their number.

    The agent first catches up with surviving replicas, and skips what they have done. Erasing here instead would also remove what a
    returning user has written to them since.
    """
    missing: Erasures = {}
    for requests in _requests_by_partition(servers):
        missing |= {erased: at for erased, at in erasures.items() if _latest_time(requests, erased.subject) < at}
    subjects = {erased.subject for erased in missing}
    for subject in subjects:
        due_at = _latest_time(missing, subject)
        user_only = Erased(subject, user_only=False) not in missing
        intent = intents.Intent(subject, f"{intents.AFTER_RESTORE}{due_at}", due_at, user_only)
        servers[0](_ADD_FLAG, intent.flag, repr(due_at))
    return len(subjects)


# -- SQLite


@contextmanager
def _opened(store: Path, mode: str) -> Iterator[_Query]:
    """In one transaction."""

    def query(statement: str, *parameters: object) -> list[Row]:
        return database.execute(statement.replace("@", ""), parameters).fetchall()

    try:
        with closing(sqlite3.connect(f"{store.resolve().as_uri()}?mode={mode}", uri=True)) as database, database:
            database.execute("BEGIN")
            yield query
    except (sqlite3.Error, MsgspecError) as error:
        raise BackupError(f"cannot use the erasures in {store}: {error}") from None


def read_store(store: Path) -> Erasures:
    """From a SQLite file, which may be in use."""
    with _opened(store, "ro") as query:
        return _read([query])


def schedule(store: Path, erasures: Erasures) -> int:
    """Have the agent that opens a restored file repeat the erasures that it lacks. Returns their number."""
    with _opened(store, "rw") as query:
        query("CREATE TABLE IF NOT EXISTS flags (name TEXT PRIMARY KEY, value TEXT)")  # version 0.2 has none
        return _schedule([query], erasures)


# -- PostgreSQL


@contextmanager
def _connected(config: DocumentsConfig) -> "Iterator[list[PostgresDatabase]]":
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
    except (StorageError, MsgspecError, ValueError) as error:
        raise BackupError(f"cannot use the erasures: {error}") from None


def read_postgres(config: DocumentsConfig) -> Erasures:
    """From a region's servers, which may be in use."""
    with _connected(config) as databases:
        return _read([database.query for database in databases])


def schedule_in_postgres(config: DocumentsConfig, erasures: Erasures) -> int:
    """Have the owners of restored servers repeat the erasures that they lack, before they serve. Returns their number."""
    with _connected(config) as databases:
        count = _schedule([database.query for database in databases], erasures)
        first = databases[0]
        history = first.open()
        ((location,),) = first.query("SELECT location FROM @replica")
        if count and location == first.locate(history):  # the owners would take a reverted volume for a restart, and serve at once
            first.execute(_ADD_FLAG, JOINING, FAILOVER)
        first.commit()
        return count
