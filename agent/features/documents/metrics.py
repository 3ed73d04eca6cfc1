"""Metrics of document storage and replication."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import COUNTER, GAUGE, HISTOGRAM, Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.documents.service import DocumentService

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
}


def collect(families: Families, service: "DocumentService") -> None:
    stats = service.stats
    for labels, count in stats.requests.items():
        families.add("pilotfish_documents_requests", labels, count)
    families.add_histogram("pilotfish_documents_replication_lag_seconds", (), stats.lag.cumulative(), stats.lag.total)
    for region in sorted({known.progress.region for known in service.replicas}):
        replicas = [known for known in service.replicas if known.progress.region == region]
        families.add("pilotfish_documents_staleness_seconds", (region,), max(map(service.staleness, replicas)))
        families.add("pilotfish_documents_backlog_changes", (region,), max(map(service.backlog, replicas)))
    families.add("pilotfish_documents_conflicts", (), stats.conflicts)
    if service.network is not None:
        families.add("pilotfish_documents_replication_bytes", ("sent",), service.network.transport.counters.bytes_out)
        families.add("pilotfish_documents_replication_bytes", ("received",), service.network.transport.counters.bytes_in)
    families.add("pilotfish_documents_snapshots", (), stats.snapshots)
    families.add("pilotfish_documents_storage_errors", (), stats.storage_errors)
    families.add("pilotfish_documents_rollbacks", (), stats.identity_changes)
