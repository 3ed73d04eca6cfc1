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
from agent.core.http.trace import Trace, has_trace, new_ids, trace_of
from agent.proxy.flags import PLUGIN
from agent.proxy.telemetry.counters import CLASSES, LATENCY_BOUNDS_S
from agent.proxy.telemetry.request_record import RequestRecord

SERIES_MAX: Final = 4096
"""Maximum series with exemplars. Those of removed services remain until this limit is reached."""
_DIGITS: Final[list[bytes]] = [b"%03x" % number for number in range(4096)]


class Tracer:
    """Shared by all connections. `offer` receives each traced request's record and must not block."""

    def __init__(self, sample: float, errors: bool, offer: Callable[[RequestRecord], None]) -> None:
        self.sample = sample
        self.errors = errors
        self.offer = offer
        self.random = Random()
        self.left = self._gap()
        """Requests until the next sample. Drawing the gap is equivalent to a draw per request, but cheaper."""
        self.number = 0
        self.trace_begins = self.trace_ends = self.span_ends = b""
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
        number = self.number & 0xFFF
        if number == 0:
            ids = new_ids(self.random.getrandbits(192))
            self.trace_begins, self.trace_ends, self.span_ends = ids[:18], ids[21:32], ids[32:45]
        self.number += 1
        # Place the counter high in the 14 trace ID digits that other samplers use, and above the span ID digits that attempts increment.
        digits = _DIGITS[number]
        span_id = digits + self.span_ends
        trace: Trace | None = None
        if record.head.flags & f.TRACEPARENT:
            trace = trace_of(record.head, span_id)
        if trace is None:
            trace = Trace(self.trace_begins + digits + self.trace_ends, b"", span_id, wanted or self._draw_sample())
        record.trace = trace

    def end(self, record: RequestRecord, client: bytes, kind: int, route: str, bytes_out: int) -> None:
        """Submit a finished request for export if it was sampled, or if it failed and errors are traced."""
        trace = record.trace
        if trace is None or not (trace.sampled or (self.errors and failed(record))):
            return
        trace.client = client
        trace.kind = kind
        trace.route = route
        trace.bytes_out = bytes_out
        self._record_exemplar(record, trace)
        self.offer(record)

    def _record_exemplar(self, record: RequestRecord, trace: Trace) -> None:
        """Store the request as its latency bucket's exemplar."""
        key = (record.service, record.outcome * CLASSES + min(record.status or 499, 599) // 100)
        series = self.exemplars.get(key)
        if series is None:
            if len(self.exemplars) >= SERIES_MAX:
                self.exemplars.clear()
            series = self.exemplars[key] = {}
        elapsed = record.elapsed_s
        series[bisect_left(LATENCY_BOUNDS_S, elapsed)] = (trace.trace_id, trace.first_id, elapsed, record.started + elapsed)


def failed(record: RequestRecord) -> bool:
    """Return whether the response was a 5xx or was aborted. Client errors do not count."""
    return record.status >= 500 or (record.status < 400 and record.flag != "" and record.flag != PLUGIN)
