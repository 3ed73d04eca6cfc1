"""Metrics and `/status` fields for the object cache."""

from typing import TYPE_CHECKING, Final, cast

from agent.features.objects import coherence_metrics
from agent.features.objects.status import ObjectsStatus
from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.cache.objects.core.store import ObjectStore
    from agent.cache.objects.service import ObjectService
    from agent.cache.objects.stats import NamespaceStats


METRICS: Final[MetricDefinitions] = {}
_SERVICE: MetricSource[ObjectService] = MetricSource(METRICS)
_NAMESPACE: MetricSource[NamespaceStats] = MetricSource(METRICS, "namespace", "data_type")
_MEMORY: MetricSource[dict[str, int]] = MetricSource(METRICS, "namespace", "data_type")

_NAMESPACE.counter(
    "pilotfish_object_reads",
    "Reads by serving layer: l1, peer, l2, l3, stale, miss. Unconfigured namespaces are labelled other",
    lambda space: sorted(space.reads.items()),
    by="layer",
)
_NAMESPACE.counter("pilotfish_object_read_bytes", "Bytes of values served", lambda space: space.read_bytes)
_NAMESPACE.counter("pilotfish_object_reads_negative", "Reads served from the negative cache", lambda space: space.negative)
_SERVICE.histogram(
    "pilotfish_object_read_duration_seconds",
    "Read duration by serving layer; l1 samples one read in 64",
    lambda service: sorted(service.stats.seconds.items()),
    by="layer",
)
_SERVICE.counter("pilotfish_object_reads_joined", "Reads collapsed into another in-flight read", lambda service: service.stats.joined)
_NAMESPACE.counter("pilotfish_object_writes", "Objects written", lambda space: space.writes)
_NAMESPACE.counter("pilotfish_object_write_bytes", "Bytes of values written", lambda space: space.write_bytes)
_NAMESPACE.counter("pilotfish_object_deletes", "Deletions", lambda space: space.deletes)
_MEMORY.gauge("pilotfish_object_entries", "Objects in this agent's memory", lambda counts: counts["entries"])
_MEMORY.gauge("pilotfish_object_bytes", "Size of objects in memory", lambda counts: counts["bytes"])
_MEMORY.counter("pilotfish_object_inserts", "Objects put into this agent's memory", lambda counts: counts["inserts"])
_MEMORY.counter("pilotfish_object_evictions", "Objects evicted from memory to free space", lambda counts: counts["evictions"])
_MEMORY.counter("pilotfish_object_purged", "Objects removed from memory by purges and invalidations", lambda counts: counts["purged"])
_MEMORY.counter("pilotfish_object_rejected", "Objects too large for the in-memory cache", lambda counts: counts["rejected"])
_SERVICE.gauge("pilotfish_object_used_bytes", "Memory used by the object cache", lambda service: service.store.used_bytes)
_SERVICE.gauge("pilotfish_object_size_bytes", "Capacity of the object cache", lambda service: service.store.size_bytes)
_SERVICE.counter(
    "pilotfish_object_marked_stale",
    "Objects marked stale because an invalidation may have been missed",
    lambda service: service.store.marked_stale,
)
_SERVICE.gauge("pilotfish_object_hot", "Hot objects replicated to every agent", lambda service: service.stats.hot)
_SERVICE.counter(
    "pilotfish_object_hot_fetches",
    "Hot object fetches: pulled (not cached), renewed (refreshed), copied (from a replica key), failed",
    lambda service: service.stats.hot_fetches,
    by="outcome",
)
_SERVICE.gauge("pilotfish_object_leases", "Fill leases held by local callers", lambda service: len(service.leases))
_SERVICE.counter("pilotfish_object_leases_granted", "Fill leases granted to local callers", lambda service: service.leases.granted)
_SERVICE.counter("pilotfish_object_leases_expired", "Fill leases that expired unused", lambda service: service.leases.expired)
_SERVICE.counter(
    "pilotfish_object_leases_cancelled", "Fill leases cancelled by a write or deletion", lambda service: service.leases.invalidated
)
_SERVICE.counter("pilotfish_object_fills", "Loads that were stored", lambda service: service.stats.fills)
_SERVICE.counter(
    "pilotfish_object_fills_discarded",
    "Loads discarded because the lease ended or a write intervened",
    lambda service: service.stats.fills_invalidated,
)
_SERVICE.gauge("pilotfish_object_waiting", "Requests waiting for another caller's load", lambda service: service.filler.waiting)
_SERVICE.counter("pilotfish_object_waits", "Requests that waited for another caller's load", lambda service: service.stats.waits)
_SERVICE.counter("pilotfish_object_waits_failed", "Waits for a load that ended without a value", lambda service: service.stats.waits_over)
_SERVICE.counter("pilotfish_object_promoted", "Objects copied from L3 to L2 for reads or affinity", lambda service: service.stats.promoted)
_SERVICE.counter(
    "pilotfish_object_demoted", "Frequently read objects written to L2 on eviction from L1", lambda service: service.stats.demoted
)
_SERVICE.counter("pilotfish_object_malformed", "Malformed tier records dropped", lambda service: service.stats.malformed)
_SERVICE.counter(
    "pilotfish_object_superseded",
    "Writes that found a newer version and were restamped or discarded",
    lambda service: service.stats.superseded,
)
_SERVICE.counter(
    "pilotfish_object_writes_degraded",
    "Writes queued because a tier did not accept them immediately",
    lambda service: service.stats.writes_degraded,
)
_SERVICE.counter(
    "pilotfish_object_writes_lost", "Tier writes lost to queue overflow, expiry or shutdown", lambda service: service.stats.writes_lost
)
_SERVICE.gauge(
    "pilotfish_object_queued",
    "Writes queued for a tier",
    lambda service: {tier: len(queue) for tier, queue in service.queues.items()},
    by="tier",
)
_SERVICE.gauge(
    "pilotfish_object_queued_bytes",
    "Size of queued writes",
    lambda service: {tier: queue.bytes for tier, queue in service.queues.items()},
    by="tier",
)
_SERVICE.gauge(
    "pilotfish_object_queued_oldest_seconds",
    "Age of the oldest queued write, which is the data-loss window if the agent is killed",
    lambda service: {tier: queue.oldest_s for tier, queue in service.queues.items()},
    by="tier",
)

METRICS.update(coherence_metrics.METRICS)


def object_metrics(families: Families, service: ObjectService) -> None:
    _SERVICE.collect(families, service)
    for name, space in sorted(service.stats.spaces.items()):
        _NAMESPACE.collect(families, space, name, space.data_type)
    for labels, counts in sorted(_namespaces(service.store).items()):
        _MEMORY.collect(families, counts, *labels)


def _namespaces(store: ObjectStore) -> dict[tuple[str, str], dict[str, int]]:
    """Return in-memory cache counters by label. Unconfigured namespaces share one label."""
    found: dict[tuple[str, str], dict[str, int]] = {}
    for namespace in store.listed():
        counts = found.setdefault((namespace.label, namespace.policy.data_type), {})
        for name, value in cast("dict[str, int]", namespace.stats.document()).items():
            counts[name] = counts.get(name, 0) + value
    return found


def object_row(service: ObjectService) -> ObjectsStatus:
    """Return the object cache fields of `/status`."""
    reads: dict[str, int] = {}
    for space in service.stats.spaces.values():
        for layer, count in space.reads.items():
            reads[layer] = reads.get(layer, 0) + count
    return {
        "entries": service.store.count,
        "used_bytes": service.store.used_bytes,
        "size_bytes": service.store.size_bytes,
        "namespaces": len(service.store.listed()),
        "reads": dict(sorted(reads.items())),
        "waiting": service.filler.waiting,
        "queued": sum(len(queue) for queue in service.queues.values()),
        "writes_lost": service.stats.writes_lost,
    }
