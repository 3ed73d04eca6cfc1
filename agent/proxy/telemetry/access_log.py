"""The access log: one JSON line for each sampled request."""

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
from agent.proxy.telemetry.log_writer import LogWriter
from agent.runtime.redaction import redact, redact_query

# Compiled code accesses a constant directly, but must look up an imported name.
_WALL_CLOCK: Final = time
_ENCODE: Final = msgspec.json.Encoder().encode
_UNSET: Final[Any] = msgspec.UNSET
_ROW: Final[Any] = RequestRow


class AccessLogger(LogWriter):
    def __init__(self, config: AccessLog) -> None:
        super().__init__(config.path, config.queue_max)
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
