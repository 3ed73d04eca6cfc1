"""Metrics and `/status` fields for the object cache."""

from typing import TYPE_CHECKING, Any, Final

from agent.features.objects.coherence_metrics import COHERENCE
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
        "Reads by the layer that served: l1, peer, l2, l3, stale, miss. Namespaces that are not configured are one: other",
    ),
    PREFIX + "read_bytes": ("counter", _SPACE, "Octets of the values served"),
    PREFIX + "reads_negative": ("counter", _SPACE, "Of the reads, those answered with what is known not to be there"),
    PREFIX + "read_duration_seconds": ("histogram", ("layer",), "How long reads took that this layer served; of l1 one in 64 is measured"),
    PREFIX + "reads_joined": ("counter", (), "Reads that shared the answer of another that was under way"),
    PREFIX + "writes": ("counter", _SPACE, "Puts"),
    PREFIX + "write_bytes": ("counter", _SPACE, "Octets of their values"),
    PREFIX + "deletes": ("counter", _SPACE, "Deletions"),
    PREFIX + "entries": ("gauge", _SPACE, "Objects in this agent's memory"),
    PREFIX + "bytes": ("gauge", _SPACE, "Bytes that they take"),
    PREFIX + "inserts": ("counter", _SPACE, "Objects put into this agent's memory"),
    PREFIX + "evictions": ("counter", _SPACE, "Objects that went from it for want of room"),
    PREFIX + "purged": ("counter", _SPACE, "Objects that went from it by purges and invalidations"),
    PREFIX + "rejected": ("counter", _SPACE, "Objects too large for it"),
    PREFIX + "used_bytes": ("gauge", (), "Bytes of this agent's memory that objects take"),
    PREFIX + "size_bytes": ("gauge", (), "Bytes that they may take"),
    PREFIX + "marked_stale": ("counter", (), "Objects found at their use to be from before what was missed"),
    PREFIX + "hot": ("gauge", (), "Objects that the fleet asks for so often that every agent holds them"),
    PREFIX + "hot_fetches": (
        "counter",
        ("outcome",),
        "Fetches of hot objects: pulled (it was not here), renewed (it was), copied (from a copy of its key), failed",
    ),
    PREFIX + "leases": ("gauge", (), "Objects that somebody here is loading"),
    PREFIX + "leases_granted": ("counter", (), "Times that a request of this agent was told to load"),
    PREFIX + "leases_expired": ("counter", (), "Of them, those that were not used in time"),
    PREFIX + "leases_voided": ("counter", (), "Of them, those that a write or a deletion ended"),
    PREFIX + "fills": ("counter", (), "Loads that were stored"),
    PREFIX + "fills_void": ("counter", (), "Loads that were not: the lease had ended, or a write had come"),
    PREFIX + "waiting": ("gauge", (), "Requests that wait for another's load"),
    PREFIX + "waits": ("counter", (), "Requests that waited for one"),
    PREFIX + "waits_over": ("counter", (), "Of them, those that waited in vain"),
    PREFIX + "promoted": ("counter", (), "Objects found in L3 and put into L2, as they are asked for often enough"),
    PREFIX + "demoted": ("counter", (), "Objects that went from L1 for want of room and were put into L2, as they were asked for often"),
    PREFIX + "malformed": ("counter", (), "Octets in a tier that were no record; they are dropped"),
    PREFIX + "superseded": ("counter", (), "Writes that met a newer one: stamped anew, or given up where theirs came later"),
    PREFIX + "writes_degraded": ("counter", (), "Writes that a tier did not take at once; they wait for it"),
    PREFIX + "writes_lost": ("counter", (), "Writes that a tier will never get: too many waited, or for too long, or the agent ended"),
    PREFIX + "queued": ("gauge", ("tier",), "Writes that wait for a tier"),
    PREFIX + "queued_bytes": ("gauge", ("tier",), "Bytes of them"),
    PREFIX + "queued_oldest_seconds": (
        "gauge",
        ("tier",),
        "For how long the oldest waits: what a kill now would lose was written within so long",
    ),
}
METRICS: Final = CACHE_METRICS | COHERENCE


def object_metrics(families: Families, service: "ObjectService") -> None:
    figures, store = service.figures, service.store
    for name, space in sorted(figures.spaces.items()):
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
    for layer, histogram in sorted(figures.seconds.items()):
        families.add_histogram(PREFIX + "read_duration_seconds", (layer,), histogram.cumulative(), histogram.total)
    for metric, value in _totals(service).items():
        families.add(PREFIX + metric, (), value)
    families.add(PREFIX + "hot", (), figures.hot)
    for outcome, count in figures.hot_fetches.items():
        families.add(PREFIX + "hot_fetches", (outcome,), count)
    for name, queue in service.queues.items():
        families.add(PREFIX + "queued", (name,), len(queue))
        families.add(PREFIX + "queued_bytes", (name,), queue.bytes)
        families.add(PREFIX + "queued_oldest_seconds", (name,), queue.oldest_s)


def _parts(store: "ObjectStore") -> dict[tuple[str, str], dict[str, int]]:
    """Counts of the agent's memory, by label: namespaces that are not configured are one."""
    found: dict[tuple[str, str], dict[str, int]] = {}
    for part in store.parts.values():
        counts = found.setdefault((part.label, part.policy.data_type), {})
        for name, value in part.stats.document().items():
            counts[name] = counts.get(name, 0) + value
    return found


def _totals(service: "ObjectService") -> dict[str, int]:
    figures, store, leases = service.figures, service.store, service.leases
    return {
        "reads_joined": figures.joined,
        "used_bytes": store.used_bytes,
        "size_bytes": store.size_bytes,
        "marked_stale": store.demoted,
        "leases": len(leases),
        "leases_granted": leases.granted,
        "leases_expired": leases.expired,
        "leases_voided": leases.voided,
        "fills": figures.fills,
        "fills_void": figures.fills_void,
        "waiting": service.filler.waiting,
        "waits": figures.waits,
        "waits_over": figures.waits_over,
        "promoted": figures.promoted,
        "demoted": figures.demoted,
        "malformed": figures.malformed,
        "superseded": figures.superseded,
        "writes_degraded": figures.writes_degraded,
        "writes_lost": figures.writes_lost,
    }


def object_row(service: "ObjectService") -> dict[str, Any]:
    """For `/status`."""
    reads: dict[str, int] = {}
    for space in service.figures.spaces.values():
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
        "writes_lost": service.figures.writes_lost,
    }
