"""Metrics of the agent's discovery client."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.fleet.discovery.client import DiscoveryClient
    from agent.fleet.discovery.routes import Routes


METRICS: Final[MetricDefinitions] = {}
CLIENT: MetricSource[DiscoveryClient] = MetricSource(METRICS)
ROUTES: MetricSource[Routes] = MetricSource(METRICS)

CLIENT.gauge(
    "pilotfish_discovery_connected", "1 while the agent is connected to the discovery service", lambda client: int(client.connected)
)
CLIENT.gauge("pilotfish_discovery_destinations", "Destinations that the agent subscribes to", lambda client: len(client.lookups))
CLIENT.counter("pilotfish_discovery_timeouts", "Lookups that exceeded `discovery.timeout`", lambda client: client.timeouts)
ROUTES.counter(
    "pilotfish_discovery_plaintext_fallbacks",
    "Peers that refused mTLS during a discovery outage, and so got plaintext",
    lambda routes: routes.fallbacks,
)
