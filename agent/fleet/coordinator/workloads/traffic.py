"""An agent's traffic to one service, or to its own application."""

from collections.abc import Sequence

from msgspec import Struct

from agent.core.latency import Latencies, unpack
from agent.core.tally import Tally
from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.record import AgentRecord


class Traffic(Struct, frozen=True):
    """Cumulative since the agent started. `first_bytes` is None for the least busy of very many services."""

    report: ServiceReport
    packed_first_bytes: Sequence[int] | None
    tally: Tally | None = None

    @property
    def first_bytes(self) -> Latencies | None:
        return unpack(self.packed_first_bytes) if self.packed_first_bytes is not None else None


def traffic_of(agent: AgentRecord, service: str) -> Traffic | None:
    """Return None if the agent does not report the service."""
    report = agent.report.services.get(service)
    if report is None:
        return None
    return Traffic(report, agent.report.first_bytes.get(service), agent.report.tallies.get(service))
