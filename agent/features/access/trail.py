"""Sends audit records to a destination, in order and in batches. They wait in memory, so that no request waits for the destination."""

import asyncio
import json
import secrets
import time
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from msgspec import Raw
from msgspec.json import decode, encode

from agent.core.backoff import Backoff
from agent.framework.access_config import AccessAudit
from agent.runtime.destinations.interfaces import IndexUpdate, Message, is_accepted, iso_timestamp
from agent.runtime.destinations.receiver import Receiver
from agent.runtime.log import Logger

EVENT_TYPE: Final = "audit.recorded"
QUEUE_BYTES_MAX: Final = 16 * 1024 * 1024
BATCH_BYTES_MAX: Final = 64 * 1024
"""An event then stays below 100 KiB, a common limit of web frameworks."""
LINGER_S: Final = 0.1
"""A batch that is not full waits this long for more records."""
RETRY_S: Final = (0.5, 10.0)
CLOSE_S: Final = 3.0


def _encode(record: Mapping[str, object]) -> bytes:
    try:
        return encode(record)
    except UnicodeEncodeError:  # a path or header that is not UTF-8 has left surrogates
        return json.dumps(record, ensure_ascii=False).encode(errors="replace")


class AuditTrail:
    """Record IDs are `RUN-NUMBER`. Dropped records use up their numbers, so that the destination can see the gap."""

    def __init__(self, config: AccessAudit, agent_id: str, log: Logger) -> None:
        self.requests = config.requests
        self.dropped = 0
        self._config = config
        self._agent_id = agent_id
        self._log = log
        self._run_id = secrets.token_hex(8)
        self._count = 0
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._has_records = asyncio.Event()
        self._is_delivered = asyncio.Event()
        self._is_delivered.set()
        self._batch: list[bytes] = []
        self._task: asyncio.Task[None] | None = None

    def add(self, record: Mapping[str, object], at: float) -> None:
        """Queue a record of Unix time `at`, or drop it if the queue is full."""
        self._count += 1
        if self._queued_bytes >= QUEUE_BYTES_MAX:
            self.dropped += 1
            return
        encoded = _encode({"id": f"{self._run_id}-{self._count}", "timestamp": iso_timestamp(at), "agent": self._agent_id, **record})
        self._queue.append(encoded)
        self._queued_bytes += len(encoded)
        self._has_records.set()
        self._is_delivered.clear()

    def start(self) -> None:
        self._receiver = Receiver("audit", self._config, lambda text: self._log.warning("audit_delivery_failed", text=text))
        self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        while True:
            await self._has_records.wait()
            if self._queued_bytes < BATCH_BYTES_MAX:
                await asyncio.sleep(LINGER_S)
            self._batch = self._take_batch()
            await self._deliver(self._batch)
            self._batch = []
            if not self._queue:
                self._has_records.clear()
                self._is_delivered.set()

    def _take_batch(self) -> list[bytes]:
        batch, size = [], 0
        while self._queue and size < BATCH_BYTES_MAX:
            batch.append(self._queue.popleft())
            size += len(batch[-1])
        self._queued_bytes -= size
        return batch

    async def _deliver(self, batch: Sequence[bytes]) -> None:
        """Retry without limit. A batch that is too large is sent in halves."""
        message, backoff = self._message(batch), Backoff(*RETRY_S)
        while True:
            await self._receiver.wait_until_due()
            status = await self._receiver.send(message)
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
        if self._task is None:
            return
        with suppress(TimeoutError):
            await asyncio.wait_for(self._is_delivered.wait(), CLOSE_S)
        self._task.cancel()
        if unsent := len(self._batch) + len(self._queue):
            self._log.error("audit_records_lost", count=unsent)
        await self._receiver.close()
