"""Metrics of the agent's predictions, and of the coordinator's incidents and recoveries."""

from agent.framework.metrics import COUNTER, GAUGE, MetricDefinitions

METRICS: MetricDefinitions = {
    "pilotfish_signal_usage_ratio": (GAUGE, ("signal",), "A watched signal as a share of its limit"),
    "pilotfish_predicted_failure_seconds": (GAUGE, ("signal",), "Time until a signal reaches its limit; absent unless that is predicted"),
    "pilotfish_retries_suspended": (GAUGE, ("service",), "1 while retries are suspended to contain a retry storm"),
    "pilotfish_incidents_open": (GAUGE, ("cause",), "Open incidents by likeliest cause, from the coordinator or an agent without one"),
    "pilotfish_recommendations": (GAUGE, ("kind",), "Current recommendations, from the coordinator or an agent without one"),
    "pilotfish_recoveries": (COUNTER, ("phase",), "Recoveries that entered a phase"),
}
