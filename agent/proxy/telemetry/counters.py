"""Data path counters, read at scrape time. Recording a request neither allocates nor locks."""

from bisect import bisect_left, insort
from typing import Final

from agent.core.latency import BOUNDS_S, BUCKETS
from agent.core.tally import Tally

PASS: Final = 0
HIT: Final = 1
STALE: Final = 2
REVALIDATED: Final = 3
MISS: Final = 4
BYPASS: Final = 5
LOCAL: Final = 6
SHARED: Final = 7
OUTCOMES: Final = ("pass", "hit", "stale", "revalidated", "miss", "bypass", "local", "shared")
"""Cache outcomes, in order: not consulted, fresh hit, stale hit, revalidated, miss, not permitted, agent-generated response, and hit at a
peer or tier.
"""

SERVER_ERROR: Final = "5xx"
GRPC_ERROR: Final = "grpc"
BROKEN: Final = "broken"
HUNG: Final = "hung"
FAILURES: Final = (SERVER_ERROR, GRPC_ERROR, BROKEN, HUNG)
"""Why a request failed (`agent.proxy.telemetry.outcomes`)."""

INBOUND: Final = "inbound"
"""The service under which requests to the pod's ports count, except those to the configured `application`."""
PAUSE_DECAY: Final = 0.95
HANG_S: Final = 0.25
"""A client that leaves sooner, without any output, has cancelled its request."""
STOPS_PER_RESPONSE: Final = 4
"""A slow response shows that its wait is usual, for this many clients that leave sooner."""
USUAL_WAITS_MAX: Final = 16
"""The most requests that a service can leave hanging before they count as failures."""

ROUTE_SERIES_MAX: Final = 256
"""Further ones count under `OTHER_ROUTES`."""
OTHER_ROUTES: Final = "other"
CREDENTIAL_NAMES_MAX: Final = 32
CLASSES: Final = 6
LATENCY_BOUNDS_S: Final = (
    0.00005,
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
)


_FINE_US: Final = 10_000
_FINE: Final[bytes] = bytes(bisect_left(LATENCY_BOUNDS_S, (micros + 1) / 1_000_000.0) for micros in range(_FINE_US))
"""The bucket index for each microsecond up to 10 ms, which avoids a search. All bounds are whole microseconds."""
_FIRST_BYTE_BOUNDS_S: Final[tuple[float, ...]] = BOUNDS_S
_FIRST_BYTE_FINE: Final[bytes] = bytes(bisect_left(BOUNDS_S, (micros + 0.5) / 1_000_000.0) for micros in range(_FINE_US))


class Series:
    """The latency histogram for one service, status class and cache outcome."""

    __slots__ = ("buckets", "count", "sum_s")

    def __init__(self) -> None:
        self.count = 0
        self.sum_s = 0.0
        self.buckets = [0] * (len(LATENCY_BOUNDS_S) + 1)

    def record(self, latency_s: float) -> None:
        self.count += 1
        self.sum_s += latency_s
        micros = int(latency_s * 1_000_000.0)
        self.buckets[_FINE[micros] if 0 <= micros < _FINE_US else bisect_left(LATENCY_BOUNDS_S, latency_s)] += 1


class ServiceCounters:
    """The counters of one service."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.table: list[Series | None] = [None] * (len(OUTCOMES) * CLASSES)
        self.hit_ok = self.series(HIT, 200)
        self.in_flight = 0
        self.probes = 0
        """Finished health checks and scrapes. Only an agent with a coordinator counts them."""
        self.probes_open = 0
        self.tally: Tally | None = None
        """Set during a rollout."""
        self.tallied_by = ""
        """The part of a request by which that rollout splits."""
        self.retries = 0
        self.retries_over_budget = 0
        self.hedges = 0
        self.collapsed = 0
        """Requests that joined another request's fill."""
        self.stale_served = 0
        self.fills = 0
        self.fills_failed = 0
        self.stored = 0
        self.kept_apart: dict[str, int] = {}
        """Responses that were not shared, by the name of each credential that their requests had."""
        self.aborted = 0
        """Responses that failed after their head was sent."""
        self.first_byte = [0] * BUCKETS
        """Requests by the time to their first body byte, or to their end if they had none (`agent.core.latency`)."""
        self.answered = Series()
        """The part of `first_byte` that had output or succeeded, in the buckets that latency objectives use."""
        self.usual_waits_s: list[float] = []
        """The longest waits that ended in a response, in ascending order. A client that leaves sooner uses up one."""
        self.usual_pause_s = 0.0
        """The longest pause within recent replies that then continued."""
        self.failures: dict[str, int] = dict.fromkeys(FAILURES, 0)
        self.rejected = 0
        """An upstream's 4xx responses, and their gRPC counterparts."""
        self.denied = 0
        """Requests that the upstream's sidecar did not authorize."""
        self.abandoned = 0
        """Requests whose client gave up while the upstream was silent."""
        self.tunnels_opened = 0
        self.tunnels_ended = 0
        self.dropped = 0
        """WebSockets and other upgraded connections that the upstream ended first."""
        self.grpc_calls: dict[int, int] = {}
        """Finished gRPC calls by status code."""
        self.flags: dict[str, int] = {}
        """Agent-made responses by reason flag (a bounded set: agent.proxy.flags)."""

    def series(self, outcome: int, status: int) -> Series:
        index = outcome * CLASSES + status // 100
        series = self.table[index]
        if series is None:
            series = Series()
            self.table[index] = series
        return series

    def record(self, outcome: int, status: int, latency_s: float) -> None:
        self.series(outcome, status).record(latency_s)

    def record_first_byte(self, latency_s: float) -> None:
        micros = int(latency_s * 1_000_000.0)
        bucket = _FIRST_BYTE_FINE[micros] if 0 <= micros < _FINE_US else bisect_left(_FIRST_BYTE_BOUNDS_S, latency_s)
        self.first_byte[bucket] += 1
        self.answered.record(latency_s)
        if latency_s >= HANG_S:
            self._record_usual_wait(latency_s)

    def _record_usual_wait(self, waited_s: float) -> None:
        waits = self.usual_waits_s
        for _ in range(STOPS_PER_RESPONSE):
            insort(waits, waited_s)
        del waits[:-USUAL_WAITS_MAX]

    def take_usual_wait(self, waited_s: float) -> bool:
        """Use up the shortest usual wait that is at least this long. Returns whether there was one."""
        index = bisect_left(self.usual_waits_s, waited_s)
        if index == len(self.usual_waits_s):
            return False
        del self.usual_waits_s[index]
        return True

    def record_unanswered(self, waited_s: float) -> None:
        """Record a request that failed, or lost its client, without any output."""
        self.first_byte[bisect_left(_FIRST_BYTE_BOUNDS_S, waited_s)] += 1

    def record_pause(self, pause_s: float) -> None:
        """Record the longest pause of a reply that came in several pieces."""
        self.usual_pause_s = max(pause_s, self.usual_pause_s * PAUSE_DECAY)

    def count_kept_apart(self, names: list[str]) -> None:
        """Clients choose the names, so a new one replaces the rarest."""
        counts = self.kept_apart
        for name in names[:CREDENTIAL_NAMES_MAX]:
            if name not in counts and len(counts) >= CREDENTIAL_NAMES_MAX:
                del counts[min(counts, key=counts.__getitem__)]
            counts[name] = counts.get(name, 0) + 1

    def failed(self) -> int:
        return sum(self.failures.values())

    def flag(self, flag: str) -> None:
        self.flags[flag] = self.flags.get(flag, 0) + 1


class RouteCounters:
    """Latency histograms by service, named route and status class."""

    def __init__(self) -> None:
        self.series: dict[tuple[str, str, int], Series] = {}

    def record(self, service: str, route: str, status: int, latency_s: float) -> None:
        key = (service, route, min(status // 100, CLASSES - 1))
        series = self.series.get(key)
        if series is None:
            if len(self.series) >= ROUTE_SERIES_MAX:
                key = (OTHER_ROUTES, OTHER_ROUTES, key[2])
            series = self.series.setdefault(key, Series())
        series.record(latency_s)


class ListenerCounters:
    """Connections of one listener."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.accepted = 0
        self.open = 0
        self.refused = 0
        self.protocol_errors = 0
