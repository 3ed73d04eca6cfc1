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
        "Traced requests: sent, dropped (queue full), failed (rejected by the collector, or retries exhausted)",
    ),
    PREFIX + "waiting": ("gauge", (), "Traced requests queued for export"),
    PREFIX + "exports": (
        "counter",
        ("result",),
        "Exports by result: ok, again (no response or a retryable one), refused",
    ),
}


def tracing_metrics(families: Families, exporter: "Exporter") -> None:
    for result, count in (("sent", exporter.sent), ("dropped", exporter.dropped), ("failed", exporter.failed)):
        families.add(PREFIX + "requests", (result,), count)
    families.add(PREFIX + "waiting", (), len(exporter.waiting))
    for result, count in exporter.exports.items():
        families.add(PREFIX + "exports", (result,), count)
