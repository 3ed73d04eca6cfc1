"""Per-request diagnostics, built from values that the data path already has.

Common steps have dedicated fields; rare or repeated ones go into `more`. A record never references a body or a connection.
`agent.proxy.telemetry.explain` renders it.
"""

from time import perf_counter
from typing import Any, Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.storability import Storage
from agent.core.http.fields import parse_line
from agent.core.http.head import RequestHead
from agent.proxy.http.trace import Trace
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.deadline import with_less_time
from agent.proxy.routing.effective import EffectiveSettings
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.table import RouteTable

_CLOCK: Final = perf_counter
"""Compiled code accesses a constant directly, but must look up an imported name."""


class RequestRecord:
    """The decisions made for one request. Times are `perf_counter` seconds, or 0 for a step that did not happen."""

    def __init__(self, head: RequestHead, table: RouteTable, started: float) -> None:
        self._head: RequestHead | None = head
        self._packed_head = b""
        self.table = table
        self.started = started
        self.in_full = False
        """Record full detail, because the request asked for an explanation."""
        self.request_id = b""
        self.service = ""
        self.discovered = ""
        """The service that discovery found at the request's destination."""
        self.settings: EffectiveSettings | None = None
        self.status = 0
        self.grpc_status = -1
        self.outcome = 0
        self.flag = ""
        self.failure = ""
        self.detail = ""
        self.cache_status = b""
        self.miss_reason = ""
        self.endpoint = ""
        self.elapsed_s = 0.0
        self.lookup_at = 0.0
        """Time of the cache lookup. The next fields hold its verdict, RFC section, and the entry's age and remaining freshness."""
        self.lookup_verdict = ""
        self.section = ""
        self.age_s = 0.0
        self.fresh_for_s = 0.0
        self.personal_under: CachePolicy | None = None
        """The route's policy, if the stored responses for this URL belong to the credentials that fetched them."""
        self.admitted_at = 0.0
        self.admitted_to = ""
        self.breaker = 0
        self.in_flight = 0
        self.concurrency_limit = 0.0
        self.retries_in_flight = 0
        self.tried_at = 0.0
        """Time of the first attempt."""
        self.tried = ""
        self.first = ""
        """The first of the two endpoints that the balancer compared; empty if it compared none."""
        self.first_cost = 0.0
        self.second = ""
        self.second_cost = 0.0
        self.answered_at = 0.0
        """Arrival time of the response head that was forwarded."""
        self.answered_by = ""
        self.answered_status = 0
        self.answered_attempt = 0
        self.storage_at = 0.0
        self.storage: Storage | None = None
        self.trace: Trace | None = None
        """The trace context, if tracing is enabled."""
        self.more: list[tuple[Any, ...]] = _NOTHING

    @property
    def head(self) -> RequestHead:
        """After `pack_head`, a new copy with only the method, target, authority and fields."""
        if self._head is not None:
            return self._head
        method, target, authority, *lines = self._packed_head.split(b"\n")
        fields = [parse_line(line) for line in lines]
        flags = 0
        for field in fields:
            flags |= field.flags
        head = RequestHead(1, fields, flags, method, target)
        head.authority = authority
        return head

    @head.setter
    def head(self, head: RequestHead) -> None:
        self._head = head

    def pack_head(self) -> None:
        """Keep the head as one object. Its dozen objects are then freed and reused while they are still in the CPU's cache."""
        head = self._head
        if head is None:
            return
        parts = [head.method, head.target, head.authority]
        for field in head.fields:
            parts.append(field.line)
        self._packed_head = b"\n".join(parts)
        self._head = None

    def may_mention(self, text: bytes) -> bool:
        """False if the head certainly lacks this text. It spares a search from unpacking every head."""
        return self._head is not None or text in self._packed_head

    def note(self, step: str, *details: Any) -> None:
        """Record a step from `agent.proxy.telemetry.explain.STEPS` with its values."""
        self._add((_CLOCK(), step, *details))

    def note_plugin(self, name: str, action: str) -> None:
        """A cheaper `note`, for a step that every request may have."""
        self._add((_CLOCK(), "plugin", name, action))

    def _add(self, entry: tuple[Any, ...]) -> None:
        if len(self.more) == 0:
            self.more = [entry]
        else:
            self.more.append(entry)


_NOTHING: Final[list[tuple[Any, ...]]] = []


def _in_order(record: RequestRecord, cached_time: float) -> float:
    """Callers reuse the request's start time to save a clock read, which would sort this step before those already noted."""
    return _CLOCK() if record.more else cached_time


def note_lookup(record: RequestRecord, at: float, verdict: str, section: str, age_s: float = 0.0, fresh_for_s: float = 0.0) -> None:
    """Record the result of the cache lookup."""
    record.lookup_at = _in_order(record, at)
    record.lookup_verdict = verdict
    record.section = section
    record.age_s = age_s
    record.fresh_for_s = fresh_for_s


def note_admission(record: RequestRecord, cluster: Cluster, now: float) -> None:
    """Record the breaker, concurrency and retry budget state at admission."""
    if record.admitted_at > 0.0 or record.in_full:
        state = cluster.state(now) if record.in_full else None
        record.note(
            "admission", cluster.name, cluster.breaker.state, cluster.in_flight, cluster.concurrency.limit, cluster.budget.spent, state
        )
        return
    record.admitted_at = _in_order(record, now)
    record.admitted_to = cluster.name
    record.breaker = cluster.breaker.state
    record.in_flight = cluster.in_flight
    record.concurrency_limit = cluster.concurrency.limit
    record.retries_in_flight = cluster.budget.spent


def note_attempt(record: RequestRecord, cluster: Cluster, endpoint: Endpoint, number: int, now: float, hedge: bool) -> None:
    """Record an attempt's endpoint and the candidates that it was compared with."""
    if record.tried_at > 0.0 or record.in_full:
        compared: object = cluster.explain(now) if record.in_full else cluster.compared()
        record.note("try", number, endpoint.address, hedge, compared)
        return
    record.tried_at = _in_order(record, now)
    record.tried = endpoint.address
    chooser = cluster.chose
    if chooser is not None and chooser.first is not None and chooser.second is not None:
        record.first = chooser.first.address
        record.first_cost = chooser.first_cost
        record.second = chooser.second.address
        record.second_cost = chooser.second_cost


def note_response(record: RequestRecord, upstream: str, status: int, number: int, now: float) -> None:
    """Record which upstream responded, and on which attempt."""
    record.answered_at = now
    record.answered_by = upstream
    record.answered_status = status
    record.answered_attempt = number


def wire_of_try(wire: bytes, record: RequestRecord | None, number: int, spent_s: float) -> bytes:
    """Update a serialized request head for a later attempt, with the remaining timeout and a new span ID."""
    wire = with_less_time(wire, spent_s)
    if record is not None and record.trace is not None:
        wire = record.trace.again(wire, number)
    return wire
