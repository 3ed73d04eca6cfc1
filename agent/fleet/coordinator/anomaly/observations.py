"""The `insights` report section, and the per-service totals that the analysis derives from agent reports."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec import Struct

from agent.core.host_port import split_address
from agent.fleet.control.core.sections import ServiceReport

INGRESS: Final = "application"


class Prediction(Struct, frozen=True):
    signal: str
    seconds_left: float
    value: float
    limit: float
    evidence: str
    source: str = "rule"


class Failure(Struct, frozen=True):
    """A resource ran out at the Unix time `at`. `revision` identifies the pod's template, if there is one."""

    at: float
    limit: float
    revision: str = ""


class SignalHistory(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How a signal has behaved in one replica. Levels are shares of the limit."""

    peak: float = 0.0
    """Of the recent samples."""
    settled: float | None = None
    """The level at which the current process last stopped growing."""
    includes_cache: bool = False
    """The signal counts page cache, which the kernel reclaims instead of killing the process."""
    failure: Failure | None = None
    false_alarm_at: float = 0.0
    """When a prediction last ended without a failure or a restart."""


class Advice(Struct, frozen=True):
    kind: str
    service: str
    summary: str
    evidence: str
    apply: str
    """A configuration fragment or a command."""


class Sizing(Struct, frozen=True):
    """A resource request, and the peak use over the last `window_s`."""

    request: float
    peak: float
    window_s: float


class InsightsReport(Struct, frozen=True, kw_only=True):
    predictions: tuple[Prediction, ...] = ()
    histories: dict[str, SignalHistory] = {}
    advice: tuple[Advice, ...] = ()
    sizing: dict[str, Sizing] = {}
    utilization: float | None = None
    """The application's smoothed load as a share of its capacity, if known."""
    pod: str = ""
    namespace: str = ""
    host: str = ""


class Observation(NamedTuple):
    """One agent's latest report. `service` is the service that its application belongs to."""

    agent: str
    instance: int
    service: str
    calls: dict[str, ServiceReport]
    insights: InsightsReport


@dataclass(slots=True)
class Traffic:
    """Totals for one analysis interval."""

    requests_per_s: float = 0.0
    requests: int = 0
    errors: int = 0
    timed: int = 0
    duration_s: float = 0.0

    def add(self, now: ServiceReport, before: ServiceReport) -> None:
        self.requests_per_s += now.requests_per_s
        if now.requests > before.requests:
            self.requests += now.requests - before.requests
            self.errors += max(now.errors - before.errors, 0)
            if now.duration_s > before.duration_s:
                self.timed += now.requests - before.requests
                self.duration_s += now.duration_s - before.duration_s


class TrafficMeter:
    """Turns cumulative counters into traffic per service and per (caller, callee)."""

    def __init__(self) -> None:
        self._previous: dict[tuple[str, int], dict[str, ServiceReport]] = {}
        self.inbound: dict[str, Traffic] = {}
        """The last interval as the services' own agents measured it, without the network."""

    def read(self, observations: Sequence[Observation]) -> tuple[dict[str, Traffic], dict[tuple[str, str], Traffic]]:
        """Callers' measurements win over a service's own ingress, because they include requests that never arrived."""
        inbound: dict[str, Traffic] = {}
        outbound: dict[str, Traffic] = {}
        edges: dict[tuple[str, str], Traffic] = {}
        previous, self._previous = self._previous, {}
        # Kubernetes discovery names a callee `service.namespace:port`, and an injected agent is named `pod.namespace`.
        aliases = {f"{one.service}.{one.agent.rpartition('.')[2]}": one.service for one in observations if one.service}
        for one in observations:
            self._previous[one.agent, one.instance] = one.calls
            for called, report in one.calls.items():
                callee = aliases.get(split_address(called)[0], called)
                before = previous.get((one.agent, one.instance), {}).get(called, report)
                if report.requests and called == INGRESS:
                    inbound.setdefault(one.service or one.agent, Traffic()).add(report, before)
                elif report.requests:
                    outbound.setdefault(callee, Traffic()).add(report, before)
                    edges.setdefault((one.service or one.agent, callee), Traffic()).add(report, before)
        self.inbound = inbound
        for name, own in inbound.items():
            if name not in outbound or own.requests_per_s > 2 * outbound[name].requests_per_s:  # most callers have no agent
                outbound[name] = own
        return outbound, edges
