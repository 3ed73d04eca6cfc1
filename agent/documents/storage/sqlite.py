"""The embedded engine: one SQLite file in WAL mode, with online backup and restore."""

import fcntl
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import BinaryIO, Final

from agent.documents.storage.database import FORMAT, SCHEMA, Database, Row, StorageError
from agent.runtime.atomic_file import sync_directory

FILE_NAME: Final = "documents.sqlite"
SETTINGS: Final = """
PRAGMA page_size = 1024;  -- a small write touches about 15 pages, and each is flushed whole
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA wal_autocheckpoint = 4000;
PRAGMA journal_size_limit = 16777216;
PRAGMA secure_delete = ON;
PRAGMA temp_store = MEMORY;
"""


class SqliteDatabase(Database):
    engine = "sqlite"
    shared = False

    def __init__(self, directory: Path, owner: str, *, read_only: bool = False) -> None:
        """`owner` is the agent's name. Raises OSError, also if another agent uses the directory."""
        super().__init__()
        self._path = directory / FILE_NAME
        self._owner = owner
        self._lock = None if read_only else lock(directory)
        try:
            self._connection = sqlite3.connect(self._path, timeout=0.1, isolation_level=None, check_same_thread=False)
            self._connection.executescript(SETTINGS)
        except sqlite3.Error as error:
            if self._lock is not None:
                self._lock.close()
            raise StorageError(f"{self._path}: {error}") from None

    def open(self) -> str:
        self.begin(write=True)
        if not self.query("SELECT 1 FROM sqlite_master WHERE name = 'replica'"):
            for statement in SCHEMA.format(text="TEXT", blob="BLOB", serial="INTEGER PRIMARY KEY").split(";"):
                self.execute(statement)
        return f"{self._owner}:{self._path.stat().st_ino}"

    def query(self, statement: str, *parameters: object) -> list[Row]:
        try:
            return self._connection.execute(statement, parameters).fetchall()
        except sqlite3.Error as error:
            raise StorageError(f"{self._path}: {error}", full=getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL) from None

    def execute(self, statement: str, *parameters: object) -> None:
        self.query(statement, *parameters)

    def begin(self, *, write: bool) -> None:
        self.query("BEGIN IMMEDIATE" if write else "BEGIN")

    def commit(self) -> None:
        self.query("COMMIT")

    def abort(self) -> None:
        with suppress(sqlite3.Error):
            self._connection.rollback()

    def reader(self) -> Database:
        reader = SqliteDatabase(self._path.parent, self._owner, read_only=True)
        reader.begin(write=False)
        return reader

    def purge(self) -> bool:
        return not self.query("PRAGMA wal_checkpoint(TRUNCATE)")[0][0]

    def close(self) -> None:
        self._connection.close()
        if self._lock is not None:
            self._lock.close()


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
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        partial = Path(scratch, FILE_NAME)
        partial.touch(0o600)
        try:
            uri = f"{source.resolve().as_uri()}?mode=ro"
            with closing(sqlite3.connect(uri, uri=True)) as original, closing(sqlite3.connect(partial, isolation_level=None)) as copy:
                original.backup(copy)
                if copy.execute("PRAGMA quick_check").fetchall() != [("ok",)]:
                    raise StorageError(f"{source} is corrupt")
                if copy.execute("SELECT format FROM replica").fetchall() != [(FORMAT,)]:
                    raise StorageError(f"{source} is not in storage format {FORMAT}")
                # Without a location, the copy takes a new replica ID and cannot reuse the original's sequence numbers.
                copy.executescript("PRAGMA journal_mode=DELETE; UPDATE replica SET location = ''")
        except sqlite3.Error as error:
            raise StorageError(f"cannot copy the document store {source}: {error}") from None
        partial.replace(target)
    sync_directory(target.parent)
