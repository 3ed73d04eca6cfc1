"""TCP relay and TLS termination metrics."""

from typing import Final

from agent.framework.metrics import MetricDefinitions

METRICS: Final[MetricDefinitions] = {
    "pilotfish_tcp_connections": ("counter", ("service", "result"), "Non-HTTP connections: relayed, or failed to reach an endpoint"),
    "pilotfish_tcp_open_connections": ("gauge", ("service",), "Connections being relayed"),
    "pilotfish_tcp_bytes": ("counter", ("service", "direction"), "Relayed bytes sent to or received from the service"),
    "pilotfish_tls_handshakes": ("counter", ("result",), "Inbound TLS and mTLS handshakes: ok or failed"),
}
