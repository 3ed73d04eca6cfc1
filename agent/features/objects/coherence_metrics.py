"""Metrics and `/status` fields for object cache coherence."""

from typing import TYPE_CHECKING, Any, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.objects.coherence import Coherence

PREFIX: Final = "pilotfish_object_"

COHERENCE: Final[MetricDefinitions] = {
    PREFIX + "invalidations_sent": ("counter", ("way",), "Writes and purges of this agent that others were told of, by gossip or stream"),
    PREFIX + "invalidations_received": (
        "counter",
        ("way",),
        "Changes that this agent was told of: by a tier (tracking), by gossip, or by other regions' stream, which one agent a region reads",
    ),
    PREFIX + "invalidation_lag_seconds": (
        "histogram",
        ("way",),
        "From a write's stamp to its hearing here, by this agent's clock against the writer's; by tracking no version is told",
    ),
    PREFIX + "invalidations_malformed": ("counter", (), "What others told that makes no sense here"),
    PREFIX + "doubted": ("counter", (), "Objects to be validated, since word of others' writes by gossip may have been missed"),
    PREFIX + "guards": ("gauge", ("tier",), "Connections to a tier on which it tells of changes"),
    PREFIX + "guards_trusted": ("gauge", ("tier",), "Of them, those that were heard of within objects.coherence.horizon"),
    PREFIX + "guards_lost": ("counter", ("tier",), "Connections that were lost, and with each all that was read on it"),
    PREFIX + "guards_flushed": ("counter", ("tier",), "Times that a tier said that all its keys may have changed"),
    PREFIX + "guards_refused": ("counter", ("tier",), "Connections on which the tier does not tell of changes: old, or no right to CLIENT"),
    PREFIX + "fills_untrusted": (
        "counter",
        ("tier",),
        "Values that were read and are not trusted later: they changed meanwhile, or their connection was lost",
    ),
    PREFIX + "region_trusted": ("gauge", (), "1 where this region has carried out what others wrote, up to region_horizon ago"),
    PREFIX + "region_reading": ("gauge", (), "1 on the agent that reads the stream for its region"),
    PREFIX + "region_stream_seconds": ("gauge", (), "The entry on which that agent stands, as L3's time since 1970"),
    PREFIX + "region_gaps": ("counter", (), "Times that entries may have gone unread, so that L2 was swept of what regions share"),
    PREFIX + "region_carried_out": ("counter", (), "Other regions' writes that were taken out of L2"),
    PREFIX + "region_failures": ("counter", (), "Looks at the stream, and words for it, that failed"),
    PREFIX + "region_said_late": ("counter", (), "Words that the stream got only when it could be reached again"),
}


def coherence_metrics(families: Families, coherence: "Coherence") -> None:
    figures = coherence.figures
    for metric, counts in (("invalidations_sent", figures.sent), ("invalidations_received", figures.received)):
        for way, count in sorted(counts.items()):
            families.add(PREFIX + metric, (way,), count)
    for way, histogram in sorted(figures.lags.items()):
        families.add_histogram(PREFIX + "invalidation_lag_seconds", (way,), histogram.cumulative(), histogram.total)
    families.add(PREFIX + "invalidations_malformed", (), figures.malformed)
    families.add(PREFIX + "doubted", (), figures.doubted)
    for watch in coherence.watches:
        guards, (trusted, count) = watch.tracker.guards, watch.tracker.standing()
        for metric, value in (
            ("guards", count),
            ("guards_trusted", trusted),
            ("guards_lost", guards.lost),
            ("guards_flushed", guards.flushed),
            ("guards_refused", watch.tracker.refusals),
            ("fills_untrusted", guards.fills_dropped),
        ):
            families.add(PREFIX + metric, (watch.tier,), value)
    if coherence.listener is not None:
        far = coherence.far
        for metric, sample in (
            ("region_trusted", int(coherence.listener.trusted)),
            ("region_reading", int(far.reading)),
            ("region_stream_seconds", _seconds(far.place)),
            ("region_gaps", far.gaps),
            ("region_carried_out", far.carried_out),
            ("region_failures", far.failures),
            ("region_said_late", far.said_late),
        ):
            families.add(PREFIX + metric, (), sample)


def coherence_row(coherence: "Coherence") -> dict[str, Any]:
    """For `/status`."""
    far, listener = coherence.far, coherence.listener
    return {
        "sent": dict(sorted(coherence.figures.sent.items())),
        "received": dict(sorted(coherence.figures.received.items())),
        "guards": {
            watch.tier: {"trusted": watch.tracker.standing()[0], "of": watch.tracker.standing()[1], "refused": watch.tracker.refusal}
            for watch in coherence.watches
        },
        "regions": {"trusted": listener.trusted, "reading": far.reading, "place": far.place, "gaps": far.gaps} if listener else None,
    }


def _seconds(place: str) -> float:
    """Of a stream's id: milliseconds, a dash, a number."""
    head = place.partition("-")[0]
    return int(head) / 1000.0 if head.isdigit() else 0.0
