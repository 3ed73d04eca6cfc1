"""The embedded engine: one SQLite file in WAL mode, with online backup and restore."""

import fcntl
import os
import shutil
import sqlite3
import time
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import BinaryIO, ClassVar, Final

from agent.documents.storage.batches import PREFETCH_BYTES_MAX, DocumentLookup, Found, Lookup, Rows
from agent.documents.storage.database import Database, FencedError, RejectedError, Row, StorageError
from agent.documents.storage.formats import format_of
from agent.documents.stored_names import FlagPrefix
from agent.runtime import scratch
from agent.runtime.atomic_file import sync_directory

FILE_NAME: Final = "documents.sqlite"
REPLACED_PREFIX: Final = "replaced-"
NEW_FILE_SETTINGS: Final = """
PRAGMA page_size = 1024;  -- a small write touches about 15 pages, and each is flushed whole
PRAGMA auto_vacuum = INCREMENTAL;
"""
"""Setting `auto_vacuum` is a write, even if the value is unchanged. On a reader's connection, it would compete for the write lock."""
SETTINGS: Final = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON;  -- on macOS, fsync alone leaves the data in the cache of the drive
PRAGMA secure_delete = ON;
PRAGMA temp_store = MEMORY;
"""
CACHED_STATEMENTS: Final = 512
"""Most statements name their partition, and an erasure runs about ten in each. The default cache of 128 would keep none of them."""
CHECKPOINT_PAGES_MAX: Final = 4000
RECLAIM_BYTES: Final = 1024 * 1024
REBUILD_BYTES_MAX: Final = 32 * 1024 * 1024
"""Rebuilding a file happens in memory, and holds up all requests."""
_DOCUMENT: Final = "part = ? AND collection = ? AND document = ?"
_ENTRY: Final = f"{_DOCUMENT} AND origin = ? AND sequence = ? AND item = ?"
_ENTRIES: Final = "SELECT data FROM partition_entries"
_ORDERED: Final = f"{_ENTRIES} INDEXED BY partition_entries_order WHERE {_DOCUMENT} AND log = ?"
_VERSION: Final = int(Found.VERSION)
_SUMMARY: Final = int(Found.SUMMARY)
_DOCUMENTS_OF: Final = (
    "SELECT column1, version, summary, size, events FROM (VALUES {}) CROSS JOIN partition_documents"
    " ON part = column2 AND collection = column3 AND id = column4"
)
_ENTRIES_OF: Final = (
    f"SELECT {Found.ENTRY:d}, column1, data FROM (VALUES {{}}) CROSS JOIN partition_entries"
    " ON part = column2 AND collection = column3 AND document = column4"
)
ROWS_PER_STATEMENT: Final = 50
_ENTRY_VALUES: Final = "(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_INSERT_ENTRY: Final = f"INSERT INTO partition_entries VALUES {_ENTRY_VALUES}"
_INSERT_ENTRIES: Final = f"INSERT INTO partition_entries VALUES {', '.join([_ENTRY_VALUES] * ROWS_PER_STATEMENT)}"
_DELETE_ENTRIES: Final = f"DELETE FROM partition_entries WHERE {_DOCUMENT} AND origin = ? AND sequence = ? AND item BETWEEN ? AND ?"
BYTES_MAX: Final = 24 * 1024 * 1024
"""A deletion first writes the pages that it frees to the write-ahead log, and a document may have 16 MiB."""
VOLUME_SHARE: Final = 8


class Reserve:
    """Disk space that an embedded store holds back, so that deleting documents still works on a full volume."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "documents.reserve"
        self.size = min(BYTES_MAX, shutil.disk_usage(directory).total // VOLUME_SHARE)
        self.is_held = self._path.exists()
        self.restore(0)

    def release(self) -> bool:
        """Give the space back to the file system. Returns whether that freed any space."""
        was_held = self.is_held
        self.is_held = False
        self._path.unlink(missing_ok=True)
        return was_held

    def restore(self, reusable_bytes: int) -> None:
        """Take the space back once there is room for further writes, counting the unused space inside the store."""
        if self.is_held:
            return
        free = shutil.disk_usage(self._path.parent).free
        if free > self.size * 5 // 4 and free + reusable_bytes > self.size * 3 // 2:
            try:
                with self._path.open("wb") as file:
                    if hasattr(os, "posix_fallocate"):
                        os.posix_fallocate(file.fileno(), 0, self.size)
                    else:
                        file.write(bytes(self.size))
                self.is_held = True
            except OSError:
                self.release()


def _placeholders(columns: int, rows: int) -> str:
    row = ", ".join("?" * columns)
    return ", ".join([f"({row})"] * rows)


def _item_ranges(entries: list[Row]) -> list[list[object]]:
    """Join the keys of entries that one change has added in a row. Each result is the first key, followed by the last item."""
    ranges: list[list[object]] = []
    expected: Row = ()
    for key in entries:
        item = key[-1]
        if key == expected:
            ranges[-1][-1] = item
        else:
            ranges.append([*key, item])
        expected = (*key[:-1], item + 1)
    return ranges


class SqliteDatabase(Database):
    """One blocking connection to the SQLite file.

    The owner's connection locks the directory against other agents, and keeps a `Reserve` of disk space so that deletions still work on a
    full volume. `reader` opens another connection for a snapshot, and `freeze` holds the main file unchanged for a backup.
    """

    engine = "sqlite"
    shared = False
    column_types: ClassVar = {"text": "TEXT", "blob": "BLOB"}

    def __init__(self, directory: Path, owner: str, *, read_only: bool = False) -> None:
        """`owner` is the agent's name. Raises OSError, also if another agent uses the directory."""
        super().__init__()
        self._path = directory / FILE_NAME
        self._owner = owner
        self._lock = None if read_only else lock(directory)
        try:
            self._connection = sqlite3.connect(
                self._path, timeout=0.1, isolation_level=None, check_same_thread=False, cached_statements=CACHED_STATEMENTS
            )
            if self._connection.execute("PRAGMA page_count").fetchall() == [(0,)]:
                self._connection.executescript(NEW_FILE_SETTINGS)
            self._connection.executescript(SETTINGS)
        except sqlite3.Error as error:
            if self._lock is not None:
                self._lock.close()
            raise StorageError(f"{self._path}: {error}") from None
        if not read_only:
            scratch.sweep(directory)
            self.safety_copies = [str(file.parent) for file in replaced_stores(directory)]
        self._reserve = None if read_only else Reserve(directory)
        if self._reserve is not None:
            self._limit_log(self._reserve.size)
        # Closing any descriptor of the file would drop SQLite's locks, so this one stays open as long as the connection.
        self._file = None if read_only else self._path.open("rb")

    def _limit_log(self, reserve_bytes: int) -> None:
        """On a full volume, a checkpoint must fit into the reserve. Otherwise the log never empties, and deletes and backups fail."""
        ((page_bytes,),) = self.query("PRAGMA page_size")
        checkpoint_pages = min(CHECKPOINT_PAGES_MAX, reserve_bytes // 3 // page_bytes)
        self.execute(f"PRAGMA wal_autocheckpoint = {max(1, checkpoint_pages)}")
        self.execute(f"PRAGMA journal_size_limit = {reserve_bytes * 2 // 3}")

    def open(self) -> str:
        self.begin(write=True)
        return f"{self._owner}:{self._path.stat().st_ino}"

    def has_table(self, name: str) -> bool:
        return bool(self.query("SELECT 1 FROM sqlite_master WHERE name = ?", name))

    def has_index(self, name: str) -> bool:
        return self.has_table(name)

    def query(self, statement: str, *parameters: object) -> list[Row]:
        try:
            return self._connection.execute(statement.replace("@", ""), parameters).fetchall()
        except sqlite3.Error as error:
            raise self._error(error) from None

    def _error(self, error: sqlite3.Error) -> StorageError:
        if isinstance(error, sqlite3.DataError | sqlite3.IntegrityError):
            return RejectedError(f"{self._path}: {error}")
        is_full = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
        return StorageError(f"{self._path}: {error}", full=is_full)

    def execute(self, statement: str, *parameters: object) -> None:
        self.query(statement, *parameters)

    def read_batch(self, lookup: Lookup) -> list[Row]:
        found: list[Row] = []
        for part, known in enumerate(lookup.positions):
            found += self._select(Found.POSITION, part, "SELECT data FROM positions WHERE part = ? AND number != ?", part, known)
        for start in range(0, len(lookup.documents), ROWS_PER_STATEMENT):
            found += self._read_documents(lookup.documents, start)
        for index, request in enumerate(lookup.requests):
            found += self._select(Found.CHANGE, index, "SELECT data FROM partition_changes WHERE document = ? AND request = ?", *request)
        return found

    def _select(self, kind: Found, index: int, statement: str, *parameters: object) -> list[Row]:
        return [(kind, index, data) for (data,) in self.query(statement, *parameters)]

    def _read_documents(self, documents: list[DocumentLookup], start: int) -> list[Row]:
        """One statement finds the documents from `start` on, and one more the entries of all those that are loaded whole."""
        found: list[Row] = []
        keys: list[object] = []
        for index, (part, collection, name, _, _, _, _) in enumerate(documents[start : start + ROWS_PER_STATEMENT], start):
            keys += index, part, collection, name
        whole: list[object] = []
        for index, version, summary, size, event_count in self._query_each(_DOCUMENTS_OF, keys):
            part, collection, name, base, _, _, _ = documents[index]
            found.append((_VERSION, index, version))
            if base and event_count:
                found.append((_SUMMARY, index, summary))
                found += self._read_selected(index, documents[index])
            elif size <= PREFETCH_BYTES_MAX:
                found.append((_SUMMARY, index, summary))
                whole += index, part, collection, name
        return found + self._query_each(_ENTRIES_OF, whole)

    def _query_each(self, statement: str, keys: list[object]) -> list[Row]:
        """`keys` has four values for each document."""
        return self.query(statement.format(_placeholders(4, len(keys) // 4)), *keys) if keys else []

    def _read_selected(self, index: int, document: DocumentLookup) -> list[Row]:
        *key, base, logs, events, ids = document
        select = partial(self._select, Found.ENTRY, index)
        found = select(_ORDERED, *key, base)
        for log, oldest, newest in logs:
            if oldest:
                found += select(f"{_ORDERED} ORDER BY stamp, origin, sequence, item LIMIT ?", *key, log, oldest)
            if newest:
                found += select(f"{_ORDERED} ORDER BY stamp DESC, origin DESC, sequence DESC, item DESC LIMIT ?", *key, log, newest)
        for event in events:
            found += select(f"{_ENTRIES} INDEXED BY partition_entries_event WHERE {_DOCUMENT} AND event = ?", *key, event)
        for entry_id in ids:
            found += select(f"{_ENTRIES} WHERE {_ENTRY}", *key, *entry_id)
        return found

    def write_batch(self, rows: Rows) -> None:
        if not self.in_transaction:
            self.begin(write=True)
            self.write_batch(rows)
            self.commit()
            return
        run = self._connection.executemany
        try:
            replaced = run("UPDATE positions SET number = ?3, data = ?4 WHERE part = ?1 AND number = ?2", rows.positions)
            if replaced.rowcount != len(rows.positions):
                raise FencedError
            run(_DELETE_ENTRIES, _item_ranges(rows.removed))
            self._insert_entries(list(rows.entries.values()))
            run("INSERT OR REPLACE INTO partition_documents VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", rows.documents.values())
            run("INSERT INTO partition_changes VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", rows.changes)
            if rows.terms:
                run(f"DELETE FROM partition_terms WHERE {_DOCUMENT}", rows.terms)
                run("INSERT INTO partition_terms VALUES (?, ?, ?, ?, ?, ?)", rows.term_rows())
        except sqlite3.Error as error:
            raise self._error(error) from None

    def _insert_entries(self, entries: list[Row]) -> None:
        """Each statement gives up the interpreter lock, and must then wait for a busy event loop. So it takes many rows."""
        grouped = len(entries) - len(entries) % ROWS_PER_STATEMENT
        for start in range(0, grouped, ROWS_PER_STATEMENT):
            self._connection.execute(_INSERT_ENTRIES, list(chain.from_iterable(entries[start : start + ROWS_PER_STATEMENT])))
        self._connection.executemany(_INSERT_ENTRY, entries[grouped:])

    def begin(self, *, write: bool) -> None:
        self.query("BEGIN IMMEDIATE" if write else "BEGIN")
        self.in_transaction = True

    def commit(self) -> None:
        self.waiting_since = time.monotonic()
        try:
            self.query("COMMIT")
        finally:
            self.waiting_since = None
        self.in_transaction = False

    def abort(self) -> None:
        self.in_transaction = False
        with suppress(sqlite3.Error):
            self._connection.rollback()

    def clone(self) -> Database:
        return SqliteDatabase(self._path.parent, self._owner, read_only=True)

    def reader(self) -> Database:
        reader = self.clone()
        reader.begin(write=False)
        return reader

    def purge(self) -> bool:
        is_blocked = self.query("PRAGMA wal_checkpoint(TRUNCATE)")[0][0]
        return not is_blocked

    @property
    def is_full(self) -> bool:
        return self._reserve is not None and not self._reserve.is_held

    def release_reserve(self) -> bool:
        return self._reserve is not None and self._reserve.release()

    def reclaim(self) -> None:
        self.safety_copies = list(filter(os.path.exists, self.safety_copies))
        ((unused, pages, page_bytes, shrinks),) = self.query(
            "SELECT * FROM pragma_freelist_count, pragma_page_count, pragma_page_size, pragma_auto_vacuum"
        )
        unused_bytes = unused * page_bytes
        used_bytes = (pages - unused) * page_bytes
        is_wasteful = unused_bytes > max(RECLAIM_BYTES, pages * page_bytes // 8)
        is_worth_rebuilding = unused > pages // 2 and used_bytes < REBUILD_BYTES_MAX
        if shrinks and unused and (self.is_full or is_wasteful):
            if self.is_full:
                self.purge()
            step_bytes = RECLAIM_BYTES if self.is_full else 8 * RECLAIM_BYTES
            self._script(f"PRAGMA incremental_vacuum({step_bytes // page_bytes})")
            self.purge()
        elif not shrinks and is_worth_rebuilding and not self.is_full:
            self._script("PRAGMA auto_vacuum = INCREMENTAL; VACUUM")  # only a rebuild can enable it
            self.purge()
        elif self.is_full:
            self.purge()
        if self._reserve is not None:
            self._reserve.restore(0 if shrinks else unused_bytes)

    def _script(self, statements: str) -> None:
        try:
            self._connection.executescript(statements)
        except sqlite3.Error as error:
            raise self._error(error) from None

    def freeze(self) -> FrozenFile | None:
        """Make the main file complete, and keep it unchanged while writes go on. Call it between transactions. None: retry later."""
        if self._file is None or not self.purge():
            return None
        reader = self.reader()
        try:
            reader.query("SELECT count(*) FROM sqlite_master")  # a reader of an empty log blocks every checkpoint
        except StorageError:
            reader.close()
            raise
        return FrozenFile(self._file.fileno(), reader)

    def close(self) -> None:
        self._connection.close()
        for file in (self._file, self._lock):
            if file is not None:
                file.close()


class FrozenFile:
    """A consistent copy of a store that needs no disk space. New writes stay in the write-ahead log until it is closed."""

    def __init__(self, descriptor: int, reader: Database) -> None:
        self._descriptor = descriptor
        self._offset = 0
        self._reader = reader

    def check(self) -> None:
        """Reads the whole file. Raises StorageError."""
        if self._reader.query("PRAGMA quick_check") != [("ok",)]:
            raise StorageError("the file is corrupt")

    def close(self) -> None:
        self._reader.close()

    def read(self, size: int) -> bytes:
        data = os.pread(self._descriptor, size, self._offset)
        self._offset += len(data)
        return data


def lock(directory: Path) -> BinaryIO:
    """Exclude other processes from a store until the returned file is closed. Raises OSError."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    file = (directory / "documents.lock").open("ab")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        raise StorageError(f"{directory} is in use by a running agent") from None
    return file


def replaced_stores(directory: Path) -> list[Path]:
    """Return the files that restores have moved aside in a data directory."""
    return sorted(directory.glob(f"{REPLACED_PREFIX}*/{FILE_NAME}"))


def backup(directory: Path, target: Path) -> None:
    """Write a consistent copy of a store, which may be in use, to a new file. Raises OSError."""
    _copy(directory / FILE_NAME, target)


def restore(source: Path, directory: Path) -> None:
    """Install a backup in a directory that has no store. The agent that opens it becomes a new replica. Raises OSError."""
    with lock(directory):
        _copy(source, directory / FILE_NAME)


def _copy(source: Path, target: Path) -> None:
    for existing in (target, Path(f"{target}-wal")):
        if existing.exists():
            raise StorageError(f"{existing} already exists")
    with scratch.directory(target.parent) as folder:
        unfinished = folder / FILE_NAME
        unfinished.touch(0o600)
        try:
            uri = f"{source.resolve().as_uri()}?mode=ro"
            with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as original:
                if original.execute("PRAGMA auto_vacuum").fetchall() == [(0,)]:
                    original.execute("PRAGMA auto_vacuum = INCREMENTAL")  # applies to the copy, which can then shrink
                original.execute("PRAGMA secure_delete = ON")  # or the copy's split pages keep stale rows, which no erasure reaches
                original.execute("VACUUM INTO ?", (str(unfinished),))
            with closing(sqlite3.connect(unfinished, isolation_level=None)) as copy:
                copy.execute("PRAGMA secure_delete = ON")
                if copy.execute("PRAGMA quick_check").fetchall() != [("ok",)]:
                    raise StorageError(f"{source} is corrupt")
                numbers = copy.execute("SELECT format FROM replica").fetchall()
                if len(numbers) != 1 or not format_of(numbers[0][0]):
                    raise StorageError(f"{source} is not a document store")
                # Without a location, the copy takes a new replica ID and cannot reuse the original's sequence numbers.
                copy.executescript("PRAGMA journal_mode=DELETE; UPDATE replica SET location = ''")
                if copy.execute("SELECT 1 FROM sqlite_master WHERE name = 'flags'").fetchall():
                    copy.execute("INSERT OR IGNORE INTO flags VALUES (?, '')", (FlagPrefix.FROM_BACKUP,))
        except sqlite3.Error as error:
            raise StorageError(f"cannot copy the document store {source}: {error}") from None
        unfinished.replace(target)
    sync_directory(target.parent)
