"""Span export metrics."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.proxy.otlp.exporter import Exporter


METRICS: Final[MetricDefinitions] = {}
_EXPORTER: MetricSource[Exporter] = MetricSource(METRICS)

_EXPORTER.counter(
    "pilotfish_tracing_requests",
    "Traced requests: sent, dropped (queue full), failed (rejected by the collector, or retries exhausted)",
    lambda exporter: {"sent": exporter.sent, "dropped": exporter.dropped, "failed": exporter.failed},
    by="result",
)
_EXPORTER.gauge("pilotfish_tracing_waiting", "Traced requests queued for export", lambda exporter: len(exporter.waiting))
_EXPORTER.counter(
    "pilotfish_tracing_exports",
    "Exports by result: ok, again (no response or a retryable one), refused",
    lambda exporter: exporter.exports,
    by="result",
)


def tracing_metrics(families: Families, exporter: Exporter) -> None:
    _EXPORTER.collect(families, exporter)
