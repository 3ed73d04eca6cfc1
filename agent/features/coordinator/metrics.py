"""Metrics of a coordinator replica, its agent streams and its parts."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import COUNTER, GAUGE, Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.fleet.coordinator.service import Coordinator
    from agent.runtime.peers.transport import PeerTransport


def _agents_by_state(coordinator: Coordinator) -> dict[str, int]:
    states = dict.fromkeys(("alive", "suspect", "dead", "left"), 0)
    for record in coordinator.fleet.agents.values():
        states[record.state] += 1
    return states


METRICS: Final[MetricDefinitions] = {}
_REPLICA: MetricSource[Coordinator] = MetricSource(METRICS)
_STREAM: MetricSource[PeerTransport] = MetricSource(METRICS)

_REPLICA.gauge(
    "pilotfish_coordinator_is_leader", "1 while this replica is the leader", lambda coordinator: float(coordinator.fleet.term > 0)
)
_REPLICA.gauge("pilotfish_coordinator_agents", "Agents by state: alive, suspect, dead, left", _agents_by_state, by="state")
_STREAM.gauge("pilotfish_coordinator_streams", "Open agent connections", lambda transport: transport.incoming)
_STREAM.counter(
    "pilotfish_coordinator_stream_bytes",
    "Bytes from (in) and to (out) agents",
    lambda transport: {"in": transport.counters.bytes_in, "out": transport.counters.bytes_out},
    by="direction",
)
_STREAM.counter(
    "pilotfish_coordinator_stream_messages",
    "Messages from (in) and to (out) agents",
    lambda transport: {"in": transport.counters.frames_in, "out": transport.counters.frames_out},
    by="direction",
)
_STREAM.counter("pilotfish_coordinator_entries", "Authenticated agent connections", lambda transport: transport.counters.opened)
_REPLICA.counter(
    "pilotfish_coordinator_agents_redirected",
    "Agents redirected or rejected: not_leader, full, version, release (too old), stale, twice",
    lambda coordinator: sorted(coordinator.fleet.refused.items()),
    by="reason",
)
_STREAM.counter(
    "pilotfish_coordinator_stream_refused",
    "Agent connections closed for protocol or authentication errors: malformed, keys, tls, …",
    lambda transport: sorted(transport.counters.dropped.items()),
    by="reason",
)
_REPLICA.counter(
    "pilotfish_coordinator_invalid_report_sections",
    "Invalid sections dropped from agent reports; `pilotfish fleet show AGENT` gives the reason",
    lambda coordinator: sorted(coordinator.fleet.misread.items()),
    by="section",
)
_REPLICA.counter(
    "pilotfish_coordinator_documents_pushed", "Documents that were sent to agents", lambda coordinator: coordinator.fleet.topics.pushed
)
_REPLICA.gauge(
    "pilotfish_coordinator_has_leader",
    "1 if this replica knows the leader; with 0 on all replicas, no decisions are made",
    lambda coordinator: float(coordinator.leader() is not None),
)
_REPLICA.gauge(
    "pilotfish_coordinator_term",
    "The term in which this replica leads; 0 while it does not",
    lambda coordinator: coordinator.term.number if coordinator.term is not None else 0,
)
_REPLICA.counter("pilotfish_coordinator_terms", "Times that this replica was elected", lambda coordinator: coordinator.terms)
_REPLICA.counter(
    "pilotfish_coordinator_requests",
    "Coordinator API responses by status class",
    lambda coordinator: sorted(coordinator.api.answers.items()),
    by="code",
)
_REPLICA.counter("pilotfish_coordinator_forwarded", "Requests forwarded to the leader", lambda coordinator: coordinator.forwarder.count)
_REPLICA.counter(
    "pilotfish_coordinator_refused",
    "Rejected callers: token (unknown), certificate (untrusted), role (not permitted)",
    lambda coordinator: coordinator.access_control.refused,
    by="reason",
)
_REPLICA.counter(
    "pilotfish_coordinator_audit_records",
    "Records that this replica wrote into the audit log",
    lambda coordinator: coordinator.context.audit.written,
)
_REPLICA.counter(
    "pilotfish_coordinator_audit_archived", "Audit records moved to the archive", lambda coordinator: coordinator.archive.records
)
_REPLICA.counter(
    "pilotfish_coordinator_faults",
    "Coordinator component restarts after a failure",
    lambda coordinator: sorted(coordinator.faults.items()),
    by="part",
)

# Parts of the coordinator report these through `Part.stats`.
METRICS.update(
    {
        "pilotfish_scaling_replicas": (
            GAUGE,
            ("service", "which"),
            "On the leader: replica counts of a scaled service (current, recommended)",
        ),
        "pilotfish_scaling_decisions": (COUNTER, ("service",), "Scaling changes decided by this replica, including dry runs"),
        "pilotfish_scaling_failures": (COUNTER, ("service",), "Failures to read or set replica counts, or to deliver a webhook"),
        "pilotfish_model_version": (
            GAUGE,
            ("model", "role"),
            "Version of a learned model in the role active or shadow; 0 if there is none",
        ),
    }
)


def coordinator_metrics(families: Families, coordinator: Coordinator) -> None:
    _REPLICA.collect(families, coordinator)
    if coordinator.stream is not None:
        _STREAM.collect(families, coordinator.stream.transport)
    for part in coordinator.parts:
        for name, labels, value in part.stats():
            families.add(f"pilotfish_{name}", labels, value)
