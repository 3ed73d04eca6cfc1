"""The access log: one JSON line for each sampled request."""

import json
import os
import sys
import threading
from time import time
from typing import Any, Final

import msgspec

from agent.cache.http.entry import Entry
from agent.core.http.head import RequestHead
from agent.proxy.config import AccessLog
from agent.proxy.exchange import Exchange
from agent.proxy.http import grpc
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.telemetry import counters
from agent.proxy.telemetry.access_rows import RefusalRow, RequestRow
from agent.runtime.redaction import redact, redact_query

# Compiled code accesses a constant directly, but must look up an imported name.
_WALL_CLOCK: Final = time
_ENCODE: Final = msgspec.json.Encoder().encode
_UNSET: Final[Any] = msgspec.UNSET
_ROW: Final[Any] = RequestRow
GATHER_S: Final = 0.05
"""How long a line waits for others. Waking the thread costs as much as formatting dozens of lines."""
BATCH_LINES: Final = 1024
"""Maximum lines per write. If the write fails, all of them count as lost."""
QUEUED_LINES_MAX: Final = 10_000
"""Further lines are dropped and counted."""
_REOPEN: Final = b""
"""Takes its place among the lines."""


class LogWriter:
    """Writes lines in batches from a thread, so that a slow disk never blocks requests.

    The event loop only appends to `_lines`, and the thread only removes from its front, so they need no lock.
    """

    def __init__(self, path: str, queue_max: int) -> None:
        self.written = 0
        self.dropped = 0
        self.errors = 0
        self.last_error = ""
        """The last write error. The code that reports it clears it."""
        self._path = path
        self._queue_max = queue_max
        self._batch_lines = max(min(BATCH_LINES, queue_max // 4), 1)
        self._lines: list[bytes] = []
        self._file: Any = None
        self._is_idle = True
        self._is_closing = False
        self._has_lines = threading.Event()
        self._is_due = threading.Event()
        self._worker = threading.Thread(target=self._run, name="access-log", daemon=True)
        self._worker.start()

    def add(self, line: bytes) -> None:
        """Queue a JSON line without its line break, or count it as dropped."""
        if len(self._lines) >= self._queue_max:
            self.dropped += 1
            if self.dropped & (self.dropped - 1) == 0:  # report at powers of two
                self.last_error = "lines come faster than they are written"
            return
        self._lines.append(line)
        if self._is_idle:
            self._is_idle = False
            self._has_lines.set()
        if len(self._lines) == self._batch_lines:
            self._is_due.set()

    def reopen(self) -> None:
        """Reopen the file by name after log rotation."""
        if len(self._lines) <= self._queue_max:
            self._lines.append(_REOPEN)
        self._wake()

    def close(self) -> None:
        """Write the queued lines, then stop."""
        self._is_closing = True
        self._wake()
        self._worker.join(3.0)

    def _wake(self) -> None:
        self._is_due.set()
        self._has_lines.set()

    def _run(self) -> None:
        is_last = False
        while not is_last:
            self._has_lines.wait()
            if len(self._lines) < self._batch_lines and not self._is_closing:
                self._is_due.wait(GATHER_S)
            self._has_lines.clear()
            self._is_due.clear()
            self._is_idle = True
            is_last = self._is_closing
            self._write_batch()
            while self._lines and (is_last or len(self._lines) >= self._batch_lines):
                self._write_batch()
            if self._lines:
                self._has_lines.set()
        self._close_file()

    def _write_batch(self) -> None:
        batch = self._lines[:BATCH_LINES]
        reopens = _REOPEN in batch
        if reopens:
            del batch[batch.index(_REOPEN) :]
        if batch:
            self._write(batch)
        del self._lines[: len(batch) + int(reopens)]
        if reopens:
            self._close_file()

    def _write(self, batch: list[bytes]) -> None:
        data = b"\n".join(batch)
        if not data.isascii():
            data = b"\n".join([_escaped(line) for line in batch])
        try:
            if self._file is None:
                self._file = sys.stdout.buffer if self._path == "-" else _open_log(self._path)
            self._file.write(data + b"\n")
            self._file.flush()
            self.written += len(batch)
        except (OSError, ValueError) as error:
            self.errors += len(batch)
            self.last_error = str(error)
            self._close_file()

    def _close_file(self) -> None:
        file, self._file = self._file, None
        if file is not None and self._path != "-":
            try:
                file.close()
            except OSError as error:
                self.last_error = str(error)


def _escaped(line: bytes) -> bytes:
    """Some readers take U+0085 for a line break, and terminals act on its neighbours."""
    return line if line.isascii() else json.dumps(json.loads(line), separators=(",", ":")).encode("ascii")


def _open_log(path: str) -> Any:
    """Open the log for appending, terminating any line that a full disk truncated."""
    torn = False
    if os.path.isfile(path) and os.path.getsize(path):
        with open(path, "rb") as old:
            old.seek(-1, os.SEEK_END)
            torn = old.read() != b"\n"
    file = open(path, "ab")  # noqa: SIM115 - outlives this
    if torn:
        file.write(b"\n")
    return file


class AccessLogger(LogWriter):
    def __init__(self, config: AccessLog) -> None:
        super().__init__(config.path, QUEUED_LINES_MAX)
        self.config = config
        self._sample: float = config.sample
        self._shows_query: bool = config.query
        self._seen = 0.0

    @property
    def lost(self) -> int:
        """The number of lines that were dropped or failed to write."""
        return self.errors + self.dropped

    def record(self, exchange: ResponseSink, elapsed_s: float) -> None:
        """Log a finished exchange."""
        assert isinstance(exchange, Exchange)
        if not exchange.failure and not exchange.flag and not self._is_sampled():
            return
        head, peer = exchange.head, exchange.connection.peer
        row = _ROW(
            _WALL_CLOCK(),
            exchange.connection.client.decode("latin-1"),
            peer.identity if peer is not None and peer.identity else _UNSET,
            head.method.decode("latin-1"),
            head.authority.decode("latin-1"),
            self._target(head),
            exchange.status,
            grpc.NAMES[exchange.grpc_status] if exchange.grpc_status >= 0 else _UNSET,
            exchange.failure or _UNSET,
            exchange.bytes_out,
            _milliseconds(elapsed_s),
            exchange.policy.counters.name if exchange.policy is not None else "",
            counters.OUTCOMES[exchange.outcome],
            exchange.upstream,
            exchange.flag,
            _loggable(exchange.detail),
            exchange.request_id.decode("latin-1"),
        )
        self.add(_ENCODE(row))

    def record_hit(self, client: bytes, head: RequestHead, entry: Entry, service: str, elapsed_s: float) -> None:
        """Log a cache hit served on the fast path."""
        if not self._is_sampled():
            return
        row = _ROW(
            _WALL_CLOCK(),
            client.decode("latin-1"),
            _UNSET,
            "GET",
            head.authority.decode("latin-1"),
            self._target(head),
            entry.status,
            _UNSET,
            _UNSET,
            entry.length,
            _milliseconds(elapsed_s),
            service,
            "hit",
            "",
            "",
            "",
            (head.get(b"x-request-id") or b"").decode("latin-1"),
        )
        self.add(_ENCODE(row))

    def record_refused(self, client: bytes, failure: Failure) -> None:
        """Log input that was rejected before it became a request."""
        self.add(_ENCODE(RefusalRow(_WALL_CLOCK(), client.decode("latin-1"), failure.status, failure.flag, _loggable(failure.detail))))

    def _is_sampled(self) -> bool:
        self._seen += self._sample
        if self._seen >= 1.0:
            self._seen -= 1.0
            return True
        return False

    def _target(self, head: RequestHead) -> str:
        target = head.target.decode("latin-1")
        return redact_query(target) if not self._shows_query and "?" in target else target


def _milliseconds(seconds: float) -> float:
    return int(seconds * 1e6 + 0.5) / 1000.0


def _loggable(detail: str) -> str:
    """A plugin's reason may hold a lone surrogate, which JSON in UTF-8 cannot."""
    return redact(detail).encode("utf-8", "backslashreplace").decode() if detail else ""
