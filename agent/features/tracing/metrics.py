"""Span export metrics."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.runtime.otlp.exporter import Exporter

PREFIX: Final = "pilotfish_tracing_"
METRICS: Final[MetricDefinitions] = {
    PREFIX + "requests": (
        "counter",
        ("result",),
        "Requests with spans: sent, dropped for want of room in the queue, failed (the collector refused them, or took none for too long)",
    ),
    PREFIX + "waiting": ("gauge", (), "Requests whose spans wait to be sent"),
    PREFIX + "exports": (
        "counter",
        ("result",),
        "Exports by the collector's answer: ok, again (none, or one that asks to come back), refused",
    ),
}


def tracing_metrics(families: Families, exporter: "Exporter") -> None:
    """Of an agent that traces."""
    for result, count in (("sent", exporter.sent), ("dropped", exporter.dropped), ("failed", exporter.failed)):
        families.add(PREFIX + "requests", (result,), count)
    families.add(PREFIX + "waiting", (), len(exporter.waiting))
    for result, count in exporter.exports.items():
        families.add(PREFIX + "exports", (result,), count)
