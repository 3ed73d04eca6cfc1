"""Exports batches to a collector through a bounded queue, tolerating a slow or unavailable collector.

Producers never wait. Messages are encoded on the event loop a few at a time and compressed in a thread.
"""

import asyncio
import contextlib
import gzip
import random
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final

import aiohttp
from yarl import URL

from agent.core.backoff import Backoff
from agent.core.http.dates import parse_http_date
from agent.proxy.otlp import wire
from agent.proxy.otlp.config import TracingConfig
from agent.runtime.http_client import client_session
from agent.runtime.log import Logger
from agent.runtime.outbound_http import MeshConnector
from agent.runtime.tls.cert_reload import ClientFiles

SLICE: Final = 16
"""Items encoded before yielding to the event loop, which takes about 0.3 ms."""
AGAIN: Final = frozenset({429, 502, 503, 504})
"""OTLP/HTTP's "Retryable Response Codes". Other statuses are not retried."""
PAUSE_S: Final = 0.5
PAUSE_MAX_S: Final = 30.0
RETRY_AFTER_MAX_S: Final = 600.0
LAST_S: Final = 2.0
"""Time limit for the final export at shutdown."""
ANSWER_BYTES_MAX: Final = 65_536
FILE_CHARACTERS_MAX: Final = 65_536


def headers_of(path: str) -> dict[str, str]:
    """Read headers from a file, one per line. Raises OSError."""
    if not path:
        return {}
    with open(path, encoding="latin-1") as file:
        lines = file.read(FILE_CHARACTERS_MAX).splitlines()
    pairs = (line.partition(":") for line in lines if ":" in line)
    return {name.strip(): value.strip() for name, _, value in pairs}


def retry_after_s(value: str) -> float:
    """A Retry-After value, in seconds or as an HTTP date, as a bounded delay."""
    delay = float(value) if value.isdecimal() else (parse_http_date(value.encode("ascii", "replace")) or 0) - time.time()
    return min(max(delay, 0.0), RETRY_AFTER_MAX_S)


class Exporter:
    """Queues items, converts each to spans with `encode`, and exports them in batches."""

    def __init__(self, config: TracingConfig, resource: list[bytes], scope: tuple[str, str, str], log: Logger) -> None:
        self.config = config
        self.resource = resource
        self.scope = scope
        self.log = log
        self.encode: Callable[[Any], list[bytes]] = lambda _: []
        self.waiting: deque[Any] = deque()
        self.sent = 0
        self.dropped = 0
        """Items dropped because the queue was full."""
        self.failed = 0
        """Items that the collector rejected or whose retries ran out."""
        self.exports: dict[str, int] = {"ok": 0, "again": 0, "refused": 0}
        """Export attempts by result: accepted, retryable or permanently rejected."""
        self.trouble = ""
        """The last export's error, or empty if it succeeded."""
        url = URL(config.endpoint)
        self.url = url if url.path.strip("/") else url.with_path("/v1/traces")
        self._full = asyncio.Event()
        self._session: aiohttp.ClientSession | None = None
        self._tls: ClientFiles | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run())

    def offer(self, item: Any) -> None:
        """Queue an item, or count it as dropped if the queue is full."""
        waiting = self.waiting
        if len(waiting) >= self.config.queue_max:
            self.dropped += 1
            return
        waiting.append(item)
        if len(waiting) >= self.config.batch_max:
            self._full.set()

    async def stop(self) -> None:
        """Make one brief attempt to export the queued items, then stop."""
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LAST_S):
                while self.waiting and await self._export(0.0):
                    pass
        self.failed += len(self.waiting)
        self.waiting.clear()
        if self._session is not None:
            await self._session.close()

    async def _run(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.config.interval):
                    await self._full.wait()
            if self.waiting:
                await self._export(self.config.retry)
            if len(self.waiting) < self.config.batch_max:
                self._full.clear()

    async def _export(self, retry_s: float) -> bool:
        """Export one batch, retrying until it is accepted, rejected or out of time."""
        batch = [self.waiting.popleft() for _ in range(min(len(self.waiting), self.config.batch_max))]
        rejected = None
        try:
            rejected = await self._deliver(await self._body(batch), retry_s)
        except asyncio.CancelledError:
            self.waiting.extendleft(reversed(batch))  # `stop` makes a final attempt
            raise
        except Exception as error:  # an internal error must not stop the exporter
            self.log.error("spans could not be made", error=f"{type(error).__name__}: {error}")
        # The collector does not identify rejected spans, so each counts as one failed request.
        failed = len(batch) if rejected is None else min(rejected, len(batch))
        self.sent += len(batch) - failed
        self.failed += failed
        return rejected is not None

    async def _body(self, batch: list[Any]) -> bytes:
        spans: list[bytes] = []
        for begin in range(0, len(batch), SLICE):
            for item in batch[begin : begin + SLICE]:
                spans.extend(self.encode(item))
            await asyncio.sleep(0)
        body = wire.request(self.resource, *self.scope, spans)
        return await asyncio.to_thread(gzip.compress, body, 3) if self.config.compression else body

    async def _deliver(self, body: bytes, retry_s: float) -> int | None:
        """Send with retries. Returns the number of rejected spans, or None if the export failed."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + retry_s
        backoff = Backoff(PAUSE_S, PAUSE_MAX_S)
        while True:
            requested_delay_s = 0.0
            try:
                status, requested_delay_s, response = await self._post(body)
                if 200 <= status < 300:
                    return self._on_accepted(response)
                self._report_error(f"answered {status}")
                if status not in AGAIN:
                    self.exports["refused"] += 1
                    return None
            except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
                self._report_error(str(error) or type(error).__name__)
            self.exports["again"] += 1
            backoff_s = backoff.next_s() * random.uniform(0.5, 1.0)
            if loop.time() + backoff_s >= deadline:
                return None
            await asyncio.sleep(max(backoff_s, requested_delay_s))  # Retry-After may extend the retry period by one attempt

    async def _post(self, body: bytes) -> tuple[int, float, bytes]:
        """The response's status, Retry-After in seconds, and body."""
        config = self.config
        if self._session is None:
            self._tls = ClientFiles(config.authorities) if self.url.scheme == "https" else None
            self._session = client_session(aiohttp.ClientTimeout(total=config.timeout), connector=MeshConnector(limit=1))
        context = self._tls.context() if self._tls else True
        headers = {**config.headers, **headers_of(config.headers_file), "Content-Type": "application/x-protobuf"}
        if config.compression:
            headers["Content-Encoding"] = "gzip"
        async with self._session.post(self.url, data=body, headers=headers, allow_redirects=False, ssl=context) as response:
            return response.status, retry_after_s(response.headers.get("Retry-After", "")), await response.content.read(ANSWER_BYTES_MAX)

    def _on_accepted(self, said: bytes) -> int:
        self.exports["ok"] += 1
        if self.trouble:
            self.trouble = ""
            self.log.info("traces are taken again", endpoint=str(self.url))
        count, reason = wire.rejected(said)
        if count or reason:
            self.log.warning("the collector did not take all of it", endpoint=str(self.url), spans=count, said=reason[:500])
        return count

    def _report_error(self, trouble: str) -> None:
        if not self.trouble:
            self.log.warning("traces are not taken", endpoint=str(self.url), error=trouble[:500])
        self.trouble = trouble
