"""Metrics of access control."""

from agent.framework.metrics import COUNTER, MetricDefinitions

METRICS: MetricDefinitions = {"pilotfish_access_denials": (COUNTER, (), "Admin and application API requests denied by access control")}
