"""Metrics of document storage and replication."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import COUNTER, GAUGE, HISTOGRAM, Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.documents.replication.network import Network
    from agent.documents.stats import DocumentStats, ReplicaStatus
    from agent.documents.webhooks.service import Webhooks

METRICS: Final[MetricDefinitions] = {
    "pilotfish_documents_requests": (COUNTER, ("level", "outcome"), "Requests by consistency level: met, degraded or unavailable"),
    "pilotfish_documents_replication_lag_seconds": (HISTOGRAM, (), "From a remote write to its commit here; includes clock skew"),
    "pilotfish_documents_staleness_seconds": (GAUGE, ("peer_region",), "Time since this replica provably held all of a region's writes"),
    "pilotfish_documents_backlog_changes": (GAUGE, ("peer_region",), "Changes that a region's slowest replica has not confirmed"),
    "pilotfish_documents_conflicts": (GAUGE, (), "Documents with unresolved conflicts"),
    "pilotfish_documents_replication_bytes": (COUNTER, ("direction",), "Replication traffic after compression and encryption"),
    "pilotfish_documents_snapshots": (COUNTER, (), "Snapshots received to catch up"),
    "pilotfish_documents_storage_errors": (COUNTER, (), "Failed storage transactions"),
    "pilotfish_documents_rollbacks": (COUNTER, (), "Times that a peer revealed this store to be an older copy of itself"),
    "pilotfish_documents_partitions_owned": (GAUGE, (), "Partitions that this agent owns"),
    "pilotfish_documents_partitions_unowned": (GAUGE, (), "Partitions for which this agent knows no owner"),
    "pilotfish_documents_forwarded": (COUNTER, (), "Operations sent to another agent, which owns their partition"),
    "pilotfish_documents_lost_write_sessions": (COUNTER, (), "Requests whose session had seen writes that no replica holds any more"),
    "pilotfish_documents_skewed_writes": (COUNTER, (), "Writes made while a clock was over 5 s ahead of the other replicas' clocks"),
    "pilotfish_webhook_requests": (COUNTER, ("webhook", "outcome"), "Change events posted: delivered, or failed and to be retried"),
    "pilotfish_webhook_delay_seconds": (GAUGE, ("webhook",), "Age of the oldest change that this agent has yet to deliver"),
}


def collect(families: Families, stats: "DocumentStats", status: "ReplicaStatus", network: "Network | None", owned: int) -> None:
    for labels, count in stats.requests.items():
        families.add("pilotfish_documents_requests", labels, count)
    families.add_histogram("pilotfish_documents_replication_lag_seconds", (), stats.lag.cumulative(), stats.lag.total)
    for region in sorted({peer["region"] for peer in status["replicas"]}):
        peers = [peer for peer in status["replicas"] if peer["region"] == region]
        families.add("pilotfish_documents_staleness_seconds", (region,), max(peer["staleness_s"] for peer in peers))
        families.add("pilotfish_documents_backlog_changes", (region,), max(peer["backlog"] for peer in peers))
    families.add("pilotfish_documents_conflicts", (), stats.conflicts)
    if network is not None:
        families.add("pilotfish_documents_replication_bytes", ("sent",), network.transport.counters.bytes_out)
        families.add("pilotfish_documents_replication_bytes", ("received",), network.transport.counters.bytes_in)
    families.add("pilotfish_documents_partitions_owned", (), owned)
    families.add("pilotfish_documents_partitions_unowned", (), status.get("partitions", {}).get("", 0))
    families.add("pilotfish_documents_forwarded", (), stats.forwarded)
    families.add("pilotfish_documents_lost_write_sessions", (), stats.lost_sessions)
    families.add("pilotfish_documents_skewed_writes", (), stats.skewed_writes)
    families.add("pilotfish_documents_snapshots", (), stats.snapshots)
    families.add("pilotfish_documents_storage_errors", (), stats.storage_errors)
    families.add("pilotfish_documents_rollbacks", (), stats.identity_changes)


def collect_webhooks(families: Families, webhooks: "Webhooks") -> None:
    for name, receiver in webhooks.receivers.items():
        families.add("pilotfish_webhook_delay_seconds", (name,), webhooks.delay_s(name))
        for outcome, count in receiver.outcomes.items():
            families.add("pilotfish_webhook_requests", (name, outcome), count)
