"""Metrics of a coordinator replica, its agent streams and its parts."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.coordinator.service import Coordinator

PREFIX: Final = "pilotfish_coordinator_"
REPLICA_METRICS: Final[MetricDefinitions] = {
    PREFIX + "has_leader": ("gauge", (), "1 while this replica knows one that leads; 0 on all of them: nothing is decided"),
    PREFIX + "term": ("gauge", (), "The term in which this replica leads; 0 while it does not"),
    PREFIX + "terms": ("counter", (), "Times that this replica was elected"),
    PREFIX + "requests": ("counter", ("code",), "Answers of the coordinator's API, by class of their status"),
    PREFIX + "forwarded": ("counter", (), "Requests that were passed on to the leader"),
    PREFIX + "refused": (
        "counter",
        ("reason",),
        "Callers that were refused: token (not known), certificate (not believed), role (may not), rate (too many wrong tokens)",
    ),
    PREFIX + "audit_records": ("counter", (), "Records that this replica wrote into the audit log"),
    PREFIX + "audit_archived": ("counter", (), "Records that went from the store to the archive"),
    PREFIX + "faults": ("counter", ("part",), "Times that a part failed and was begun again"),
    "pilotfish_scaling_replicas": (
        "gauge",
        ("service", "which"),
        "Replicas of a service that is scaled, on the replica that leads: current, recommended",
    ),
    "pilotfish_scaling_decisions": ("counter", ("service",), "Changes that this replica decided on, carried out or only said"),
    "pilotfish_scaling_failures": ("counter", ("service",), "Times that replicas could not be read or set, or a webhook took nothing"),
    "pilotfish_model_version": ("gauge", ("model", "role"), "Version of a learned model in the role active or shadow; 0 if there is none"),
}
STREAM_METRICS: Final[MetricDefinitions] = {
    PREFIX + "leads": ("gauge", (), "1 while the replica that runs here leads"),
    PREFIX + "agents": ("gauge", ("state",), "Agents that it knows: alive, suspect, dead, left"),
    PREFIX + "streams": ("gauge", (), "Connections of agents"),
    PREFIX + "stream_bytes": ("counter", ("direction",), "Octets from (in) and to (out) agents"),
    PREFIX + "stream_messages": ("counter", ("direction",), "Messages from (in) and to (out) agents"),
    PREFIX + "entries": ("counter", (), "Connections of agents that were proved"),
    PREFIX + "sent_elsewhere": ("counter", ("reason",), "Agents that were not let in: not_leader, full, version, stale, twice"),
    PREFIX + "stream_refused": ("counter", ("reason",), "Connections closed for what an agent sent or is: malformed, keys, tls, …"),
    PREFIX + "misread": (
        "counter",
        ("section",),
        "Parts of agents' reports that were left out, as they are not what they should be: `pilotfish fleet show AGENT` has the reason",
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
    for reason, count in coordinator.door.refused.items():
        families.add(PREFIX + "refused", (reason,), count)
    families.add(PREFIX + "audit_records", (), coordinator.context.audit.written)
    families.add(PREFIX + "audit_archived", (), coordinator.archive.records)
    for name, count in sorted(coordinator.faults.items()):
        families.add(PREFIX + "faults", (name,), count)
    for part in coordinator.parts:
        for name, labels, value in part.figures():
            families.add(f"pilotfish_{name}", labels, value)


def stream_metrics(families: Families, coordinator: "Coordinator") -> None:
    fleet, stream = coordinator.fleet, coordinator.stream
    families.add(PREFIX + "leads", (), float(fleet.term > 0))
    states = dict.fromkeys(("alive", "suspect", "dead", "left"), 0)
    for record in fleet.agents.values():
        states[record.state] += 1
    for state, count in states.items():
        families.add(PREFIX + "agents", (state,), count)
    for reason, count in sorted(fleet.refused.items()):
        families.add(PREFIX + "sent_elsewhere", (reason,), count)
    for section, count in sorted(fleet.misread.items()):
        families.add(PREFIX + "misread", (section,), count)
    families.add(PREFIX + "documents_pushed", (), fleet.topics.pushed)
    if stream is None:
        return
    counters = stream.transport.counters
    families.add(PREFIX + "streams", (), stream.transport.incoming)
    families.add(PREFIX + "entries", (), counters.opened)
    for way, octets, messages in (("in", counters.bytes_in, counters.frames_in), ("out", counters.bytes_out, counters.frames_out)):
        families.add(PREFIX + "stream_bytes", (way,), octets)
        families.add(PREFIX + "stream_messages", (way,), messages)
    for reason, count in sorted(counters.dropped.items()):
        families.add(PREFIX + "stream_refused", (reason,), count)
