"""Aggregates agent reports into each service's replica count and load."""

from collections.abc import Iterable, Mapping
from typing import Any, Protocol

from agent.coordinator.record import AgentRecord
from agent.core.scaling.policy import Policy
from agent.core.scaling.targets import Reading

SECTION = "replica"
"""The report section about the agent's application (`agent.core.control.sections.ReplicaReport`)."""


class PodUsage(Protocol):
    """Measures the application in an injected pod, whose agent can see only itself."""

    def share(self, record: AgentRecord, metric: str) -> float | None: ...

    def is_absent(self, record: AgentRecord) -> bool:
        """Whether the source is not installed or not permitted, as opposed to down."""


class Observations:
    """A snapshot of the fleet, built in one pass over the agents."""

    def __init__(self, agents: Iterable[AgentRecord], pods: PodUsage | None = None) -> None:
        self._pods = pods
        self.replicas: dict[str, list[AgentRecord]] = {}
        self._silent: dict[str, int] = {}
        self._unknown = 0
        """Agents known only from the store. Each could be a replica of any service."""
        self._demand: dict[str, float] = {}
        for record in agents:
            if record.state == "left":
                continue
            if not record.sections:
                self._unknown += not record.draining
                continue
            replica = record.sections.get(SECTION)
            service = replica.get("service") if isinstance(replica, dict) else None
            if record.state == "dead":
                if isinstance(service, str) and not record.draining:
                    self._silent[service] = self._silent.get(service, 0) + 1
                continue
            if isinstance(service, str) and service:
                self.replicas.setdefault(service, []).append(record)
            services = record.sections.get("services")
            for name, stats in services.items() if isinstance(services, dict) else ():
                if isinstance(stats, dict):
                    hit_ratio = _number(stats.get("hit_ratio")) or 0.0
                    self._demand[name] = self._demand.get(name, 0.0) + (_number(stats.get("requests_per_s")) or 0.0) * (1 - hit_ratio)

    def _measured(self, record: AgentRecord, metric: str) -> float | None:
        # During an outage the metric is missing, which holds the count. The idle sidecar's value would lower it.
        if self._pods is not None and _is_sidecars(record, metric) and not self._pods.is_absent(record):
            return self._pods.share(record, metric)
        return measured(record.sections, metric)

    def caveats(self, service: str, policy: Policy) -> tuple[str, ...]:
        """Name the policy's metrics that describe the sidecar instead of the application."""
        unmeasured = [record for record in self.replicas.get(service, ()) if self._pods is not None and self._pods.is_absent(record)]
        return tuple(
            f"{metric} is the sidecar's, not the application's: metrics-server is not installed, or the coordinator may not read it"
            for metric in dict.fromkeys(target.metric for target in policy.metrics)
            if any(_is_sidecars(record, metric) for record in unmeasured)
        )

    def count(self, service: str) -> int:
        """Count the live replicas that are not draining."""
        return sum(not record.draining for record in self.replicas.get(service, ()))

    def silent(self, service: str, wanted: int) -> int:
        """Count replicas that stopped reporting, up to the shortfall between live replicas and `wanted`."""
        return min(self._silent.get(service, 0) + self._unknown, max(wanted - self.count(service), 0))

    def readings(self, service: str, policy: Policy) -> tuple[Reading, ...]:
        """Return one reading per replica. A suspect replica counts as present, with missing metrics."""
        names = [target.metric for target in policy.metrics]
        found = []
        for record in self.replicas.get(service, ()):
            if record.draining:
                continue
            state = record.sections.get("state")
            ready = isinstance(state, dict) and state.get("ready") is True
            values = {name: self._measured(record, name) for name in names} if record.state == "alive" else {}
            found.append(Reading(ready, {name: value for name, value in values.items() if value is not None}))
        return tuple(found)

    def load(self, service: str, metric: str) -> float | None:
        """Sum a metric over the replicas. `requests` is at least the callers' uncached request rate, which works with zero replicas."""
        values = [self._measured(record, metric) for record in self.replicas.get(service, ()) if record.state == "alive"]
        known = [value for value in values if value is not None]
        demand = self._demand.get(service)
        if metric != "requests":
            return sum(known) if known else None
        return max(sum(known), demand or 0.0) if known or demand is not None else None


def measured(sections: Mapping[str, Any], metric: str) -> float | None:
    """Look up a replica metric by name, or any report field by path, such as `vitals.loop_lag_ms`."""
    section, _, member = metric.rpartition(".")
    if section:
        found = sections.get(section)
        return _number(found.get(member)) if isinstance(found, dict) else None
    replica = sections.get(SECTION)
    metrics = replica.get("metrics") if isinstance(replica, dict) else None
    return _number(metrics.get(metric)) if isinstance(metrics, dict) else None


def _is_sidecars(record: AgentRecord, metric: str) -> bool:
    """An injected agent marks its own `cpu` and `memory` by adding the application's capacity."""
    return metric in ("cpu", "memory") and bool(measured(record.sections, f"{metric}_capacity"))


def _number(value: object) -> float | None:
    return float(value) if isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value < float("inf") else None
