"""Which requests have spans, and where these stand in their traces. What a span says comes from the request's `RequestRecord`, later
(`agent.proxy.telemetry.spans`): while it is under way, a request that is sampled does little more than any other.
"""

from bisect import bisect_left
from collections.abc import Callable
from math import log1p
from random import Random
from typing import Any, Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.core.http.trace import Trace, has_trace, new_ids, trace_of
from agent.proxy.flags import PLUGIN
from agent.proxy.telemetry.counters import CLASSES, LATENCY_BOUNDS_S
from agent.proxy.telemetry.request_record import RequestRecord

SERIES_MAX: Final = 4096
"""Services times outcomes with an example. Those of services that are gone stay until then."""
_DIGITS: Final[list[bytes]] = [b"%03x" % number for number in range(4096)]


class Tracer:
    """One for all connections. offer: takes the story of a request that has spans, at once."""

    def __init__(self, sample: float, errors: bool, offer: Callable[[Any], None]) -> None:
        self.sample = sample
        self.errors = errors
        self.offer = offer
        self.random = Random()
        self.left = self._gap()
        """Requests up to the next that is sampled, drawn at the one before: cheaper than a lot for each, and the same."""
        self.number = 0
        self.trace_begins = self.trace_ends = self.span_ends = b""
        self.exemplars: dict[tuple[str, int], dict[int, tuple[bytes, bytes, float, float]]] = {}
        """By service and series (`ServiceCounters.table`), for each bucket the latest request with spans: trace, span, seconds, when."""

    def wants(self, head: RequestHead) -> bool:
        """Whether a request is sampled: as the one who sent it decided, or by lot."""
        if head.flags & f.TRACEPARENT and has_trace(head):
            value = head.get(b"traceparent") or b""
            return int(value[53:55], 16) & 1 == 1
        return self._lot()

    def _lot(self) -> bool:
        self.left -= 1
        if self.left > 0:
            return False
        self.left = self._gap()
        return True

    def _gap(self) -> int:
        """From one success to the next in trials of chance `sample` (geometric distribution)."""
        if self.sample < 1e-12:
            return 1 << 60
        return 1 if self.sample >= 1.0 else 1 + int(log1p(-self.random.random()) / log1p(-self.sample))

    def begin(self, record: RequestRecord, wanted: bool = False) -> None:
        """Give a request its place. wanted: that it is sampled is known already."""
        number = self.number & 0xFFF
        if number == 0:
            ids = new_ids(self.random.getrandbits(192))
            self.trace_begins, self.trace_ends, self.span_ends = ids[:18], ids[21:32], ids[32:45]
        self.number += 1
        # What counts on stands where it disturbs nobody: high in the 14 digits that others sample by, and above what tries count on in.
        digits = _DIGITS[number]
        span_id = digits + self.span_ends
        trace: Trace | None = None
        if record.head.flags & f.TRACEPARENT:
            trace = trace_of(record.head, span_id)
        if trace is None:
            trace = Trace(self.trace_begins + digits + self.trace_ends, b"", span_id, wanted or self._lot())
        record.trace = trace

    def end(self, record: RequestRecord, client: bytes, kind: int, route: str, bytes_out: int) -> None:
        """It is over: its spans are made of what is known of it now."""
        trace = record.trace
        if trace is None or not (trace.sampled or (self.errors and failed(record))):
            return
        trace.client = client
        trace.kind = kind
        trace.route = route
        trace.bytes_out = bytes_out
        self._remember(record, trace)
        self.offer(record)

    def _remember(self, record: RequestRecord, trace: Trace) -> None:
        """Keep it as an example of how long requests like it take."""
        key = (record.service, record.outcome * CLASSES + min(record.status or 499, 599) // 100)
        series = self.exemplars.get(key)
        if series is None:
            if len(self.exemplars) >= SERIES_MAX:
                self.exemplars.clear()
            series = self.exemplars[key] = {}
        elapsed = record.elapsed_s
        series[bisect_left(LATENCY_BOUNDS_S, elapsed)] = (trace.trace_id, trace.first_id, elapsed, record.started + elapsed)


def failed(record: RequestRecord) -> bool:
    """Whether it was answered 5xx, or its response broke off. (What is wrong with a request itself is no failure of ours.)"""
    return record.status >= 500 or (record.status < 400 and record.flag != "" and record.flag != PLUGIN)
