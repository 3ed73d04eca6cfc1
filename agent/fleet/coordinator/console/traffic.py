"""Turns the agents' cumulative counters into recent counts by region."""

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

from agent.core import latency
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import AgentReport
from agent.fleet.coordinator.workloads.traffic import Traffic, traffic_of

WINDOW_S: Final = 30.0
_INGRESS: Final = ("application", "shard_owners")
"""Every agent uses these names for its own application and for that application's other replicas."""
_VALUES_MS: Final = tuple(float(f"{1000 * latency.value_s(bucket):.3g}") for bucket in range(latency.BUCKETS))


def distinct_name(service: str, report: AgentReport) -> str:
    """Return a name for an agent's service that tells one workload's application from another's."""
    if service not in _INGRESS:
        return service
    replica = report.replica
    configured = f"{replica.service}.{replica.namespace}" if replica.service and replica.namespace else replica.service
    workload = configured or min(report.declarations, default="")
    return f"{service} of {workload}" if workload else service


class Series(NamedTuple):
    """Names a counter. A histogram has one for each bucket, named by the value that stands for it."""

    kind: str
    service: str = ""
    bound_ms: float = 0.0


class Counts:
    """The counters of one region, or of the fleet, over the window."""

    def __init__(self) -> None:
        self._kinds: dict[str, dict[str, Counter[float]]] = defaultdict(lambda: defaultdict(Counter))

    def add(self, series: Series, count: int) -> None:
        self._kinds[series.kind][series.service][series.bound_ms] += count

    @property
    def services(self) -> list[str]:
        return list(self._kinds["requests"])

    def total(self, kind: str, service: str | None = None) -> int:
        """Count for one service, or for all."""
        found = self._kinds[kind].items()
        return sum(counts.total() for name, counts in found if service in (None, name))

    def quantile_ms(self, kind: str, share: float, service: str = "") -> float | None:
        """Return the value of the quantile's bucket, which may be infinite. None without data."""
        buckets = self._kinds[kind][service]
        remaining = share * buckets.total()
        for bound_ms, count in sorted(buckets.items()):
            remaining -= count
            if remaining <= 0:
                return bound_ms
        return None


class _Totals(NamedTuple):
    instance: int
    counts: dict[Series, int]
    first_bytes: dict[str, Sequence[int] | None]
    """By service. They stay packed, which takes no further memory."""


class RecentTraffic:
    """A sliding window. Each agent is compared with its own last report, so restarts distort nothing.

    For each sample, call `read` with every agent, and then `advance`. `bounds_s` holds the latency buckets' upper bounds.
    """

    def __init__(self, bounds_s: tuple[float, ...]) -> None:
        self._bounds_ms = (*(round(1000 * bound, 3) for bound in bounds_s), inf)
        self._previous: dict[str, _Totals] = {}
        self._current: dict[str, _Totals] = {}
        self._increases: Counter[tuple[str, Series]] = Counter()
        self._samples: deque[tuple[float, Counter[tuple[str, Series]]]] = deque()
        self.fleet = Counts()
        self.regions: dict[str, Counts] = {}

    def read(self, record: AgentRecord, wall: float) -> None:
        if not record.report.has_arrived or "services" in record.report.errors:
            return
        services = {name: traffic for name in record.report.services if (traffic := traffic_of(record, name)) is not None}
        counts = {series: count for series, count in self._counters(record, services) if count}
        first_bytes = {name: traffic.packed_first_bytes for name, traffic in services.items()}
        self._current[record.id] = _Totals(record.instance, counts, first_bytes)
        before = self._previous.get(record.id)
        if before is None or before.instance != record.instance:
            if wall - record.started_at > WINDOW_S:
                return  # its totals include traffic from before the window
            before = _Totals(record.instance, {}, {})
        for series, count in counts.items():
            if (increase := count - before.counts.get(series, 0)) > 0:
                has_first_byte_times = before.first_bytes.get(series.service) is not None
                if series.kind != "latency" or not has_first_byte_times:  # those replace the durations of whole requests
                    self._increases[record.region, series] += increase
                if series.kind in ("requests", "errors"):
                    name = distinct_name(series.service, record.report)
                    self._increases[record.region, Series(f"distinct_{series.kind}", name)] += increase
        for service, packed in first_bytes.items():
            earlier = before.first_bytes.get(service, ())
            if packed is not None and earlier is not None and packed != earlier:
                for bucket, increase in (Counter(latency.unpack(packed)) - Counter(latency.unpack(earlier))).items():
                    self._increases[record.region, Series("latency", service, _VALUES_MS[bucket])] += increase

    def advance(self, now: float) -> None:
        self._samples.append((now, self._increases))
        self._increases = Counter()
        self._previous, self._current = self._current, {}
        while now - self._samples[0][0] >= WINDOW_S:
            self._samples.popleft()
        self.fleet = Counts()
        self.regions = defaultdict(Counts)
        for _, increases in self._samples:
            for (region, series), count in increases.items():
                self.fleet.add(series, count)
                self.regions[region].add(series, count)

    def _counters(self, record: AgentRecord, services: Mapping[str, Traffic]) -> Iterator[tuple[Series, int]]:
        """For a service without times to the first byte, the upper bounds of its durations stand in."""
        for service, traffic in services.items():
            yield Series("requests", service), traffic.report.requests
            yield Series("errors", service), traffic.report.errors
            if traffic.packed_first_bytes is None and len(traffic.report.latency) == len(self._bounds_ms):
                for bound_ms, count in zip(self._bounds_ms, traffic.report.latency, strict=True):
                    yield Series("latency", service, bound_ms), count
        if (caching := record.report.caching) is not None:
            yield Series("lookups"), sum(caching.responses.values()) + sum(caching.objects.values())
            yield Series("misses"), caching.responses.get("miss", 0) + caching.objects.get("miss", 0)
        if (commands := record.report.commands) is not None:
            for bound_ms, count in zip((*commands.bounds_ms, inf), commands.latency, strict=False):
                yield Series("commands", "", bound_ms), count
