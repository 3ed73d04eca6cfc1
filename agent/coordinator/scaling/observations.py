"""Aggregates agent reports into each service's replica count and load."""

from collections.abc import Iterable, Mapping
from typing import Any

from agent.coordinator.record import AgentRecord
from agent.core.scaling.policy import Policy
from agent.core.scaling.targets import Reading

SECTION = "replica"
"""What an agent reports of the application beside it (`agent.core.control.sections.ReplicaReport`)."""


class Observations:
    """Of one moment, over all agents once."""

    def __init__(self, agents: Iterable[AgentRecord]) -> None:
        self.replicas: dict[str, list[AgentRecord]] = {}
        self._silent: dict[str, int] = {}
        self._unknown = 0
        """Agents of which this leader knows from the store alone: each may be a replica of any service."""
        self._asked: dict[str, float] = {}
        for record in agents:
            if record.state == "left":
                continue
            if not record.sections:
                self._unknown += not record.draining
                continue
            beside = record.sections.get(SECTION)
            service = beside.get("service") if isinstance(beside, dict) else None
            if record.state == "dead":
                if isinstance(service, str) and not record.draining:
                    self._silent[service] = self._silent.get(service, 0) + 1
                continue
            if isinstance(service, str) and service:
                self.replicas.setdefault(service, []).append(record)
            services = record.sections.get("services")
            for name, stats in services.items() if isinstance(services, dict) else ():
                if isinstance(stats, dict):
                    answered = _number(stats.get("hit_ratio")) or 0.0
                    self._asked[name] = self._asked.get(name, 0.0) + (_number(stats.get("requests_per_s")) or 0.0) * (1 - answered)

    def count(self, service: str) -> int:
        """Replicas that are there and not on their way out."""
        return sum(not record.draining for record in self.replicas.get(service, ()))

    def silent(self, service: str, wanted: int) -> int:
        """Replicas that no report comes from any more, as far as others have not taken their places among those that are wanted."""
        return min(self._silent.get(service, 0) + self._unknown, max(wanted - self.count(service), 0))

    def readings(self, service: str, policy: Policy) -> tuple[Reading, ...]:
        """Of each replica. One that is suspect is there, and what it measures is missing."""
        names = [target.metric for target in policy.metrics]
        found = []
        for record in self.replicas.get(service, ()):
            if record.draining:
                continue
            state = record.sections.get("state")
            ready = isinstance(state, dict) and state.get("ready") is True
            values = {name: measured(record.sections, name) for name in names} if record.state == "alive" else {}
            found.append(Reading(ready, {name: value for name, value in values.items() if value is not None}))
        return tuple(found)

    def load(self, service: str, metric: str) -> float | None:
        """All that the replicas have together; where there are none, what their callers ask for (of which caches answer some)."""
        values = [measured(record.sections, metric) for record in self.replicas.get(service, ()) if record.state == "alive"]
        known = [value for value in values if value is not None]
        asked = self._asked.get(service)
        if metric != "requests":
            return sum(known) if known else None
        return max(sum(known), asked or 0.0) if known or asked is not None else None


def measured(sections: Mapping[str, Any], metric: str) -> float | None:
    """By the name of a replica's metric, or by section and member: `vitals.loop_lag_ms`."""
    section, _, member = metric.rpartition(".")
    if section:
        found = sections.get(section)
        return _number(found.get(member)) if isinstance(found, dict) else None
    beside = sections.get(SECTION)
    metrics = beside.get("metrics") if isinstance(beside, dict) else None
    return _number(metrics.get(metric)) if isinstance(metrics, dict) else None


def _number(value: object) -> float | None:
    return float(value) if isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value < float("inf") else None
