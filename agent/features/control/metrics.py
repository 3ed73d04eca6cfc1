"""Metrics of the agent's control stream."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.fleet.control.client import ControlClient


METRICS: Final[MetricDefinitions] = {}
_CLIENT: MetricSource[ControlClient] = MetricSource(METRICS)

_CLIENT.gauge(
    "pilotfish_control_connected", "1 while connected to the coordinator leader", lambda control: float(control.status_json()["connected"])
)
_CLIENT.gauge(
    "pilotfish_control_lease_seconds",
    "Time left on this agent's ownership lease; 0 if expired",
    lambda control: control.status_json()["lease_s"],
)
_CLIENT.counter("pilotfish_control_attempts", "Connection attempts to coordinators", lambda control: control.attempts)
_CLIENT.counter("pilotfish_control_losses", "Coordinator connections lost", lambda control: control.losses)
_CLIENT.counter("pilotfish_control_reports", "Reports that were sent", lambda control: control.reports)
_CLIENT.counter(
    "pilotfish_control_documents",
    "Documents from coordinators: taken (applied), failed (the subscriber raised an error)",
    lambda control: {"taken": control.documents_taken, "failed": control.documents_failed},
    by="result",
)
_CLIENT.counter(
    "pilotfish_control_bytes",
    "Bytes from (in) and to (out) coordinators",
    lambda control: {"in": control.counters.bytes_in, "out": control.counters.bytes_out},
    by="direction",
)
_CLIENT.counter(
    "pilotfish_control_refused",
    "Coordinator connections closed for protocol or authentication errors: malformed, flood, keys, …",
    lambda control: sorted(control.counters.dropped.items()),
    by="reason",
)


def control_metrics(families: Families, control: ControlClient) -> None:
    _CLIENT.collect(families, control)
