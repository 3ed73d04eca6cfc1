"""Metrics of a coordinator replica, its agent streams and its parts."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.coordinator.service import Coordinator

PREFIX: Final = "pilotfish_coordinator_"
REPLICA_METRICS: Final[MetricDefinitions] = {
    PREFIX + "has_leader": ("gauge", (), "1 if this replica knows the leader; with 0 on all replicas, no decisions are made"),
    PREFIX + "term": ("gauge", (), "The term in which this replica leads; 0 while it does not"),
    PREFIX + "terms": ("counter", (), "Times that this replica was elected"),
    PREFIX + "requests": ("counter", ("code",), "Coordinator API responses by status class"),
    PREFIX + "forwarded": ("counter", (), "Requests forwarded to the leader"),
    PREFIX + "refused": (
        "counter",
        ("reason",),
        "Rejected callers: token (unknown), certificate (untrusted), role (not permitted), rate (too many invalid tokens)",
    ),
    PREFIX + "audit_records": ("counter", (), "Records that this replica wrote into the audit log"),
    PREFIX + "audit_archived": ("counter", (), "Audit records moved to the archive"),
    PREFIX + "faults": ("counter", ("part",), "Coordinator component restarts after a failure"),
    "pilotfish_scaling_replicas": (
        "gauge",
        ("service", "which"),
        "On the leader: replica counts of a scaled service (current, recommended)",
    ),
    "pilotfish_scaling_decisions": ("counter", ("service",), "Scaling changes decided by this replica, including dry runs"),
    "pilotfish_scaling_failures": ("counter", ("service",), "Failures to read or set replica counts, or to deliver a webhook"),
    "pilotfish_model_version": ("gauge", ("model", "role"), "Version of a learned model in the role active or shadow; 0 if there is none"),
}
STREAM_METRICS: Final[MetricDefinitions] = {
    PREFIX + "is_leader": ("gauge", (), "1 while this replica is the leader"),
    PREFIX + "agents": ("gauge", ("state",), "Agents by state: alive, suspect, dead, left"),
    PREFIX + "streams": ("gauge", (), "Open agent connections"),
    PREFIX + "stream_bytes": ("counter", ("direction",), "Bytes from (in) and to (out) agents"),
    PREFIX + "stream_messages": ("counter", ("direction",), "Messages from (in) and to (out) agents"),
    PREFIX + "entries": ("counter", (), "Authenticated agent connections"),
    PREFIX + "agents_redirected": ("counter", ("reason",), "Agents redirected or rejected: not_leader, full, version, stale, twice"),
    PREFIX + "stream_refused": (
        "counter",
        ("reason",),
        "Agent connections closed for protocol or authentication errors: malformed, keys, tls, …",
    ),
    PREFIX + "invalid_report_sections": (
        "counter",
        ("section",),
        "Invalid sections dropped from agent reports; `pilotfish fleet show AGENT` gives the reason",
    ),
    PREFIX + "documents_pushed": ("counter", (), "Documents that were sent to agents"),
}
METRICS: Final = STREAM_METRICS | REPLICA_METRICS


def coordinator_metrics(families: Families, coordinator: "Coordinator") -> None:
    term = coordinator.term
    families.add(PREFIX + "has_leader", (), float(coordinator.leader() is not None))
    families.add(PREFIX + "term", (), term.number if term is not None else 0)
    families.add(PREFIX + "terms", (), coordinator.terms)
    for code, count in sorted(coordinator.api.answers.items()):
        families.add(PREFIX + "requests", (code,), count)
    families.add(PREFIX + "forwarded", (), coordinator.forwarder.count)
    for reason, count in coordinator.access_control.refused.items():
        families.add(PREFIX + "refused", (reason,), count)
    families.add(PREFIX + "audit_records", (), coordinator.context.audit.written)
    families.add(PREFIX + "audit_archived", (), coordinator.archive.records)
    for name, count in sorted(coordinator.faults.items()):
        families.add(PREFIX + "faults", (name,), count)
    for part in coordinator.parts:
        for name, labels, value in part.stats():
            families.add(f"pilotfish_{name}", labels, value)


def stream_metrics(families: Families, coordinator: "Coordinator") -> None:
    fleet, stream = coordinator.fleet, coordinator.stream
    families.add(PREFIX + "is_leader", (), float(fleet.term > 0))
    states = dict.fromkeys(("alive", "suspect", "dead", "left"), 0)
    for record in fleet.agents.values():
        states[record.state] += 1
    for state, count in states.items():
        families.add(PREFIX + "agents", (state,), count)
    for reason, count in sorted(fleet.refused.items()):
        families.add(PREFIX + "agents_redirected", (reason,), count)
    for section, count in sorted(fleet.misread.items()):
        families.add(PREFIX + "invalid_report_sections", (section,), count)
    families.add(PREFIX + "documents_pushed", (), fleet.topics.pushed)
    if stream is None:
        return
    counters = stream.transport.counters
    families.add(PREFIX + "streams", (), stream.transport.incoming)
    families.add(PREFIX + "entries", (), counters.opened)
    for way, data, messages in (("in", counters.bytes_in, counters.frames_in), ("out", counters.bytes_out, counters.frames_out)):
        families.add(PREFIX + "stream_bytes", (way,), data)
        families.add(PREFIX + "stream_messages", (way,), messages)
    for reason, count in sorted(counters.dropped.items()):
        families.add(PREFIX + "stream_refused", (reason,), count)
