"""Metrics of the agent's discovery client."""

from typing import Final

from agent.framework.metrics import COUNTER, GAUGE, MetricDefinitions

METRICS: Final[MetricDefinitions] = {
    "pilotfish_discovery_connected": (GAUGE, (), "1 while the agent is connected to the discovery service"),
    "pilotfish_discovery_destinations": (GAUGE, (), "Destinations that the agent subscribes to"),
    "pilotfish_discovery_timeouts": (COUNTER, (), "Lookups that exceeded `discovery.timeout`"),
    "pilotfish_discovery_plaintext_fallbacks": (COUNTER, (), "Peers that refused mTLS during a discovery outage, and so got plaintext"),
}
