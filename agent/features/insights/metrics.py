"""Metrics of the agent's predictions, and of the coordinator's incidents and recoveries."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import COUNTER, GAUGE, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.fleet.coordinator.anomaly.observations import InsightsReport
    from agent.fleet.coordinator.failure.retry_storm import StormDetector
    from agent.fleet.insights.predictions import Predictions


METRICS: Final[MetricDefinitions] = {}
PREDICTIONS: MetricSource[Predictions] = MetricSource(METRICS)
REPORT: MetricSource[InsightsReport] = MetricSource(METRICS)
STORM: MetricSource[StormDetector] = MetricSource(METRICS, "service")

PREDICTIONS.gauge(
    "pilotfish_signal_usage_ratio",
    "A watched signal as a share of its limit",
    lambda predictions: {name: signal.value / signal.limit for name, signal in predictions.signals.items()},
    by="signal",
)
REPORT.gauge(
    "pilotfish_predicted_failure_seconds",
    "Time until a signal reaches its limit; absent unless that is predicted",
    lambda report: [(prediction.signal, prediction.seconds_left) for prediction in report.predictions],
    by="signal",
)
STORM.gauge("pilotfish_retries_suspended", "1 while retries are suspended to contain a retry storm", lambda detector: detector.storm)

# Parts of the coordinator report these through `Part.stats`.
METRICS.update(
    {
        "pilotfish_incidents_open": (GAUGE, ("cause",), "Open incidents by likeliest cause, from the coordinator or an agent without one"),
        "pilotfish_recommendations": (GAUGE, ("kind",), "Current recommendations, from the coordinator or an agent without one"),
        "pilotfish_recoveries": (COUNTER, ("phase",), "Recoveries that entered a phase"),
    }
)
