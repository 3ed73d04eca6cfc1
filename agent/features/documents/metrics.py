"""Metrics of document storage and replication."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, Literal

from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.documents.api.routes import Routes
    from agent.documents.events.service import Webhooks
    from agent.documents.replication.network import Network
    from agent.documents.stats import DocumentStats, ReplicaStatus


def _worst_by_region(status: ReplicaStatus, field: Literal["staleness_s", "backlog"]) -> dict[str, float]:
    peers = status["replicas"]
    regions = sorted({peer["region"] for peer in peers})
    return {region: max(peer[field] for peer in peers if peer["region"] == region) for region in regions}


def _webhook_requests(webhooks: Webhooks) -> Iterator[tuple[tuple[str, str], int]]:
    for name, receiver in webhooks.receivers.items():
        for outcome, count in receiver.outcomes.items():
            yield (name, outcome), count


METRICS: Final[MetricDefinitions] = {}
ROUTES: MetricSource[Routes] = MetricSource(METRICS)
_STATS: MetricSource[DocumentStats] = MetricSource(METRICS)
_STATUS: MetricSource[ReplicaStatus] = MetricSource(METRICS)
_NETWORK: MetricSource[Network] = MetricSource(METRICS)
_OWNED: MetricSource[int] = MetricSource(METRICS)
_WEBHOOKS: MetricSource[Webhooks] = MetricSource(METRICS)

_STATS.counter(
    "pilotfish_documents_requests",
    "Requests by consistency level: met, degraded or unavailable",
    lambda stats: stats.requests,
    by=("level", "outcome"),
)
ROUTES.histogram(
    "pilotfish_documents_operation_seconds",
    "Duration of document and chat operations, without long polls; `turns.begin` starts a chat turn",
    lambda routes: routes.durations,
    by="operation",
)
_STATS.gauge(
    "pilotfish_documents_stored_bytes",
    "Size of the store at its leader, and 0 at other agents; on PostgreSQL, as of the last vacuum or analyze",
    lambda stats: stats.stored_bytes,
)
_STATS.histogram(
    "pilotfish_documents_replication_lag_seconds", "From a remote write to its commit here; includes clock skew", lambda stats: stats.lag
)
_STATUS.gauge(
    "pilotfish_documents_staleness_seconds",
    "Time since this replica provably held all of a region's writes",
    lambda status: _worst_by_region(status, "staleness_s"),
    by="peer_region",
)
_STATUS.gauge(
    "pilotfish_documents_backlog_changes",
    "Changes that a region's slowest replica has not confirmed",
    lambda status: _worst_by_region(status, "backlog"),
    by="peer_region",
)
_STATS.gauge("pilotfish_documents_conflicts", "Documents with unresolved conflicts", lambda stats: stats.conflicts)
_STATS.gauge("pilotfish_documents_differing", "Documents that another replica is known to store differently", lambda stats: stats.differing)
_NETWORK.counter(
    "pilotfish_documents_replication_bytes",
    "Replication traffic after compression and encryption",
    lambda network: {"sent": network.transport.counters.bytes_out, "received": network.transport.counters.bytes_in},
    by="direction",
)
_STATS.counter("pilotfish_documents_snapshots", "Snapshots received to catch up", lambda stats: stats.snapshots)
_STATS.counter("pilotfish_documents_storage_errors", "Failed storage transactions", lambda stats: stats.storage_errors)
_STATUS.gauge(
    "pilotfish_documents_storage_failing",
    "1 while this agent's store fails or does not respond",
    lambda status: int(status["storage"] != "none" and bool(status["error"])),
)
_STATS.counter("pilotfish_documents_qdrant_failures", "Calls to Qdrant that failed or were too slow", lambda stats: stats.qdrant_failures)
_STATS.counter(
    "pilotfish_documents_rollbacks",
    "Times that a peer revealed this store to be an older copy of itself",
    lambda stats: stats.identity_changes,
)
_OWNED.gauge("pilotfish_documents_partitions_owned", "Partitions that this agent owns", lambda owned: owned)
_STATUS.gauge(
    "pilotfish_documents_partitions_unowned",
    "Partitions for which this agent knows no owner",
    lambda status: status.get("partitions", {}).get("", 0),
)
_STATS.counter(
    "pilotfish_documents_forwarded", "Operations sent to another agent, which owns their partition", lambda stats: stats.forwarded
)
_STATS.counter(
    "pilotfish_documents_lost_write_sessions",
    "Requests whose session had seen writes that no replica holds any more",
    lambda stats: stats.lost_sessions,
)
_STATS.counter(
    "pilotfish_documents_skewed_writes",
    "Writes made while a clock was over 5 s ahead of the other replicas' clocks",
    lambda stats: stats.skewed_writes,
)
_WEBHOOKS.counter(
    "pilotfish_webhook_requests",
    "Change events posted: delivered, or failed and to be retried",
    _webhook_requests,
    by=("webhook", "outcome"),
)
_WEBHOOKS.gauge(
    "pilotfish_webhook_delay_seconds",
    "Age of the oldest change that this agent has yet to deliver",
    lambda webhooks: {name: webhooks.delay_s(name) for name in webhooks.receivers},
    by="webhook",
)


def collect(families: Families, stats: DocumentStats, status: ReplicaStatus, network: Network | None, owned: int) -> None:
    _STATS.collect(families, stats)
    _STATUS.collect(families, status)
    _OWNED.collect(families, owned)
    if network is not None:
        _NETWORK.collect(families, network)


def collect_webhooks(families: Families, webhooks: Webhooks) -> None:
    _WEBHOOKS.collect(families, webhooks)
