"""TCP relay and TLS termination metrics."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.proxy.tcp.acceptor import ConnectionLayer
    from agent.proxy.tcp.relay import TcpStats


METRICS: Final[MetricDefinitions] = {}
RELAY: MetricSource[TcpStats] = MetricSource(METRICS, "service")
LAYER: MetricSource[ConnectionLayer] = MetricSource(METRICS)

RELAY.counter(
    "pilotfish_tcp_connections",
    "Non-HTTP connections: relayed, or failed to reach an endpoint",
    lambda stats: {"relayed": stats.relayed, "failed": stats.failed},
    by="result",
)
RELAY.counter("pilotfish_tcp_resets", "Relayed connections that the server reset without a reply", lambda stats: stats.reset)
RELAY.gauge("pilotfish_tcp_open_connections", "Connections being relayed", lambda stats: stats.open)
RELAY.counter(
    "pilotfish_tcp_bytes",
    "Relayed bytes sent to or received from the service",
    lambda stats: {"sent": stats.sent.total, "received": stats.received.total},
    by="direction",
)
LAYER.counter("pilotfish_tls_handshakes", "Inbound TLS and mTLS handshakes: ok or failed", lambda layer: layer.handshakes, by="result")
