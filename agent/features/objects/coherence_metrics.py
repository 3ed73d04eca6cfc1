"""Metrics and `/status` fields for object cache coherence."""

from typing import TYPE_CHECKING, Final

from agent.features.objects.status import CoherenceStatus
from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.objects.coherence import Coherence

PREFIX: Final = "pilotfish_object_"

COHERENCE: Final[MetricDefinitions] = {
    PREFIX + "invalidations_sent": ("counter", ("way",), "Invalidations sent by gossip or stream for local writes and purges"),
    PREFIX + "invalidations_received": (
        "counter",
        ("way",),
        "Invalidations received by Redis tracking, gossip or the cross-region stream (read by one agent per region)",
    ),
    PREFIX + "invalidation_lag_seconds": (
        "histogram",
        ("way",),
        "Time from a write to receiving its invalidation, including clock skew; not measured for Redis tracking",
    ),
    PREFIX + "invalidations_malformed": ("counter", (), "Malformed invalidations received"),
    PREFIX + "marked_for_revalidation": (
        "counter",
        (),
        "Objects marked for revalidation because gossip invalidations may have been missed",
    ),
    PREFIX + "tracking_connections": ("gauge", ("tier",), "Redis connections that track invalidations"),
    PREFIX + "tracking_connections_healthy": ("gauge", ("tier",), "Tracking connections that responded within objects.coherence.horizon"),
    PREFIX + "tracking_connections_lost": ("counter", ("tier",), "Tracking connections lost; each invalidates everything read through it"),
    PREFIX + "tracking_flushes": ("counter", ("tier",), "Times a tier invalidated all keys"),
    PREFIX + "tracking_connections_refused": (
        "counter",
        ("tier",),
        "Connections on which Redis refused tracking: old version, or no CLIENT permission",
    ),
    PREFIX + "fills_untrusted": (
        "counter",
        ("tier",),
        "Values not trusted for later reads because they changed in flight or their connection was lost",
    ),
    PREFIX + "region_trusted": ("gauge", (), "1 if this region has applied other regions' invalidations to within region_horizon"),
    PREFIX + "region_reading": ("gauge", (), "1 on the agent that reads the invalidation stream for its region"),
    PREFIX + "region_stream_seconds": ("gauge", (), "The reader's position in the invalidation stream, as Unix time on L3"),
    PREFIX + "region_gaps": ("counter", (), "Possible stream gaps, each of which cleared cross-region objects from L2"),
    PREFIX + "region_invalidations_applied": ("counter", (), "L2 invalidations applied for other regions' writes"),
    PREFIX + "region_failures": ("counter", (), "Failed reads of and writes to the invalidation stream"),
    PREFIX + "region_invalidations_delayed": ("counter", (), "Invalidations appended late because the stream was unreachable"),
}


def coherence_metrics(families: Families, coherence: "Coherence") -> None:
    stats = coherence.stats
    for metric, counts in (("invalidations_sent", stats.sent), ("invalidations_received", stats.received)):
        for channel, count in sorted(counts.items()):
            families.add(PREFIX + metric, (channel,), count)
    for channel, histogram in sorted(stats.lags.items()):
        families.add_histogram(PREFIX + "invalidation_lag_seconds", (channel,), histogram.cumulative(), histogram.total)
    families.add(PREFIX + "invalidations_malformed", (), stats.malformed)
    families.add(PREFIX + "marked_for_revalidation", (), stats.doubted)
    for watch in coherence.watches:
        guards, (trusted, count) = watch.tracker.guards, watch.tracker.connection_counts()
        for metric, value in (
            ("tracking_connections", count),
            ("tracking_connections_healthy", trusted),
            ("tracking_connections_lost", guards.lost),
            ("tracking_flushes", guards.flushed),
            ("tracking_connections_refused", watch.tracker.refusals),
            ("fills_untrusted", guards.fills_dropped),
        ):
            families.add(PREFIX + metric, (watch.tier,), value)
    if coherence.listener is not None:
        far = coherence.stream_stats
        for metric, sample in (
            ("region_trusted", int(coherence.listener.trusted)),
            ("region_reading", int(far.reading)),
            ("region_stream_seconds", _seconds(far.place)),
            ("region_gaps", far.gaps),
            ("region_invalidations_applied", far.applied),
            ("region_failures", far.failures),
            ("region_invalidations_delayed", far.published_late),
        ):
            families.add(PREFIX + metric, (), sample)


def coherence_row(coherence: "Coherence") -> CoherenceStatus:
    """Return the coherence fields of `/status`."""
    far, listener = coherence.stream_stats, coherence.listener
    return {
        "sent": dict(sorted(coherence.stats.sent.items())),
        "received": dict(sorted(coherence.stats.received.items())),
        "guards": {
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
