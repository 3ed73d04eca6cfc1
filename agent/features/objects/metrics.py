"""Metrics and `/status` fields for the object cache."""

from typing import TYPE_CHECKING, Final, cast

from agent.features.objects.coherence_metrics import COHERENCE
from agent.features.objects.status import ObjectsStatus
from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.core.objects.store import ObjectStore
    from agent.objects.service import ObjectService

PREFIX: Final = "pilotfish_object_"
_SPACE: Final = ("namespace", "data_type")

CACHE_METRICS: Final[MetricDefinitions] = {
    PREFIX + "reads": (
        "counter",
        (*_SPACE, "layer"),
        "Reads by serving layer: l1, peer, l2, l3, stale, miss. Unconfigured namespaces are labelled other",
    ),
    PREFIX + "read_bytes": ("counter", _SPACE, "Bytes of values served"),
    PREFIX + "reads_negative": ("counter", _SPACE, "Reads served from the negative cache"),
    PREFIX + "read_duration_seconds": ("histogram", ("layer",), "Read duration by serving layer; l1 samples one read in 64"),
    PREFIX + "reads_joined": ("counter", (), "Reads collapsed into another in-flight read"),
    PREFIX + "writes": ("counter", _SPACE, "Objects written"),
    PREFIX + "write_bytes": ("counter", _SPACE, "Bytes of values written"),
    PREFIX + "deletes": ("counter", _SPACE, "Deletions"),
    PREFIX + "entries": ("gauge", _SPACE, "Objects in this agent's memory"),
    PREFIX + "bytes": ("gauge", _SPACE, "Size of objects in memory"),
    PREFIX + "inserts": ("counter", _SPACE, "Objects put into this agent's memory"),
    PREFIX + "evictions": ("counter", _SPACE, "Objects evicted from memory to free space"),
    PREFIX + "purged": ("counter", _SPACE, "Objects removed from memory by purges and invalidations"),
    PREFIX + "rejected": ("counter", _SPACE, "Objects too large for the in-memory cache"),
    PREFIX + "used_bytes": ("gauge", (), "Memory used by the object cache"),
    PREFIX + "size_bytes": ("gauge", (), "Capacity of the object cache"),
    PREFIX + "marked_stale": ("counter", (), "Objects marked stale because an invalidation may have been missed"),
    PREFIX + "hot": ("gauge", (), "Hot objects replicated to every agent"),
    PREFIX + "hot_fetches": (
        "counter",
        ("outcome",),
        "Hot object fetches: pulled (not cached), renewed (refreshed), copied (from a replica key), failed",
    ),
    PREFIX + "leases": ("gauge", (), "Fill leases held by local callers"),
    PREFIX + "leases_granted": ("counter", (), "Fill leases granted to local callers"),
    PREFIX + "leases_expired": ("counter", (), "Fill leases that expired unused"),
    PREFIX + "leases_cancelled": ("counter", (), "Fill leases cancelled by a write or deletion"),
    PREFIX + "fills": ("counter", (), "Loads that were stored"),
    PREFIX + "fills_discarded": ("counter", (), "Loads discarded because the lease ended or a write intervened"),
    PREFIX + "waiting": ("gauge", (), "Requests waiting for another caller's load"),
    PREFIX + "waits": ("counter", (), "Requests that waited for another caller's load"),
    PREFIX + "waits_failed": ("counter", (), "Waits for a load that ended without a value"),
    PREFIX + "promoted": ("counter", (), "Frequently read objects promoted from L3 to L2"),
    PREFIX + "demoted": ("counter", (), "Frequently read objects written to L2 on eviction from L1"),
    PREFIX + "malformed": ("counter", (), "Malformed tier records dropped"),
    PREFIX + "superseded": ("counter", (), "Writes that found a newer version and were restamped or discarded"),
    PREFIX + "writes_degraded": ("counter", (), "Writes queued because a tier did not accept them immediately"),
    PREFIX + "writes_lost": ("counter", (), "Tier writes lost to queue overflow, expiry or shutdown"),
    PREFIX + "queued": ("gauge", ("tier",), "Writes queued for a tier"),
    PREFIX + "queued_bytes": ("gauge", ("tier",), "Size of queued writes"),
    PREFIX + "queued_oldest_seconds": (
        "gauge",
        ("tier",),
        "Age of the oldest queued write, which is the data-loss window if the agent is killed",
    ),
}
METRICS: Final = CACHE_METRICS | COHERENCE


def object_metrics(families: Families, service: "ObjectService") -> None:
    stats, store = service.stats, service.store
    for name, space in sorted(stats.spaces.items()):
        labels = (name, space.data_type)
        for layer, count in sorted(space.reads.items()):
            families.add(PREFIX + "reads", (*labels, layer), count)
        for metric, value in (
            ("read_bytes", space.read_bytes),
            ("reads_negative", space.negative),
            ("writes", space.writes),
            ("write_bytes", space.write_bytes),
            ("deletes", space.deletes),
        ):
            families.add(PREFIX + metric, labels, value)
    for labels, counts in sorted(_parts(store).items()):
        for metric, value in counts.items():
            families.add(PREFIX + metric, labels, value)
    for layer, histogram in sorted(stats.seconds.items()):
        families.add_histogram(PREFIX + "read_duration_seconds", (layer,), histogram.cumulative(), histogram.total)
    for metric, value in _totals(service).items():
        families.add(PREFIX + metric, (), value)
    families.add(PREFIX + "hot", (), stats.hot)
    for outcome, count in stats.hot_fetches.items():
        families.add(PREFIX + "hot_fetches", (outcome,), count)
    for name, queue in service.queues.items():
        families.add(PREFIX + "queued", (name,), len(queue))
        families.add(PREFIX + "queued_bytes", (name,), queue.bytes)
        families.add(PREFIX + "queued_oldest_seconds", (name,), queue.oldest_s)


def _parts(store: "ObjectStore") -> dict[tuple[str, str], dict[str, int]]:
    """Return in-memory cache counters by label. Unconfigured namespaces share one label."""
    found: dict[tuple[str, str], dict[str, int]] = {}
    for part in store.parts.values():
        counts = found.setdefault((part.label, part.policy.data_type), {})
        for name, value in cast("dict[str, int]", part.stats.document()).items():
            counts[name] = counts.get(name, 0) + value
    return found


def _totals(service: "ObjectService") -> dict[str, int]:
    stats, store, leases = service.stats, service.store, service.leases
    return {
        "reads_joined": stats.joined,
        "used_bytes": store.used_bytes,
        "size_bytes": store.size_bytes,
        "marked_stale": store.marked_stale,
        "leases": len(leases),
        "leases_granted": leases.granted,
        "leases_expired": leases.expired,
        "leases_cancelled": leases.invalidated,
        "fills": stats.fills,
        "fills_discarded": stats.fills_invalidated,
        "waiting": service.filler.waiting,
        "waits": stats.waits,
        "waits_failed": stats.waits_over,
        "promoted": stats.promoted,
        "demoted": stats.demoted,
        "malformed": stats.malformed,
        "superseded": stats.superseded,
        "writes_degraded": stats.writes_degraded,
        "writes_lost": stats.writes_lost,
    }


def object_row(service: "ObjectService") -> ObjectsStatus:
    """Return the object cache fields of `/status`."""
    reads: dict[str, int] = {}
    for space in service.stats.spaces.values():
        for layer, count in space.reads.items():
            reads[layer] = reads.get(layer, 0) + count
    return {
        "entries": service.store.count,
        "used_bytes": service.store.used_bytes,
        "size_bytes": service.store.size_bytes,
        "namespaces": len(service.store.parts),
        "reads": dict(sorted(reads.items())),
        "waiting": service.filler.waiting,
        "queued": sum(len(queue) for queue in service.queues.values()),
        "writes_lost": service.stats.writes_lost,
    }
