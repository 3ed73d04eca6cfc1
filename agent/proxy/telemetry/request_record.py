"""What is remembered of one request so that it can be explained later: values that were at hand anyway, in one object.

The steps that nearly every request takes once have fields of their own; what is rarer, or comes again, goes into `more`. Nothing
here is as large as a body, and nothing holds on to a connection. `agent.proxy.telemetry.explain` gives all of it names.
"""

from time import perf_counter
from typing import Any

from agent.core.cache.storability import Storage
from agent.core.http.head import RequestHead
from agent.core.http.trace import Trace
from agent.core.routing.cluster import Cluster
from agent.core.routing.deadline import with_less_time
from agent.core.routing.effective import EffectiveSettings
from agent.core.routing.endpoint import Endpoint
from agent.core.routing.table import RouteTable


class RequestRecord:
    """One request's. Times are seconds of `perf_counter`; 0 where a step was not taken."""

    def __init__(self, head: RequestHead, table: RouteTable, started: float) -> None:
        self.head = head
        self.table = table
        self.started = started
        self.in_full = False
        """The explanation was asked for with the request: note all that was looked at."""
        self.request_id = b""
        self.service = ""
        self.discovered = ""
        """The service that discovery found at the request's destination."""
        self.settings: EffectiveSettings | None = None
        self.status = 0
        self.grpc_status = -1
        self.outcome = 0
        self.flag = ""
        self.detail = ""
        self.cache_status = b""
        self.endpoint = ""
        self.elapsed_s = 0.0
        self.looked_at = 0.0
        """The cache was asked: what it had to say and where that is written, the age of what is stored and how long it is fresh."""
        self.looked = ""
        self.section = ""
        self.age_s = 0.0
        self.fresh_for_s = 0.0
        self.admitted_at = 0.0
        self.admitted_to = ""
        self.breaker = 0
        self.in_flight = 0
        self.concurrency_limit = 0.0
        self.retries_under_way = 0
        self.tried_at = 0.0
        """The first try."""
        self.tried = ""
        self.first = ""
        """The two addresses that were compared for it, and what they cost; empty where none were."""
        self.first_cost = 0.0
        self.second = ""
        self.second_cost = 0.0
        self.answered_at = 0.0
        """The response head that was passed on."""
        self.answered_by = ""
        self.answered_status = 0
        self.answered_try = 0
        self.storage_at = 0.0
        self.storage: Storage | None = None
        self.trace: Trace | None = None
        """Where it stands in its trace, where the agent traces."""
        self.more: list[tuple[Any, ...]] = _NOTHING

    def note(self, step: str, *details: Any) -> None:
        """A step of `agent.proxy.telemetry.explain.STEPS` with its values."""
        if self.more is _NOTHING:
            self.more = []
        self.more.append((perf_counter(), step, *details))


_NOTHING: list[tuple[Any, ...]] = []


def note_look(record: RequestRecord, at: float, verdict: str, section: str, age_s: float = 0.0, fresh_for_s: float = 0.0) -> None:
    """What the cache said."""
    record.looked_at = at
    record.looked = verdict
    record.section = section
    record.age_s = age_s
    record.fresh_for_s = fresh_for_s


def note_admission(record: RequestRecord, cluster: Cluster, now: float) -> None:
    """What a request was let in, or refused, by."""
    if record.admitted_at > 0.0 or record.in_full:
        state = cluster.state(now) if record.in_full else None
        record.note("admission", cluster.name, cluster.breaker.state, cluster.in_flight, cluster.limit.limit, cluster.budget.spent, state)
        return
    record.admitted_at = now
    record.admitted_to = cluster.name
    record.breaker = cluster.breaker.state
    record.in_flight = cluster.in_flight
    record.concurrency_limit = cluster.limit.limit
    record.retries_under_way = cluster.budget.spent


def note_try(record: RequestRecord, cluster: Cluster, endpoint: Endpoint, number: int, now: float, hedge: bool) -> None:
    """The endpoint of a try, and which it was compared with."""
    if record.tried_at > 0.0 or record.in_full:
        compared: Any = cluster.explain(now) if record.in_full else cluster.compared()
        record.note("try", number, endpoint.address, hedge, compared)
        return
    record.tried_at = now
    record.tried = endpoint.address
    chooser = cluster.chose
    if chooser is not None and chooser.first is not None and chooser.second is not None:
        record.first = chooser.first.address
        record.first_cost = chooser.first_cost
        record.second = chooser.second.address
        record.second_cost = chooser.second_cost


def note_answer(record: RequestRecord, upstream: str, status: int, number: int, now: float) -> None:
    """Who answered, and at which try."""
    record.answered_at = now
    record.answered_by = upstream
    record.answered_status = status
    record.answered_try = number


def wire_of_try(wire: bytes, record: RequestRecord | None, number: int, spent_s: float) -> bytes:
    """A head for the upstream as a later try sends it: with less time left, and as a span of its own."""
    wire = with_less_time(wire, spent_s)
    if record is not None and record.trace is not None:
        wire = record.trace.again(wire, number)
    return wire
