"""Samples requests and assigns their trace context.

Spans are built later from the `RequestRecord` (`agent.proxy.telemetry.spans`), so sampling adds little work to a request.
"""

from bisect import bisect_left
from collections.abc import Callable
from math import log1p
from random import Random
from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.proxy.http.config import HeaderPolicy
from agent.proxy.http.trace import SAMPLED, Trace, has_trace, trace_of
from agent.proxy.telemetry.counters import CLASSES, LATENCY_BOUNDS_S
from agent.proxy.telemetry.request_record import RequestRecord

SERIES_MAX: Final = 4096
"""Maximum series with exemplars. Those of removed services remain until this limit is reached."""
_UNSAMPLED: Final = Trace(b"", b"", 0)
"""Shared by the requests that have no trace context and are not sampled."""


class Tracer:
    """Shared by all connections. `offer` receives each traced request's record and must not block."""

    def __init__(self, sample: float, errors: bool, offer: Callable[[RequestRecord], None]) -> None:
        self.sample = sample
        self.errors = errors
        self.offer = offer
        self.random = Random()
        self.left = self._gap()
        """Requests until the next sample. Drawing the gap is equivalent to a draw per request, but cheaper."""
        self.exemplars: dict[tuple[str, int], dict[int, tuple[bytes, bytes, float, float]]] = {}
        """The latest (trace ID, span ID, latency, time) per bucket, by service and series index (`ServiceCounters.table`)."""

    def wants(self, head: RequestHead) -> bool:
        """Return whether to sample the request: the caller's decision if there is one, otherwise a random one."""
        if head.flags & f.TRACEPARENT and has_trace(head):
            value = head.get(b"traceparent") or b""
            return int(value[53:55], 16) & 1 == 1
        return self._draw_sample()

    def _draw_sample(self) -> bool:
        self.left -= 1
        if self.left > 0:
            return False
        self.left = self._gap()
        return True

    def _gap(self) -> int:
        """Draw the number of requests until the next sample from a geometric distribution."""
        if self.sample < 1e-12:
            return 1 << 60
        return 1 if self.sample >= 1.0 else 1 + int(log1p(-self.random.random()) / log1p(-self.sample))

    def begin(self, record: RequestRecord, wanted: bool = False) -> None:
        """Assign the request's trace context. `wanted` means that it is already known to be sampled."""
        trace = trace_of(record.head)
        if trace is None and (wanted or self._draw_sample()):
            trace = Trace(b"", b"", SAMPLED)  # older SDKs reject the flag RANDOM_ID
        if trace is None:
            trace = _UNSAMPLED
        elif trace.sampled:
            trace.identify(self.random.getrandbits(192))
        record.trace = trace

    def exports(self, record: RequestRecord) -> bool:
        """Return whether a finished request was sampled, or has failed and errors are traced."""
        trace = record.trace
        return trace is not None and (trace.sampled or (self.errors and record.failure != ""))

    def end(
        self, record: RequestRecord, client: bytes, kind: int, route: str, bytes_out: int, is_https: bool, headers: HeaderPolicy
    ) -> None:
        """Submit a finished request for export, if the tracer `exports` it."""
        trace = record.trace
        if trace is None or not self.exports(record):
            return
        if trace is _UNSAMPLED:
            trace = Trace(b"", b"", 0)
            record.trace = trace
        if not trace.sampled:
            trace.identify(self.random.getrandbits(192))
        trace.is_https = is_https
        trace.headers = headers
        trace.client = client
        trace.kind = kind
        trace.route = route
        trace.bytes_out = bytes_out
        self._record_exemplar(record, trace)
        self.offer(record)

    def _record_exemplar(self, record: RequestRecord, trace: Trace) -> None:
        """Store the request as its latency bucket's exemplar."""
        key = (record.service, record.outcome * CLASSES + min(record.status, 599) // 100)
        series = self.exemplars.get(key)
        if series is None:
            if len(self.exemplars) >= SERIES_MAX:
                self.exemplars.clear()
            series = self.exemplars[key] = {}
        elapsed = record.elapsed_s
        series[bisect_left(LATENCY_BOUNDS_S, elapsed)] = (trace.trace_id, trace.first_id, elapsed, record.started + elapsed)
