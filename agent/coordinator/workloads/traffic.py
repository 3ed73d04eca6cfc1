"""An agent's traffic to one service, or to its own application."""

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from agent.coordinator.record import AgentRecord
from agent.core.control.latency import Latencies, unpack
from agent.core.control.sections import ServiceReport


class Traffic(Struct, frozen=True):
    """Cumulative since the agent started. `first_bytes` is None for an agent up to 0.7, and for the least busy of very many services."""

    report: ServiceReport
    packed_first_bytes: Sequence[int] | None
    """The report's own list, which the next report replaces and does not change."""

    @property
    def first_bytes(self) -> Latencies | None:
        return unpack(self.packed_first_bytes) if self.packed_first_bytes is not None else None


def services_of(agent: AgentRecord) -> list[str]:
    return list(agent.sections.get("services", ()))


def traffic_of(agent: AgentRecord, service: str) -> Traffic | None:
    """Return None if the agent does not report the service."""
    report = agent.sections.get("services", {}).get(service)
    if report is None:
        return None
    histogram = agent.sections.get("first_bytes", {}).get(service)
    return Traffic(msgspec.convert(report, ServiceReport), histogram)
