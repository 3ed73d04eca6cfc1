"""The list of erased subjects that is kept beside the backups, so that restoring an older backup does not bring them back.

It maps each subject to the Unix time of its latest erasure. All calls block, and raise OSError or BackupError.
"""

import fcntl
import sqlite3
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from msgspec import MsgspecError, Struct
from msgspec.json import Decoder, Encoder, decode

from agent.backup.archive import BackupError
from agent.core.replication.partitions import PARTITIONS
from agent.documents.erasure import intents, restored
from agent.documents.erasure.records import ErasureRequest
from agent.documents.replica import ERASURES, decode_entry
from agent.documents.storage.formats import FormatNumber, has_partitions
from agent.runtime import atomic_file

FILE_NAME: Final = "erasures.jsonl"
Erasures = dict[str, float]
_OF_PARTITION: Final = "SELECT document, data FROM partition_entries WHERE collection = ? AND part = ?"
_OF_SINGLE_LOG: Final = "SELECT document, data FROM entries WHERE collection = ?"


class _Line(Struct):
    subject: str
    time: float


def merged(*lists: Mapping[str, float]) -> Erasures:
    latest: Erasures = {}
    for erasures in lists:
        for subject, at in erasures.items():
            latest[subject] = max(at, latest.get(subject, 0.0))
    return latest


def read_list(path: Path) -> Erasures:
    """Lists may be concatenated."""
    try:
        lines = Decoder(_Line).decode_lines(path.read_bytes())
    except (MsgspecError, UnicodeError) as error:
        raise BackupError(f"{path}: not a list of erasures: {error}") from None
    return {line.subject: line.time for line in sorted(lines, key=lambda line: line.time)}


def extend_list(directory: Path, erasures: Erasures) -> None:
    """The list only grows, since the store may itself have been restored or emptied."""
    if not erasures:
        return
    path = directory / FILE_NAME
    with (directory / f".{FILE_NAME}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        known = read_list(path) if path.exists() else {}
        extended = merged(known, erasures)
        if extended != known:
            atomic_file.write(path, Encoder().encode_lines([_Line(*item) for item in extended.items()]))


@contextmanager
def _opened(store: Path, mode: str) -> Iterator[sqlite3.Connection]:
    """In one transaction."""
    try:
        with closing(sqlite3.connect(f"{store.resolve().as_uri()}?mode={mode}", uri=True)) as database, database:
            database.execute("BEGIN")
            yield database
    except (sqlite3.Error, MsgspecError) as error:
        raise BackupError(f"cannot use the erasures in {store}: {error}") from None


def _latest_requests(rows: sqlite3.Cursor) -> Erasures:
    latest: Erasures = {}
    for subject, data in rows:
        entry = decode_entry(data)
        if entry.path == ("request",):
            latest[subject] = max(decode(entry.value, type=ErasureRequest).time, latest.get(subject, 0.0))
    return latest


def _requests_by_partition(database: sqlite3.Connection) -> Iterator[Erasures]:
    ((number,),) = database.execute("SELECT format FROM replica")
    if not has_partitions(FormatNumber.decode(number).format):
        yield _latest_requests(database.execute(_OF_SINGLE_LOG, (ERASURES,)))
        return
    for partition in range(PARTITIONS):
        yield _latest_requests(database.execute(_OF_PARTITION, (ERASURES, partition)))


def read_store(store: Path) -> Erasures:
    """From a SQLite file, which may be in use.

    Partitions get a request at slightly different times. The earliest counts, so that each of them recognizes the erasure as done.
    """
    earliest: Erasures = {}
    with _opened(store, "ro") as database:
        for requests in _requests_by_partition(database):
            for subject, at in requests.items():
                earliest[subject] = min(at, earliest.get(subject, at))
    return earliest


def _finished(database: sqlite3.Connection, erasures: Erasures) -> set[str]:
    """The subjects whose erasure has reached every partition."""
    finished = set(erasures)
    for requests in _requests_by_partition(database):
        finished = {subject for subject in finished if requests.get(subject, 0.0) >= erasures[subject]}
    return finished


def schedule(store: Path, erasures: Erasures) -> int:
    """Have the agent that opens a restored file repeat the erasures that it lacks. Returns their number.

    The agent first catches up with surviving replicas, and skips what they have done. Erasing here instead would also remove what a
    returning user has written to them since.
    """
    with _opened(store, "rw") as database:
        missing = erasures.keys() - _finished(database, erasures)
        for subject in missing:
            intent = intents.Intent(subject, f"{restored.REQUEST_PREFIX}{time.time()}", erasures[subject])
            database.execute("CREATE TABLE IF NOT EXISTS flags (name TEXT PRIMARY KEY, value TEXT)")  # version 0.2 has none
            database.execute("INSERT OR REPLACE INTO flags VALUES (?, ?)", (intent.flag, repr(intent.due_at)))
    return len(missing)
