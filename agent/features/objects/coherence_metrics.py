"""Metrics and `/status` fields for object cache coherence."""

from typing import TYPE_CHECKING, Final

from agent.features.objects.status import CoherenceStatus
from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.cache.objects.coherence import Coherence
    from agent.cache.redis.tracking import Tracker


METRICS: Final[MetricDefinitions] = {}
_COHERENCE: MetricSource[Coherence] = MetricSource(METRICS)
_TRACKER: MetricSource[Tracker] = MetricSource(METRICS, "tier")
_REGIONS: MetricSource[Coherence] = MetricSource(METRICS)

_COHERENCE.counter(
    "pilotfish_object_invalidations_sent",
    "Invalidations sent by gossip or stream for local writes and purges",
    lambda coherence: sorted(coherence.stats.sent.items()),
    by="way",
)
_COHERENCE.counter(
    "pilotfish_object_invalidations_received",
    "Invalidations received by Redis tracking, gossip or the cross-region stream (read by one agent per region)",
    lambda coherence: sorted(coherence.stats.received.items()),
    by="way",
)
_COHERENCE.histogram(
    "pilotfish_object_invalidation_lag_seconds",
    "Time from a write to receiving its invalidation, including clock skew; not measured for Redis tracking",
    lambda coherence: sorted(coherence.stats.lags.items()),
    by="way",
)
_COHERENCE.counter(
    "pilotfish_object_invalidations_malformed", "Malformed invalidations received", lambda coherence: coherence.stats.malformed
)
_COHERENCE.counter(
    "pilotfish_object_marked_for_revalidation",
    "Objects marked for revalidation because gossip invalidations may have been missed",
    lambda coherence: coherence.stats.doubted,
)
_TRACKER.gauge(
    "pilotfish_object_tracking_connections", "Redis connections that track invalidations", lambda tracker: tracker.connection_counts()[1]
)
_TRACKER.gauge(
    "pilotfish_object_tracking_connections_healthy",
    "Tracking connections that responded within objects.coherence.horizon",
    lambda tracker: tracker.connection_counts()[0],
)
_TRACKER.counter(
    "pilotfish_object_tracking_connections_lost",
    "Tracking connections lost; each invalidates everything read through it",
    lambda tracker: tracker.guards.lost,
)
_TRACKER.counter("pilotfish_object_tracking_flushes", "Times a tier invalidated all keys", lambda tracker: tracker.guards.flushed)
_TRACKER.counter(
    "pilotfish_object_tracking_connections_refused",
    "Connections on which Redis refused tracking: old version, or no CLIENT permission",
    lambda tracker: tracker.refusals,
)
_TRACKER.counter(
    "pilotfish_object_fills_untrusted",
    "Values not trusted for later reads because they changed in flight or their connection was lost",
    lambda tracker: tracker.guards.fills_dropped,
)
_REGIONS.gauge(
    "pilotfish_object_region_trusted",
    "1 if this region has applied other regions' invalidations to within region_horizon",
    lambda coherence: coherence.listener is not None and coherence.listener.trusted,
)
_REGIONS.gauge(
    "pilotfish_object_region_reading",
    "1 on the agent that reads the invalidation stream for its region",
    lambda coherence: int(coherence.stream_stats.reading),
)
_REGIONS.gauge(
    "pilotfish_object_region_stream_seconds",
    "The reader's position in the invalidation stream, as Unix time on L3",
    lambda coherence: _seconds(coherence.stream_stats.place),
)
_REGIONS.counter(
    "pilotfish_object_region_gaps",
    "Possible stream gaps, each of which cleared cross-region objects from L2",
    lambda coherence: coherence.stream_stats.gaps,
)
_REGIONS.counter(
    "pilotfish_object_region_invalidations_applied",
    "L2 invalidations applied for other regions' writes",
    lambda coherence: coherence.stream_stats.applied,
)
_REGIONS.counter(
    "pilotfish_object_region_failures",
    "Failed reads of and writes to the invalidation stream",
    lambda coherence: coherence.stream_stats.failures,
)
_REGIONS.counter(
    "pilotfish_object_region_invalidations_delayed",
    "Invalidations appended late because the stream was unreachable",
    lambda coherence: coherence.stream_stats.published_late,
)


def coherence_metrics(families: Families, coherence: Coherence) -> None:
    _COHERENCE.collect(families, coherence)
    for watch in coherence.watches:
        _TRACKER.collect(families, watch.tracker, watch.tier)
    if coherence.listener is not None:
        _REGIONS.collect(families, coherence)


def coherence_row(coherence: Coherence) -> CoherenceStatus:
    """Return the coherence fields of `/status`."""
    far, listener = coherence.stream_stats, coherence.listener
    return {
        "sent": dict(sorted(coherence.stats.sent.items())),
        "received": dict(sorted(coherence.stats.received.items())),
        "tracking": {
            watch.tier: {
                "trusted": watch.tracker.connection_counts()[0],
                "of": watch.tracker.connection_counts()[1],
                "refused": watch.tracker.refusal,
            }
            for watch in coherence.watches
        },
        "regions": {"trusted": listener.trusted, "reading": far.reading, "place": far.place, "gaps": far.gaps} if listener else None,
    }


def _seconds(stream_id: str) -> float:
    """Extract the time from a Redis stream ID (`<milliseconds>-<sequence>`)."""
    head = stream_id.partition("-")[0]
    return int(head) / 1000.0 if head.isdigit() else 0.0
