"""Sends audit records to a destination, in order and in batches. They wait in memory, so that no request waits for the destination.

With `directory`, a thread also writes them to a journal, from which the next run takes those that were not delivered.
"""

import asyncio
import json
import secrets
import time
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import Raw
from msgspec.json import decode, encode

from agent.core.backoff import Backoff
from agent.core.queue_budget import queue_budget
from agent.documents.destinations.interfaces import IndexUpdate, Message, is_accepted, iso_timestamp
from agent.documents.destinations.receiver import Receiver
from agent.framework.access_config import AccessAudit
from agent.runtime.log import Logger

if TYPE_CHECKING:
    from agent.access.journal import Journal

EVENT_TYPE: Final = "audit.recorded"
BATCH_BYTES_MAX: Final = 64 * 1024
"""An event then stays below 100 KiB, a common limit of web frameworks."""
LINGER_S: Final = 0.1
"""A batch that is not full waits this long for more records."""
RETRY_S: Final = (0.5, 10.0)
CLOSE_S: Final = 3.0
UNWRITTEN_MAX: Final = 50_000
"""Of the records that wait for a slow disk."""


def _encode(record: Mapping[str, object]) -> bytes:
    try:
        return encode(record)
    except UnicodeEncodeError:  # a path or header that is not UTF-8 has left surrogates
        return json.dumps(record, ensure_ascii=False).encode(errors="replace")


class _JournalWriter:
    """Gathers changes for `LINGER_S`, and writes them on a thread."""

    def __init__(self, log: Logger) -> None:
        self.journal: Journal | None = None
        self.dropped = 0
        self._log = log
        self._unwritten: list[tuple[int, bytes]] = []
        self._delivered = 0
        self._is_due = False
        self._task: asyncio.Task[None] | None = None

    def add(self, position: int, encoded: bytes) -> None:
        if self.journal is None or len(self._unwritten) >= UNWRITTEN_MAX:
            self.dropped += 1
        else:
            self._unwritten.append((position, encoded))
            self._write_soon()

    def note_delivered(self, position: int) -> None:
        self._delivered = position
        self._write_soon()

    def _write_soon(self) -> None:
        self._is_due = True
        if self.journal is not None and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._write(self.journal))

    async def _write(self, journal: Journal) -> None:
        while self._is_due:
            await asyncio.sleep(LINGER_S)
            self._is_due = False
            records, self._unwritten = self._unwritten, []
            try:
                await asyncio.to_thread(journal.write, records, self._delivered)
            except OSError as error:
                self.dropped += len(records)
                self._log.error("audit_journal_failed", text=str(error))

    async def close(self) -> None:
        journal, self.journal = self.journal, None
        if self._task is not None:
            await asyncio.wait([self._task], timeout=CLOSE_S)
        if journal is not None and (self._task is None or self._task.done()):
            await asyncio.to_thread(journal.close)


class AuditTrail:
    """Record IDs are `RUN-NUMBER`. Dropped records use up their numbers, so that the destination can see the gap."""

    def __init__(self, config: AccessAudit, agent_id: str, log: Logger) -> None:
        self.requests = config.requests
        self._not_queued = 0
        self._config = config
        self._agent_id = agent_id
        self._log = log
        self._run_id = secrets.token_hex(8)
        self._count = 0
        self._queue: deque[tuple[int, bytes]] = deque()
        """Each record with its position in the journal."""
        self.queued_bytes = 0
        self._has_records = asyncio.Event()
        self._is_delivered = asyncio.Event()
        self._is_delivered.set()
        self._batch: list[bytes] = []
        self._task: asyncio.Task[None] | None = None
        self._writer = _JournalWriter(log)
        self._first_position = 0
        if config.directory:
            self._open_journal(Path(config.directory))

    def _open_journal(self, directory: Path) -> None:
        """A failing disk must not keep the agent from serving."""
        from agent.access.journal import Journal

        try:
            journal = Journal(directory)
            self._first_position = journal.end
            for position, encoded in journal.undelivered() if self._config.url else ():
                self._enqueue(position, encoded)
            self._writer.journal = journal
        except OSError as error:
            self._log.error("audit_journal_failed", text=str(error))

    def add(self, record: Mapping[str, object], at: float) -> None:
        """Queue a record of Unix time `at`, or drop it if the queue is full."""
        self._count += 1
        position = self._first_position + self._count
        encoded = _encode({"id": f"{self._run_id}-{self._count}", "timestamp": iso_timestamp(at), "agent": self._agent_id, **record})
        if self._config.directory:
            self._writer.add(position, encoded)
        if self._config.url:
            self._enqueue(position, encoded)

    @property
    def dropped(self) -> int:
        """The records that the destination or the journal will not get."""
        return self._not_queued + self._writer.dropped

    def _enqueue(self, position: int, encoded: bytes) -> None:
        if queue_budget().is_full(self):
            self._not_queued += 1
            return
        self._queue.append((position, encoded))
        self.queued_bytes += len(encoded)
        self._has_records.set()
        self._is_delivered.clear()

    def start(self) -> None:
        if self._config.url:
            self._receiver = Receiver("audit", self._config, lambda text: self._log.warning("audit_delivery_failed", text=text))
            self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        while True:
            await self._has_records.wait()
            if self.queued_bytes < BATCH_BYTES_MAX:
                await asyncio.sleep(LINGER_S)
            self._batch, last = self._take_batch()
            await self._deliver(self._batch)
            self._writer.note_delivered(last)
            self._batch = []
            if not self._queue:
                self._has_records.clear()
                self._is_delivered.set()

    def _take_batch(self) -> tuple[list[bytes], int]:
        """The next records, and the position of the last."""
        batch, size, position = [], 0, 0
        while self._queue and size < BATCH_BYTES_MAX:
            position, encoded = self._queue.popleft()
            batch.append(encoded)
            size += len(encoded)
        self.queued_bytes -= size
        return batch, position

    async def _deliver(self, batch: Sequence[bytes]) -> None:
        """Retry without limit. A batch that is too large is sent in halves."""
        message, backoff = self._message(batch), Backoff(*RETRY_S)
        while True:
            await self._receiver.wait_until_due()
            status = (await self._receiver.send(message)).status
            if is_accepted(status):
                return
            if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE and len(batch) > 1:
                middle = len(batch) // 2
                await self._deliver(batch[:middle])
                await self._deliver(batch[middle:])
                return
            await asyncio.sleep(backoff.next_s())

    def _message(self, batch: Sequence[bytes]) -> Message:
        body = encode({"type": EVENT_TYPE, "timestamp": iso_timestamp(time.time()), "data": {"records": list(map(Raw, batch))}})
        update = None
        if self._receiver.is_index:
            entries = {record["id"]: {"type": "audit", "@timestamp": record["timestamp"], **record} for record in map(decode, batch)}
            update = IndexUpdate(entries, is_append_only=True)
        return Message(f"msg_{decode(batch[0])['id']}-{len(batch)}", EVENT_TYPE, self._agent_id, body, update)

    async def close(self) -> None:
        """Send what is left, for up to `CLOSE_S`."""
        if self._task is not None:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_delivered.wait(), CLOSE_S)
            self._task.cancel()
            await self._receiver.close()
        unsent = len(self._batch) + len(self._queue)
        self._queue.clear()
        self.queued_bytes = 0
        if unsent and self._writer.journal is None:
            self._log.error("audit_records_lost", count=unsent)
        await self._writer.close()
