"""Sends all erasure records to a new replica, as `archive_copy.py` describes."""

from collections.abc import Generator, Iterator
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from itertools import batched
from typing import Final

from agent.documents.damage import DAMAGE
from agent.documents.erasure import archive
from agent.documents.partitions.partition import decode_position
from agent.documents.replica import ERASURES
from agent.documents.replication.core.clock import EMPTY
from agent.documents.replication.core.messages import ArchiveCut, ArchivePage, ArchiveRequest
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.storage.database import Database, Row, StorageError
from agent.documents.store import Environment

IDLE_MAX_S: Final = 30.0
"""A stream holds a database connection, so it ends after this long without a request."""


def _cuts_of(reader: Database, server: int) -> dict[int, ArchiveCut]:
    """Read the state of the server's partitions, except those whose records are ahead of their clocks."""
    cuts = {}
    for partition, data in reader.query("SELECT part, data FROM @positions WHERE part > 0 AND number > 0"):
        position = decode_position(data)
        if position.server == server and not any(staged.is_installing for staged in position.snapshots):
            cuts[partition] = ArchiveCut(position.applied.get(ERASURES, EMPTY), position.revision)
    return cuts


def _rows_of_documents(reader: Database, partitions: list[int], subject: str) -> list[Row]:
    """Pack a record that is not archived yet. Damage costs only its own partition's copy."""
    with suppress(*DAMAGE):
        copies, changed_at = archive.copies_of_documents(reader.query, partitions, subject)
        return [archive.row_of(subject, copies, changed_at)] if copies else []
    if len(partitions) == 1:
        return []
    return [row for partition in partitions for row in _rows_of_documents(reader, [partition], subject)]


def _row_pages(reader: Database, partitions: list[int]) -> Iterator[list[Row]]:
    yield from archive.row_pages(reader.query)
    subjects = reader.query(f"SELECT DISTINCT id FROM @partition_documents WHERE {archive.records_of(partitions)}")
    for page in batched(subjects, archive.PAGE_ROWS, strict=False):
        yield [row for (subject,) in page for row in _rows_of_documents(reader, partitions, subject)]


def _read(environment: Environment, stream: int) -> Generator[ArchivePage]:
    """Read each server in one transaction. It runs on the background thread."""
    cuts: dict[int, ArchiveCut] = {}
    number = 0
    try:
        for server, database in enumerate(environment.databases):
            with closing(database.reader()) as reader:
                here = _cuts_of(reader, server)
                for rows in _row_pages(reader, list(here)) if here else ():
                    yield ArchivePage(stream, number, rows)
                    number += 1
            cuts |= here
    except StorageError:
        cuts = {}
    yield ArchivePage(stream, number, [], cuts if len(cuts) == PARTITIONS - 1 else {})


class _Stream:
    """One peer's pages. The last one is kept, in case the peer requests it again."""

    def __init__(self, environment: Environment, stream: int) -> None:
        self.id = stream
        self.number = 0
        self.requested_at = 0.0
        self.pages = _read(environment, stream)
        self.page = environment.background.submit(partial(next, self.pages))


class ArchiveSource:
    """Serves the requests of new replicas' leaders. It runs on the storage thread."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._streams: dict[str, _Stream] = {}
        self._due: dict[str, Future[ArchivePage]] = {}

    @property
    def has_work(self) -> bool:
        return any(page.done() for page in self._due.values())

    def receive(self, peer: str, request: ArchiveRequest) -> None:
        background = self._environment.background
        failed = ArchivePage(request.stream, request.number, [], end={})
        stream = self._streams.get(peer)
        if stream is None or stream.id != request.stream:
            if request.number:
                self._due[peer] = background.submit(lambda: failed)
                return
            self._close(peer)
            stream = self._streams[peer] = _Stream(self._environment, request.stream)
        if request.number > stream.number:
            stream.number += 1
            stream.page = background.submit(partial(next, stream.pages, failed))
        stream.requested_at = self._environment.monotonic()
        self._due[peer] = stream.page

    def tick(self) -> None:
        for peer, stream in list(self._streams.items()):
            if self._environment.monotonic() - stream.requested_at > IDLE_MAX_S:
                self._close(peer)

    def reset(self) -> None:
        for peer in list(self._streams):
            self._close(peer)

    def _close(self, peer: str) -> None:
        if (stream := self._streams.pop(peer, None)) is not None:
            self._environment.background.submit(stream.pages.close)

    def flush(self) -> list[tuple[str, ArchivePage]]:
        ready = [peer for peer, page in self._due.items() if page.done()]
        return [(peer, self._due.pop(peer).result()) for peer in ready]
